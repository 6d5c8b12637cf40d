//! `epochctl history` and `epochctl explain`.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_tests::cluster::{number, text};
use epoch_tests::command_line::{epochctl, run};
use epoch_tests::grants::JsonGrant;
use epoch_tests::report::{Byline, Reports, pinned_guard};
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, folder};
use serde_json::{Value, json};

use super::column;

async fn prints(shell: &Shell, line: &str, part: &str) -> Result<()> {
    let output = shell.run(line).await?;
    let is_printed = output.stdout.contains(part) || output.stderr.contains(part);
    ensure!(is_printed, "{line} lacks {part:?}: {output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn one_screen_shows_a_stall_the_takeover_and_the_refused_write() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (_follower, guard) =
        pinned_guard(shell.cluster.library_client()?, shell.cluster.pin()?).await?;
    let (b, path) = (
        shell.session("b").await?,
        shell.cluster.path().join("r?.db"),
    );
    rusqlite::Connection::open(&path)?.pragma_update(None, "journal_mode", "WAL")?;
    let mut reports = Reports::create(&path)?;
    let a = shell
        .json("session open --holder a --ttl 3s --stall-limit 1s")
        .await?;
    let a = text(&a, "session_id")?;
    let old = shell
        .json(format!("acquire s --session {a} --metadata \u{202e}x"))
        .await?;
    let keepalive = format!("/v1/sessions/{a}/keepalive");
    eventually!(
        shell
            .http()?
            .post(&keepalive, &json!({}))
            .await?
            .reason()
            .is_some()
    );
    let new = shell
        .json(format!("acquire s --session {b} --wait 1m"))
        .await?;
    for (grant, is_admitted) in [(&new, true), (&old, false)] {
        let (token, byline) = (
            text(grant, "certificate")?,
            Byline("w", number(grant, "epoch")?),
        );
        assert_eq!(
            reports.write(&guard, &"s".parse()?, token, byline).is_ok(),
            is_admitted
        );
    }
    let table = shell.table("history s --database r?.db").await?;
    let story = table
        .lines()
        .skip(1)
        .map(|line| line.split_whitespace().collect::<Vec<_>>()[2..4].join(" "));
    assert_eq!(
        story.into_iter().collect::<Vec<_>>(),
        ["a granted", "a stall_limit", "b granted", "a refused"]
    );
    ensure!(table.contains(r"metadata \u{202e}x"), "{table}");
    let granted = table.lines().nth(1).and_then(|it| it.split(' ').next());
    let granted = granted.context("no time")?;
    for (flags, holders, refusals) in [
        (&*format!("s --at {granted}"), &["a"][..], 1),
        (&format!("--until {granted}"), &["a"], 0),
        (&format!("--epoch {}", new["epoch"]), &["b"], 0),
        ("--prefix s --since -1h", &["a", "b"], 1),
        ("--holder b", &["b"], 0),
        ("--limit 1 --stale", &["b"], 1),
        ("--prefix t", &[], 0),
        ("-- export", &[], 0),
    ] {
        let found = shell
            .json(format!("history --database r?.db {flags}"))
            .await?;
        assert_eq!(column(&found["grants"], "holder"), holders, "{flags}");
        assert_eq!(
            column(&found["refusals"], "reason").len(),
            refusals,
            "{flags}"
        );
        assert_eq!(found["truncated"], flags.contains("limit"));
    }
    databases_are_only_read(&shell, reports).await?;
    run_passes_no_filter_on(&shell).await?;
    nobody_is_said_only_where_the_history_knows(&shell).await?;
    shell.cluster.unharmed()
}

async fn databases_are_only_read(shell: &Shell, reports: Reports) -> Result<()> {
    let folder = shell.cluster.path();
    for end in ["db", "db-wal"] {
        fs::copy(
            folder.join(format!("r?.{end}")),
            folder.join(format!("copy.{end}")),
        )?;
    }
    drop(reports);
    let files = fs::read_dir(folder)?.count();
    for file in ["r?.db", "copy.db"] {
        prints(shell, &format!("history --database {file}"), "SUPERSEDED").await?;
    }
    for wrong in [
        "missing.db",
        ".",
        "password=s3cret",
        "mysql://u:s3cret@h",
        "a s postgres://u:s3cret@h",
    ] {
        let output = shell.run(format!("history --database {wrong}")).await?;
        ensure!(
            output.code == Some(2) && !output.stderr.contains("s3cret"),
            "{output:?}"
        );
    }
    assert_eq!(fs::read_dir(folder)?.count(), files);
    Ok(())
}

async fn run_passes_no_filter_on(shell: &Shell) -> Result<()> {
    shell.json("revoke audited --free").await?;
    let epochctl = epochctl("", ["--help"])?;
    let program = epochctl.as_std().get_program().to_string_lossy();
    for (line, of_others) in [
        ("history", "stall_limit"),
        ("history --database r?.db", "SUPERSEDED"),
        ("history export -", "stall_limit"),
        ("audit", "audited"),
    ] {
        let line = format!("run job --holder c --ttl 1m -- {program} {line}");
        let printed = shell.table(line).await?;
        ensure!(printed.contains(of_others), "{printed}");
    }
    Ok(())
}

async fn nobody_is_said_only_where_the_history_knows(shell: &Shell) -> Result<()> {
    shell.json("revoke s").await?;
    let end_ms = number(&shell.json("history s").await?["grants"][1], "end_ms")?;
    let free = &*format!("history s --at {end_ms}");
    assert_eq!(shell.json(free).await?["previous"]["holder"], "b");
    prints(shell, free, "Nobody held it").await?;
    prints(shell, &format!("{free} --stale"), "cannot tell").await?;
    prints(shell, "history s --at 1d", "cannot tell").await?;
    for wrong in ["s --at 2999-01-01", "--since 1h --until 2h", "--at 1h keys"] {
        shell
            .fails(format!("history {wrong}"), 2, "INVALID_ARGUMENT")
            .await?;
    }
    for flag in ["--at", "--since", "--until"] {
        let output = shell.run(["history", flag, "03:00-03:30"]).await?;
        output.exits(2, &["could be a period"])?;
    }
    let local = run(shell
        .command("history s --at 3:12pm")?
        .env("TZ", "IST-5:30"))
    .await?;
    local.exits(0, &["T15:12:00.000+05:30", "reaches back to"])
}

/// Runs `epochctl explain`. Checks its exit code, the field `verified` and the history's finding
/// against `expected`.
async fn explained(shell: &Shell, token: &str, expected: Value) -> Result<Value> {
    let output = shell.run(["explain", "-o", "json", token]).await?;
    let it = output.json()?;
    assert_eq!(
        json!([output.code, it["verified"], it["history"]["finding"]]),
        expected,
        "{output:?}"
    );
    assert_eq!(it["verified"], it["claims"].is_object());
    Ok(it)
}

fn altered(token: &str, claim: &str, value: Value) -> Result<String> {
    let payload = token.split('.').nth(1).context("no payload")?;
    let mut claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload)?)?;
    *claims.pointer_mut(claim).context("no such claim")? = value;
    Ok(token.replace(payload, &URL_SAFE_NO_PAD.encode(claims.to_string())))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn explain_names_the_signers_and_the_successor_and_trusts_no_altered_claim() -> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    let (a, http) = (shell.session("a").await?, shell.http()?);
    let grant = shell
        .json(format!("acquire s --session {a} --signatures 2"))
        .await?;
    let (token, revoked) = (text(&grant, "certificate")?, shell.json("revoke s").await?);
    let mut epochs = Vec::new();
    // Make more grants than one step of the search reads.
    for _ in 0..40 {
        let later = JsonGrant::acquire(&http, "s").await?;
        later.release(&http).await?;
        epochs.push(later.epoch);
    }
    for (token, signers) in [(token, 2), (text(&revoked, "certificate")?, 1)] {
        let it = explained(&shell, token, json!([0, true, "matches"])).await?;
        assert_eq!(column(&it["signers"], "kid").len(), signers);
        assert_eq!(it["history"]["grant"]["cause"], "revoked");
        assert_eq!(it["history"]["next"]["epoch"], epochs[0]);
    }
    let other = format!("epochd:{}", uuid::Uuid::now_v7());
    for (claim, value, finding) in [
        ("/sub", json!("b"), Some("differs")),
        ("/fence/index", json!(1), Some("differs")),
        ("/fence/epoch", json!(7), Some("out_of_reach")),
        ("/jti", json!("x"), Some("matches")),
        ("/iss", json!(other), None),
    ] {
        let token = altered(token, claim, value)?;
        explained(&shell, &token, json!([1, false, finding])).await?;
        prints(&shell, &format!("explain {token}"), "NOT VERIFIED").await?;
    }
    shell
        .fails("explain a.b.c", 1, "CERTIFICATE_INVALID")
        .await?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn explain_follows_a_grant_through_a_rollback_and_a_restore() -> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    let kept = JsonGrant::acquire(&shell.http()?, "kept")
        .await?
        .certificate;
    eventually!(shell.table("status").await?.contains("history since"));
    explained(&shell, &kept, json!([0, true, "matches"])).await?;

    let disks = [1, 2, 3].map(|id| {
        (
            shell.cluster.folder(id),
            shell.cluster.path().join(format!("copy-{id}")),
        )
    });
    shell.cluster.kill_all()?;
    for (disk, copy) in &disks {
        folder::copy(disk, copy)?;
    }
    shell.cluster.start_all().await?;
    let lost = JsonGrant::acquire(&shell.http()?, "lost")
        .await?
        .certificate;
    shell.cluster.kill_all()?;
    for (disk, copy) in &disks {
        folder::roll_back(copy, disk)?;
    }
    shell.cluster.start_all().await?;
    explained(&shell, &lost, json!([1, true, "missing"])).await?;

    shell.json("backup save backup").await?;
    let backup = shell.cluster.path().join("backup");
    let mut restored = Shell::start(shell.cluster.restored(&backup, 0)?).await?;
    let it = explained(&restored, &kept, json!([1, false, "matches"])).await?;
    assert_eq!(it["history"]["grant"]["cause"], "restore");
    explained(&restored, &lost, json!([1, false, "other_incarnation"])).await?;
    prints(&restored, "history kept --since 1h", "cannot tell").await?;
    // The previous holder must be unknown, because others may have held the scope between the
    // backup and the restore.
    let free = restored.json("history kept --at now").await?;
    ensure!(free["previous"].is_null(), "{free}");
    shell.cluster.unharmed()?;
    restored.cluster.unharmed()
}

