//! `epochctl session`.

use anyhow::{Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::command_line::run;
use epoch_tests::shell::Shell;
use epoch_tests::wait;

use super::column;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn sessions_are_shown_listed_renewed_and_closed() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (a, b) = (shell.session("a").await?, shell.session("b").await?);
    shell.acquire("theirs", &b).await?;
    shell
        .json(format!("acquire mine --metadata nightly --session {a}"))
        .await?;
    let waiting = shell.spawn(format!(
        "acquire theirs --wait 10m --session {a} --request-id 7"
    ))?;
    shell.until("theirs", "waiting", 1).await?;

    let state = shell.json(format!("session get {a}")).await?;
    ensure!(state["holder"] == "a" && state["ttl"] == "600s" && state["left"].is_string());
    assert_eq!(column(&state["grants"], "metadata"), ["nightly"]);
    let wait = serde_json::json!([{"scope": "theirs", "request_id": 7, "ahead": 0}]);
    assert_eq!(state["waits"], wait);
    let table = run(shell.command("session get")?.env("EPOCHCTL_SESSION", &a)).await?;
    ensure!(
        table.stdout.contains("nightly") && table.stdout.contains("theirs"),
        "{table:?}"
    );

    let list = shell.json("session list --holder a").await?;
    assert_eq!(
        column(&list["sessions"], "session"),
        [text(&state, "session")?]
    );
    ensure!(
        list["sessions"][0]["grants"] == 1 && list["sessions"][0]["waits"] == 1,
        "{list}"
    );
    let first_page = shell.json("session list --limit 1").await?;
    let rest = shell.json(["session", "list", "--page", text(&first_page, "next_page")?]);
    assert_eq!(column(&rest.await?["sessions"], "holder"), ["b"]);
    let table = shell.table("session list").await?;
    ensure!(table.contains(text(&state, "session")?), "{table}");
    ensure!(
        !format!("{state}{list}{table}").contains(&a),
        "the id is a secret"
    );

    for closed in [true, false] {
        assert_eq!(
            shell.json(format!("session close {a}")).await?["closed"],
            closed
        );
    }
    waiting.output().await?.exits(4, &[])?;
    shell
        .fails(format!("session get {a}"), 4, "SESSION_EXPIRED")
        .await?;

    a_stall_limit_demands_progress(&shell).await?;
    shell.cluster.unharmed()
}

async fn a_stall_limit_demands_progress(shell: &Shell) -> Result<()> {
    let open = "session open --holder h --ttl 10m --stall-limit 1s
        --open-id 0198c0de-0000-4000-8000-000000000001";
    let opened = shell.json(open).await?;
    assert_eq!(opened["stall_limit"], "1s");
    let keepalive = &*format!(
        "session keepalive {} --progress 1",
        text(&opened, "session_id")?
    );
    assert_eq!(shell.json(keepalive).await?["ttl"], "600s");
    let is_stalled = async || shell.fails(keepalive, 1, "SESSION_STALLED").await;
    wait::until("the same progress is refused", is_stalled).await?;
    // Reopening the session, as a restarted process does, resets its stall limit. Retry, because on
    // a busy machine the limit can run out again between the two commands.
    wait::until("the same progress is accepted", async || {
        assert_eq!(shell.json(open).await?, opened);
        shell.json(keepalive).await.map(drop)
    })
    .await
}
