//! Ordinary input to `epochd`.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, epochd, run};
use epoch_tests::ports::Ports;
use epoch_tests::shell::Shell;
use epoch_tests::{clock, wait};

use super::{save_as_an_editor, save_as_powershell};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn a_node_starts_from_edited_files_empty_variables_and_any_log_level() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?;
    let settings = cluster.folder(1).join("epochd.toml");
    fs::write(&settings, "[tuning]\nheartbeat_ms = 60\n")?;
    for name in "epochd.toml seed.json tls/server.pem tls/server-key.pem tls/peer-ca.pem".split(' ')
    {
        save_as_an_editor(&cluster.folder(1).join(name))?;
    }
    for name in [
        "server.pem",
        "server-key.pem",
        "client-ca.pem",
        "peer-key.pem",
    ] {
        save_as_powershell(&cluster.folder(2).join("tls").join(name))?;
    }
    cluster.set_environment(1, "EPOCHD_CONFIG", settings)?;
    cluster.set_environment(2, "EPOCHD_CONFIG", "")?;
    // The unit test of the log filter has the other spellings.
    cluster.set_environment(1, "EPOCHD_LOG", "warning")?;
    cluster.set_environment(2, "EPOCHD_LOG", "")?;
    cluster.start_node(1)?;
    cluster.start_node(2)?;
    cluster.all_ready().await?;
    // Each running node warns that node 3 does not answer.
    for (id, has_info) in [(1, false), (2, true)] {
        let log = wait::until("a warning is logged", async || {
            let log = cluster.raw_log(id)?;
            ensure!(log.contains(r#""WARN""#), "{log}");
            Ok(log)
        });
        assert_eq!(log.await?.contains(r#""INFO""#), has_info, "node {id}");
    }
    cluster.unharmed()
}

/// Runs `epochd` in the cluster's folder.
async fn run_epochd(shell: &Shell, line: &str, last: &str) -> Result<ProcessOutput> {
    run(epochd(line.split(' '))?
        .arg(last)
        .current_dir(shell.cluster.path()))
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn init_member_add_and_restore_refuse_what_could_never_work() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    undialable_addresses_are_refused(&shell).await?;
    a_restore_that_could_never_grant_is_refused(&shell).await?;
    shell.cluster.unharmed()
}

async fn undialable_addresses_are_refused(shell: &Shell) -> Result<()> {
    let (ports, out) = (Ports::claim()?, shell.cluster.path().join("new"));
    let (client, peer, admin) = (ports.client(), ports.peer(), ports.admin());
    let init =
        async |flags, last: &str| run_epochd(shell, &format!("init --out new {flags}"), last).await;
    for (host, advice) in [("::1", "brackets"), ("http://localhost", "scheme")] {
        let addresses = format!("{host}:{client},localhost:{peer},localhost:{admin}");
        init("--node", &format!("1={addresses}"))
            .await?
            .exits(2, &[host, advice])?;
        shell
            .run(["member", "add", &addresses])
            .await?
            .exits(1, &[host, advice])?;
    }
    init("--host", "http://localhost")
        .await?
        .exits(1, &["scheme"])?;
    let wildcard = init("--node 1=a:1,0.0.0.0:2,a:3 --node", "2=b:1,b:2,b:3");
    wildcard.await?.exits(1, &["--peer-listen"])?;
    ensure!(!out.exists(), "a refused init has left files");
    let members = shell.json("member list").await?;
    assert_eq!(members["members"].as_array().map(Vec::len), Some(1));

    init("--node", "1=[::1]:1, localhost:2, localhost:3")
        .await?
        .exits(0, &[])?;
    let seed = fs::read_to_string(out.join("node1/seed.json"))?;
    ensure!(seed.contains(r#""localhost:2""#), "{seed}");
    Ok(())
}

async fn a_restore_that_could_never_grant_is_refused(shell: &Shell) -> Result<()> {
    let folder = shell.cluster.path();
    shell.table("backup save backup").await?;
    let root = fs::read(folder.join("root-key.json"))?;
    let restore = async |flag: &str, value: &str| {
        let line = format!(
            "restore backup --root-key root-key.json --out restored --drop-tokens none {flag}"
        );
        run_epochd(shell, &line, value).await
    };
    let epoch_in = |hours: u64| ((clock::unix_ms() + hours * 3_600_000) << 10).to_string();
    for (flag, value) in [
        ("--min-epoch", "9007199254740991"),
        ("--min-epoch", &epoch_in(2)),
        ("--after", "7fffffff-ffff-7fff-8fff-ffffffffffff"),
    ] {
        restore(flag, value).await?.exits(1, &[flag, "ahead of"])?;
        ensure!(
            !folder.join("restored").exists() && fs::read(folder.join("root-key.json"))? == root
        );
    }
    restore("--min-epoch", &epoch_in(0)).await?.exits(0, &[])
}
