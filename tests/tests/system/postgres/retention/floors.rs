//! This file tests which scopes the guard forgets, and that it still refuses late writes to them
//! afterwards.

use anyhow::Result;

use super::{
    BELOW_FLOOR, DONE, Database, IN_DOUBT, LEVELS, RESOLVED_NOT_DONE, SERIALIZATION_FAILURE, admit,
    answer, begin_call, bystander, epoch_now, finish_call,
};
use crate::postgres::{INCARNATION, claims, signed};

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn only_unused_scopes_go_and_every_matching_floor_binds() -> Result<()> {
    let db = Database::new().await?;
    db.run("SELECT forget('jobs/slow/', '90d')").await?;
    let used = admit("jobs/used", 3);
    db.run(
        &[
            admit("jobs/a", 20),
            admit("jobs/slow/a", 10),
            admit("kept", 1),
        ]
        .concat(),
    )
    .await?;
    db.run(&used).await?;
    // Let 31 days pass in the database only, as if its clock had jumped ahead. The epochs' times
    // still show that no time has passed.
    db.pass("31d").await?;
    db.run("SELECT sweep()").await?;
    assert_eq!(
        db.scopes_in("fence").await,
        "jobs/a jobs/slow/a jobs/used kept"
    );
    db.run(&used).await?;
    db.pass_and_sweep("2d").await?;
    assert_eq!(db.scopes_in("fence").await, "jobs/slow/a jobs/used kept");
    assert_eq!(db.write(&used).await, "3");

    db.run(&admit("jobs/young", epoch_now())).await?;
    db.pass_and_sweep("60d").await?;
    assert_eq!(db.scopes_in("fence").await, "jobs/young kept");
    db.run("SELECT stop_forgetting('jobs/')").await?;
    for (write, expected) in [
        (admit("jobs/a", 19), BELOW_FLOOR),
        (admit("jobs/a", 20), BELOW_FLOOR),
        (begin_call("jobs/a", 20), BELOW_FLOOR),
        (admit("jobs/slow/a", 15), BELOW_FLOOR),
        (admit("jobs", 1), "1"),
        (admit("jobs/a", 21), "1"),
    ] {
        assert_eq!(db.write(&write).await, expected);
    }

    // An override creates a fence that refuses all grants from before the override. When the scope
    // is forgotten later, that cutoff becomes a floor.
    let by_hand = "CREATE TABLE public.job (id text); SELECT protect('job', 'jobs/slow/{id}');
        SELECT override('test'); INSERT INTO job VALUES ('a')";
    db.run(by_hand).await?;
    assert_eq!(db.write(&admit("jobs/slow/a", 9)).await, BELOW_FLOOR);
    db.pass_and_sweep("91d").await?;
    assert_eq!(db.write(&admit("jobs/slow/a", 99)).await, BELOW_FLOOR);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_scope_stays_while_a_call_is_open_or_lately_resolved() -> Result<()> {
    let db = Database::new().await?;
    for scope in ["jobs/done", "jobs/doubt", "jobs/flying"] {
        assert_eq!(db.write(&begin_call(scope, 1)).await, "t");
    }
    db.run(&finish_call("jobs/done", DONE)).await?;
    db.run(&finish_call("jobs/doubt", IN_DOUBT)).await?;
    db.pass_and_sweep("99d").await?;
    assert_eq!(
        db.write(&finish_call("jobs/doubt", RESOLVED_NOT_DONE))
            .await,
        "0"
    );
    db.pass_and_sweep("29d").await?;
    assert_eq!(db.scopes_in("fence").await, "jobs/doubt jobs/flying");
    db.pass_and_sweep("2d").await?;
    for table in ["fence", "call", "proof"] {
        assert_eq!(db.scopes_in(table).await, "jobs/flying", "{table}");
    }
    Ok(())
}

/// A late writer takes its snapshot. Only afterwards is the rule set, the successor admitted, and
/// the scope swept.
async fn write_from_an_old_snapshot(db: &Database, level: &str, scope: &str) -> Result<String> {
    let late = db.open("app", level).await?;
    db.run(&format!(
        "SELECT forget('{scope}', '30d'); {}",
        admit(scope, 2)
    ))
    .await?;
    db.pass_and_sweep("31d").await?;
    assert_eq!(db.scopes_in("fence").await, "");
    // The floor does not affect a young grant, whose epoch is above it.
    assert_eq!(
        answer(&late, &admit(&format!("{scope}/young"), 3)).await,
        "1"
    );
    let written = answer(&late, &admit(scope, 1)).await;
    late.batch_execute("ROLLBACK").await?;
    Ok(written)
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn no_snapshot_hides_a_floor() -> Result<()> {
    let db = Database::new().await?;
    let refusals = [BELOW_FLOOR, SERIALIZATION_FAILURE, SERIALIZATION_FAILURE];
    for (level, expected) in LEVELS.into_iter().zip(refusals) {
        assert_eq!(
            write_from_an_old_snapshot(&db, level, level).await?,
            expected
        );
        let retry = db.open("app", level).await?;
        assert_eq!(answer(&retry, &admit("elsewhere", 1)).await, "1");
        assert_eq!(answer(&retry, &admit(level, 1)).await, BELOW_FLOOR);
    }
    let planted = "CREATE OR REPLACE FUNCTION require_current_floors(claims claims) RETURNS void
        LANGUAGE sql AS ''";
    db.run(planted).await?;
    assert_eq!(
        write_from_an_old_snapshot(&db, LEVELS[1], "planted").await?,
        "1"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_writer_that_waits_for_a_sweep_meets_its_floor() -> Result<()> {
    const LOCKED: &str = "SELECT FROM epoch_guard.fence FOR UPDATE";
    const DELETED: &str = "SELECT epoch_guard.sweep()";
    let db = Database::new().await?;
    db.run(&bystander()).await?;
    let mut fence = 0;
    for level in LEVELS {
        for (progress, is_late) in [
            (LOCKED, true),
            (LOCKED, false),
            (DELETED, true),
            (DELETED, false),
        ] {
            fence += 10;
            db.run(&admit("jobs/a", fence)).await?;
            db.pass("31d").await?;
            let sweeper = db.open("test", LEVELS[0]).await?;
            sweeper.batch_execute(progress).await?;
            let writer = db.open("app", level).await?;
            let (write, expected) = match is_late {
                true => (admit("jobs/a", fence - 1), BELOW_FLOOR),
                false => (admit("jobs/a", fence + 1), "1"),
            };
            let (mut written, swept) = tokio::join!(answer(&writer, &write), async {
                db.until_blocked().await?;
                anyhow::Ok(sweeper.batch_execute(&format!("{DELETED}; COMMIT")).await?)
            });
            swept?;
            // A grant above the floor needs nothing from its snapshot, so it may pass at once.
            if level != LEVELS[0] && (is_late || written != expected) {
                assert_eq!(written, SERIALIZATION_FAILURE, "{level}: {progress}");
                let again = format!("ROLLBACK; BEGIN ISOLATION LEVEL {level}; {write}");
                written = answer(&writer, &again).await;
            }
            assert_eq!(written, expected, "{level}: {progress}");
            writer.batch_execute("ROLLBACK").await?;
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_forged_fence_is_never_forgotten_and_only_its_owner_replaces_it() -> Result<()> {
    let forged = "ffffffff-ffff-7fff-8fff-ffffffffffff";
    let db = Database::new().await?;
    let far = epoch_now() + (3_600_000 << 10);
    let writes = [("jobs/forged", 5), ("jobs/far", far), ("jobs/old", 5)];
    db.run(&writes.map(|(scope, epoch)| admit(scope, epoch)).concat())
        .await?;
    let forge = format!("UPDATE fence SET incarnation = '{forged}' WHERE scope = 'jobs/forged'");
    db.run(&forge).await?;
    db.pass_and_sweep("31d").await?;
    assert_eq!(db.scopes_in("fence").await, "jobs/far jobs/forged");
    assert_eq!(db.write(&admit("jobs/new", 6)).await, "1");
    let listed = "SELECT status() #>> '{ahead,0,name}' FROM problems() WHERE blocks";
    assert_eq!(db.read(listed).await, "jobs/forged");

    let replace = |seen: &str, seen_epoch: u64, scope: &str, epoch: u64| {
        let mut revoke = claims(scope, epoch);
        revoke.as_object_mut().map(|claims| claims.remove("sub"));
        revoke["fence"]
            .as_object_mut()
            .map(|fence| fence.remove("grant"));
        let revoke = signed(&[1], "epoch+jwt", &revoke);
        format!("SELECT epoch_guard.replace_fence('{seen}', {seen_epoch}, '{revoke}')")
    };
    let (fresh, rightful) = (epoch_now() - 2048, epoch_now() - 1024);
    db.run(&admit("rightful", rightful)).await?;
    let repair = replace(forged, 5, "jobs/forged", fresh);
    assert_eq!(db.write(&repair).await, "42501");
    for (call, expected) in [
        (
            replace(forged, 5, "jobs/forged", 7),
            "INVALID_ARGUMENT fresh",
        ),
        (replace(forged, 4, "jobs/forged", fresh), "f"),
        (replace(INCARNATION, rightful, "rightful", fresh), "f"),
        (repair, "t"),
        (replace(INCARNATION, far, "jobs/far", fresh), "t"),
    ] {
        assert_eq!(db.read(&call).await, expected);
    }
    for scope in ["jobs/forged", "jobs/far"] {
        assert_eq!(db.write(&admit(scope, 9)).await, "EPOCH_SUPERSEDED fence");
        assert_eq!(db.write(&admit(scope, fresh + 1)).await, "2");
    }
    Ok(())
}
