//! This file tests `epochctl` against a running cluster: each command's flags, result and exit
//! codes.

mod history;
mod newcomer;
mod records;
mod sessions;
mod usage;
mod waits;
mod watch;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{number, text};
use epoch_tests::shell::Shell;
use serde_json::Value;

/// One text field of each element of a list.
fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    let rows = list.as_array().into_iter().flatten();
    rows.filter_map(|row| row[field].as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn grants_are_acquired_listed_transferred_and_ended() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let (a, b) = (shell.session("a").await?, shell.session("b").await?);
    one_scope(&shell, &a, &b).await?;
    several_scopes(&shell, &a, &b).await?;
    transfer(&shell, &a, &b).await?;
    shell.cluster.unharmed()
}

async fn one_scope(shell: &Shell, a: &str, b: &str) -> Result<()> {
    let acquire = &*format!("acquire s --session {a} --request-id 7");
    let grant = shell.json(acquire).await?;
    ensure!(grant["scope"] == "s" && grant["holder"] == "a", "{grant}");
    assert_eq!(shell.json(acquire).await?["epoch"], grant["epoch"]);
    assert_eq!(shell.json("get s").await?["epoch"], grant["epoch"]);
    shell
        .fails(format!("acquire s --session {b}"), 3, "SCOPE_HELD")
        .await?;
    shell
        .fails(format!("acquire s --session {a}"), 3, "ALREADY_HELD")
        .await?;

    let reissued = shell
        .json(format!("acquire s --session {a} --reissue"))
        .await?;
    ensure!(number(&reissued, "epoch")? > number(&grant, "epoch")?);
    let held = format!("s --session {a} --epoch {}", reissued["epoch"]);
    text(&shell.json(format!("certify {held}")).await?, "certificate")?;
    for released in [true, false] {
        assert_eq!(
            shell.json(format!("release {held}")).await?["released"],
            released
        );
    }
    shell
        .fails(format!("certify {held}"), 4, "EPOCH_SUPERSEDED")
        .await?;

    shell.fails("revoke s", 1, "NOT_FOUND").await?;
    let revoked = shell.json("revoke s --free").await?;
    ensure!(number(&revoked, "epoch")? > number(&reissued, "epoch")?);
    Ok(())
}

async fn several_scopes(shell: &Shell, a: &str, b: &str) -> Result<()> {
    let both = shell.json(format!("acquire x/1 y/1 --metadata both --session {a}"));
    assert_eq!(column(&both.await?["grants"], "scope"), ["x/1", "y/1"]);
    assert_eq!(shell.json("get y/1").await?["metadata"], "both");
    shell
        .fails(format!("acquire x/2 y/1 --session {b}"), 3, "SCOPE_HELD")
        .await?;
    let table = shell
        .table(format!("acquire x/2 z/2 --session {b}"))
        .await?;
    assert_eq!(table.matches("certificate").count(), 2, "{table}");

    let first_page = shell.json("list --limit 3").await?;
    for (flags, scopes) in [
        ("--holder a", &["x/1", "y/1"][..]),
        ("--holder b --prefix x/", &["x/2"]),
        (
            &format!("--page {}", text(&first_page, "next_page")?),
            &["z/2"],
        ),
    ] {
        let list = shell.json(format!("list {flags}")).await?;
        assert_eq!(column(&list["scopes"], "scope"), scopes, "{flags}");
    }
    Ok(())
}

async fn transfer(shell: &Shell, a: &str, b: &str) -> Result<()> {
    let held = shell.acquire("t", a).await?;
    let to = |hash: &str| format!("transfer t {held} --to={hash}");
    shell
        .fails(to(&"A".repeat(43)), 1, "TARGET_EXPIRED")
        .await?;
    let target = shell.json(["session", "get", b]).await?;
    let transfer = &*to(text(&target, "session")?);
    let transferred = shell.json(transfer).await?;
    let state = shell.json("get t").await?;
    ensure!(
        state["holder"] == "b" && state["epoch"] == transferred["epoch"],
        "{state}"
    );
    let repeated = shell.table(transfer).await?;
    ensure!(
        repeated.contains(&transferred["epoch"].to_string()),
        "{repeated}"
    );
    shell.json("revoke t").await?;
    shell.fails(transfer, 4, "EPOCH_SUPERSEDED").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn status_names_the_leader_and_leader_transfer_moves_it() -> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    let leader = number(&shell.json("status").await?, "leader")?;
    ensure!(shell.table("status").await?.contains("leader"));
    let stayed = shell.table(format!("leader transfer {leader}")).await?;
    ensure!(stayed.contains("already"), "{stayed}");
    let moved = shell.json("leader transfer").await?;
    ensure!(
        moved["transferred"] == true && moved["leader"] != leader,
        "{moved}"
    );
    shell.cluster.unharmed()
}
