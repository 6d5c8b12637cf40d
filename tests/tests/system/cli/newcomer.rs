//! This file tests what a new user types first: `run` with its defaults, `list PREFIX` and
//! `--json`.

use anyhow::{Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::shell::Shell;

use super::column;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn run_needs_only_a_scope_and_its_messages_speak_of_what_was_typed() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let rival = shell.session("rival").await?;
    let held = shell.acquire("jobs/7", &rival).await?;
    shell.acquire("other", &rival).await?;
    let listed = shell.run("list jobs/ --json").await?.json()?;
    assert_eq!(column(&listed["scopes"], "scope"), ["jobs/7"]);

    let holder = r#"held by "rival""#;
    let refused = shell.run("run jobs/7 -- true").await?;
    refused.exits(125, &[holder, "add --wait", "SCOPE_HELD"])?;
    let expired = shell.run("run jobs/7 --wait 100ms -- true").await?;
    expired.exits(125, &[holder, "within --wait 100ms", "WAIT_EXPIRED"])?;
    ensure!(!expired.stderr.contains("request"), "{expired:?}");
    for (scope, note) in [("jobs/7 ", "white space"), ("jobs/", "unset")] {
        let output = shell.run(["run", scope, "--", "true"]).await?;
        output.exits(0, &[note])?;
    }

    let waiting = shell.spawn("run jobs/7 --wait -- true")?;
    let state = shell.until("jobs/7", "waiting", 1).await?;
    let name = text(&state["queue"][0], "holder")?;
    ensure!(name.ends_with(&format!(":{}", waiting.id()?)), "{name}");
    shell.json(format!("release jobs/7 {held}")).await?;
    waiting.output().await?.exits(0, &[])?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn with_permissions_the_holder_is_named_only_to_a_caller_who_may_read() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let rival = shell.session("rival").await?;
    shell.acquire("jobs/7", &rival).await?;
    shell
        .json("permission token add ops --label t --out ops")
        .await?;
    let grant = "permission grant ops --all --verbs operate,read";
    shell.json(format!("--token-file ops {grant}")).await?;
    for (who, verbs) in [("reader", "acquire,read"), ("blind", "acquire")] {
        for line in [
            format!("token add {who} --label t --out {who}"),
            format!("grant {who} --prefix jobs/ --verbs {verbs}"),
        ] {
            shell
                .json(format!("--token-file ops permission {line}"))
                .await?;
        }
        let run = |scope| shell.run(format!("--token-file {who} run {scope} -- true"));
        let refused = run("jobs/7").await?;
        refused.exits(125, &["SCOPE_HELD"])?;
        assert_eq!(refused.stderr.contains("rival"), who == "reader");
        // This run succeeds only if the default holder's name begins with the principal's name, as
        // the cluster requires.
        run("jobs/8").await?.exits(0, &[])?;
    }
    let denials = shell.json("--token-file ops audit --denials").await?;
    ensure!(
        column(&denials["records"], "principal").is_empty(),
        "{denials}"
    );
    shell.cluster.unharmed()
}
