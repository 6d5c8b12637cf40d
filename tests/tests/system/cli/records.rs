//! `epochctl record`.

use std::fs::{self, File};

use anyhow::{Result, ensure};
use epoch_tests::cluster::{array, number};
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_record_is_put_read_and_deleted_by_its_holder_only() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let session = shell.session("a").await?;
    let held = shell.acquire("s", &session).await?;
    let (get, put) = ("record get s", |rest| format!("record put s {held} {rest}"));
    let none = shell.run(get).await?;
    none.exits(0, &["no record"])?;
    assert_eq!(none.stdout, "");

    let written = shell.json(put("one --intent first")).await?;
    let record = shell.json(get).await?;
    ensure!(
        record["value"] == "b25l" && record["revision"] == written["revision"],
        "{record}"
    );
    assert_eq!(
        shell.json(put("one --intent first")).await?["replayed"],
        true
    );
    shell
        .fails(put("two --intent first"), 1, "INTENT_REUSED")
        .await?;
    shell
        .fails(put("two --expected-revision 0"), 1, "REVISION_MISMATCH")
        .await?;

    let file = shell.cluster.path().join("value");
    fs::write(&file, "from stdin\n")?;
    let from_stdin = Subprocess::spawn(shell.command(put("-"))?.stdin(File::open(&file)?))?;
    from_stdin.output().await?.exits(0, &[])?;
    assert_eq!(shell.table(get).await?, "from stdin\n");
    fs::write(&file, [0, 1])?;
    shell.json(put("--file value")).await?;
    fs::write(&file, [b'x'; 4_097])?;
    shell
        .fails(put("--file value"), 1, "INVALID_ARGUMENT")
        .await?;

    // The record outlives its writer's grant.
    shell.json("revoke s").await?;
    shell.fails(put("late"), 4, "EPOCH_SUPERSEDED").await?;
    shell
        .fails(format!("record delete s {held}"), 4, "EPOCH_SUPERSEDED")
        .await?;
    assert_eq!(shell.table(get).await?, "\0\u{1}");

    let delete = &*format!("record delete s {}", shell.acquire("s", &session).await?);
    for deleted in [true, false] {
        assert_eq!(shell.json(delete).await?["deleted"], deleted);
    }
    let record = shell.json(get).await?;
    ensure!(
        record.get("value").is_none() && record["revision"] == 0,
        "{record}"
    );
    shell.cluster.unharmed()
}

async fn listed(shell: &Shell, options: &str) -> Result<Vec<serde_json::Value>> {
    let page = shell.json(format!("record list {options}")).await?;
    let records = array(&page, "records")?.iter();
    Ok(records.map(|record| record["scope"].clone()).collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_idle_cluster_shows_no_expired_record_and_keeps_no_row_of_one_time_jobs() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let session = shell.session("a").await?;
    let client = shell.http()?;
    for (path, field) in [("/v1/record", "scope"), ("/v1/records", "prefix")] {
        let held = shell.acquire("s", &session).await?;
        shell
            .json(format!("record put s {held} x --ttl 1s"))
            .await?;
        let expires_ms = number(&shell.json("record get s").await?, "expires_ms")?;
        shell.json(format!("release s {held}")).await?;
        // Wait until 100 ms after the expiry, because the node's idea of the time is only an
        // estimate. That is still well before the node would remove the record by itself.
        wait::until("the lifetime is over", async || {
            let now_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis();
            ensure!(now_ms > u128::from(expires_ms) + 100);
            Ok(())
        })
        .await?;
        let read = client.get(path, &[(field, "s")]).await?.ok()?;
        ensure!(
            read["revision"] == 0 || read["records"] == json!([]),
            "{read}"
        );
    }

    let held = shell.acquire("deleted", &session).await?;
    shell.json(format!("record put deleted {held} x")).await?;
    shell.json(format!("record delete deleted {held}")).await?;
    let held = shell.acquire("unread", &session).await?;
    shell
        .json(format!("record put unread {held} x --ttl 1s --intent i"))
        .await?;
    for (ttl, code) in [("0s", 2), ("999ms", 1), ("900d", 1)] {
        let put = format!("record put unread {held} x --ttl {ttl}");
        shell.run(put).await?.exits(code, &["ttl"])?;
    }
    assert_eq!(shell.cluster.metric(1, "epochd_records").await?, 2);
    shell.json(format!("session close {session}")).await?;
    wait::until("no row is left", async || {
        ensure!(shell.cluster.metric(1, "epochd_record_bytes").await? == 0);
        Ok(())
    })
    .await?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn records_are_listed_in_pages_and_cleared_unless_their_scope_is_held() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let session = shell.session("a").await?;
    for scope in ["jobs/1", "jobs/2", "jobs/held", "other"] {
        let held = shell.acquire(scope, &session).await?;
        shell.json(format!("record put {scope} {held} x")).await?;
        shell.json(format!("release {scope} {held}")).await?;
    }
    shell.acquire("jobs/held", &session).await?;
    let first = shell.json("record list --prefix jobs/ --limit 2").await?;
    let rest = format!(
        "--prefix jobs/ --page {}",
        epoch_tests::cluster::text(&first, "next_page")?
    );
    assert_eq!(listed(&shell, &rest).await?, ["jobs/held"]);

    let clear = "record clear --prefix jobs/";
    shell.run(clear).await?.exits(2, &["3 records", "--yes"])?;
    let old = shell.json(format!("{clear} --older-than 1h --yes")).await?;
    assert_eq!(old["deleted"], 0);
    let all = shell.json(format!("{clear} --parallel 2 --yes")).await?;
    assert_eq!(all, json!({"deleted": 2, "skipped": 1}));
    assert_eq!(listed(&shell, "--limit 9").await?, ["jobs/held", "other"]);
    shell.cluster.unharmed()
}
