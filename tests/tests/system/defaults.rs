//! This file tests that a new cluster is closed, that `status` names an open one, and that git and other
//! users get no keys.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_tests::binaries::{binary, last_release};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, Subprocess, epochd, run};
use epoch_tests::eventually;
use epoch_tests::ports::Ports;
use epoch_tests::shell::Shell;
use epochctl_drill::launcher::LocalCluster;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_from_a_plain_init_admits_only_its_operator() -> Result<()> {
    let local = LocalCluster::empty(&binary("epochd")?, 1)?;
    let node = format!("--node=1={}", local.addresses(1)?.join(","));
    let made = run(epochd(["init", &node, "--out"])?.arg(local.path())).await?;
    made.exits(0, &["operator.token"])?;
    let file = local.path().join("operator.token");
    let token = fs::read_to_string(&file)?.trim().to_owned();
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    let mut cluster = Cluster::of(local)?;
    cluster.call_as(&token);
    cluster.start_all().await?;
    let mut shell = Shell { cluster };

    let step = "upgrade step \"Use the first operator's token\"";
    for line in ["backup save stolen", "backup save --stale stolen", "status"] {
        let refused = shell.run(line).await?;
        let is_refused = refused.code != Some(0) && refused.stderr.contains(step);
        ensure!(is_refused, "{line}: {}", refused.stderr);
    }
    let as_operator = "--token-file operator.token";
    shell
        .table(format!("{as_operator} backup save own"))
        .await?;
    eventually!(shell.json(format!("{as_operator} status")).await?["open"] == false);
    let status = shell.table(format!("{as_operator} status")).await?;
    ensure!(!status.contains("OPEN"), "{status}");
    for printed in [made.stdout, made.stderr, shell.cluster.raw_log(1)?] {
        ensure!(!printed.contains(&token), "{printed}");
    }
    shell.cluster.unharmed()
}

/// Checks that anyone can take a backup, and that `status` says so although it succeeds.
async fn is_named_open(shell: &Shell, backup: &str) -> Result<()> {
    shell.table(format!("backup save {backup}")).await?;
    eventually!({
        let status = shell.json("status").await?;
        status["open"] == true && status["health"]["verdict"] == "healthy"
    });
    eventually!(shell.table("status").await?.contains("\nOPEN: anyone who"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_an_open_cluster_and_still_succeeds() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    ensure!(!shell.cluster.path().join("operator.token").exists());
    is_named_open(&shell, "taken").await?;
    shell.cluster.unharmed()
}

/// Runs a line of bash in `folder`, with the programs as `$epochd` and `$ctl`, and an umask that hides
/// nothing.
async fn bash(folder: &Path, line: &str) -> Result<ProcessOutput> {
    let mut bash = Command::new("bash");
    bash.args(["-ec", &format!("umask 0; {line}")])
        .env("ctl", std::path::absolute(binary("epochctl")?)?)
        .env("epochd", std::path::absolute(binary("epochd")?)?)
        .env("GIT_CONFIG_GLOBAL", "/dev/null");
    let output = run(bash.current_dir(folder)).await?;
    output.exits(0, &[])?;
    Ok(output)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn git_and_other_users_get_no_keys() -> Result<()> {
    let project = tempfile::tempdir()?;
    let project = project.path();
    let make = "git init -q; printf /built >.gitignore; touch built source
        $epochd init --dev-certs --out .
        $epochd init --dev-certs --out made/cluster
        $ctl cluster ticket --keys .
        $ctl cluster ticket --keys made/keys
        $epochd dev --port 0 --nodes 1 --data-dir made/dev --json >made/keys/dev.json &
        until [ -s made/keys/dev.json ]; do kill -0 $!; sleep 0.05; done
        kill $!; wait $!
        $epochd backup --data-dir made/dev/node1 made/keys/backup
        $epochd restore made/keys/backup --root-key made/dev/root-key.json --operator ops --out made/restored";
    bash(project, make).await?;
    let ports = Ports::claim()?;
    let mut serve = epochd(["serve", "--data-dir=made/waiting", "--ticket-file=ticket"])?;
    for (listener, port) in [
        ("client", ports.client()),
        ("peer", ports.peer()),
        ("admin", ports.admin()),
    ] {
        serve.arg(format!("--{listener}-listen=127.0.0.1:{port}"));
    }
    let _waiting = Subprocess::spawn(serve.current_dir(project))?;
    eventually!(std::net::TcpStream::connect(("127.0.0.1", ports.client())).is_ok());

    bash(project, "cp root-key.json copy-of-root-key.json").await?;
    let visible = bash(project, "git ls-files --others --exclude-standard").await?;
    assert_eq!(
        visible.stdout.split_whitespace().collect::<Vec<_>>(),
        [
            ".gitignore",
            "client-ca.pem",
            "made/waiting/LOCK",
            "operator.pem",
            "peer-ca.pem",
            "source"
        ]
    );
    let shared = "find made node1 *.pem *.token root-key.json -perm /077 ! -name dev.json \
                  ! -path 'made/dev/node1/checkpoint/*'";
    assert_eq!(bash(project, shared).await?.stdout, "");
    // `inspect` and `backup` read the state from a copy in the temporary folder.
    let inspect = "strace -f -e trace=/^mkdir -o trace $epochd inspect --data-dir made/dev/node1
        grep -m 1 mkdir trace | grep ', 0700)'";
    bash(project, inspect).await?;
    Ok(())
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds and tools (last-release): run scripts/test long"]
    async fn an_open_cluster_of_the_release_stays_open_and_is_named() -> Result<()> {
        let cluster = Cluster::of(LocalCluster::init(&last_release()?, 3, &[])?)?;
        let mut shell = Shell::start(cluster).await?;
        is_named_open(&shell, "released").await?;
        shell.cluster.epochd = binary("epochd")?;
        for id in shell.cluster.ids() {
            shell
                .table(format!("member ok-to-stop {id} --wait 40s"))
                .await?;
            shell.cluster.terminate(id).await?;
            shell.cluster.start_node(id)?;
            shell.cluster.all_ready().await?;
            is_named_open(&shell, &format!("upgraded-{id}")).await?;
            ensure!(shell.cluster.folder(id).join(".gitignore").exists());
        }
        shell.cluster.unharmed()
    }
}