/// Rolls back a handover of `s` from ann to bob. Returns their grants.
async fn lose_a_handover(shell: &mut Shell) -> Result<[Value; 2]> {
    let copy = |shell: &Shell, id| shell.cluster.path().join(format!("copy-{id}"));
    let ann = shell.session("ann").await?;
    let kept = shell.json(format!("acquire s --session {ann}")).await?;
    shell.cluster.agreed().await?;
    shell.cluster.kill_all()?;
    for id in shell.cluster.ids() {
        folder::copy(&shell.cluster.folder(id), &copy(shell, id))?;
    }
    shell.cluster.start_all().await?;
    shell.json("revoke s").await?;
    let bob = shell.session("bob").await?;
    let lost = shell.json(format!("acquire s --session {bob}")).await?;
    shell.cluster.kill_all()?;
    for id in shell.cluster.ids() {
        folder::roll_back(&copy(shell, id), &shell.cluster.folder(id))?;
    }
    shell.cluster.start_all().await?;
    Ok([kept, lost])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_reported_rollback_is_a_gap_on_every_node_and_after_a_restart() -> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    eventually!(shell.table("status").await?.contains("history since"));
    let [kept, lost] = lose_a_handover(&mut shell).await?;
    let kept_ms = number(&kept, "epoch")? >> 10;
    let lost_ms = number(&lost, "epoch")? >> 10;
    let seen = text(&lost, "certificate")?;
    let bob = shell.session("bob").await?;
    let proof = &*format!("acquire s --session {bob} --seen {seen}");
    shell.run(proof).await?;
    prints(&shell, "status", "rolled back").await?;
    let file = |shell: &Shell, id| shell.cluster.folder(id).join("rollbacks.json");
    for id in shell.cluster.ids() {
        eventually!(file(&shell, id).exists());
    }
    let gaps = shell.json("history").await?["gaps"].take();
    assert_eq!(gaps[0]["rolled_back"], true);
    // Presenting the same proof of the rollback again does not lengthen the history's gap.
    shell.run(proof).await?;
    shell.cluster.kill_all()?;
    shell.cluster.start_all().await?;

    for client in shell.cluster.clients() {
        let reply = client
            .get("/v1/history", &[("at_ms", &lost_ms.to_string())])
            .await?;
        assert_eq!(reply.ok()?["gaps"], gaps);
    }
    for (flags, complete) in [
        (format!("s --at {lost_ms}"), false),
        (format!("other --at {lost_ms}"), false),
        (format!("--since {kept_ms} --holder bob"), false),
        (
            format!("--since {kept_ms} --epoch {}", lost["epoch"]),
            false,
        ),
        (format!("s --at {}", kept_ms - 1), true),
        (
            format!("s --at {}", number(&gaps[0], "until_ms")? + 1),
            true,
        ),
    ] {
        let found = shell.json(format!("history {flags}")).await?;
        assert_eq!(found["complete"], complete, "{flags}: {found}");
    }
    prints(&shell, &format!("history s --at {lost_ms}"), "cannot tell").await?;
    explained(&shell, seen, json!([1, true, "missing"])).await?;
    let fate = explained(
        &shell,
        text(&kept, "certificate")?,
        json!([0, true, "matches"]),
    )
    .await?;
    assert_eq!(fate["history"]["next_is_certain"], false);

    shell.cluster.kill_all()?;
    for id in shell.cluster.ids() {
        fs::write(file(&shell, id), "damaged")?;
    }
    shell.cluster.start_all().await?;
    prints(&shell, &format!("history s --at {lost_ms}"), "cannot tell").await?;
    shell.cluster.unharmed()
}
