//! This file tests that error messages name the real cause.

use std::fs;
use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, epochctl, epochd, run, run_epochctl};
use epoch_tests::ports::Ports;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// A deadline that is longer than any test waits for a command. So if a command ends, it has ended
/// before its deadline.
const NEVER: [&str; 2] = ["--deadline", "1h"];

/// Repeats `epochctl status` at one node until its output shows `text`. Runs of spaces count as
/// one.
async fn status_with(cluster: &Cluster, id: u64, text: &str) -> Result<ProcessOutput> {
    wait::until(&format!("the status shows {text:?}"), async || {
        let output = run_epochctl(cluster.client(id)?.url(), &["status"]).await?;
        let words: Vec<_> = output.stdout.split_whitespace().collect();
        ensure!(words.join(" ").contains(text), "{output:?}");
        Ok(output)
    })
    .await
}

/// Repeats a command until it names `cause`. On a busy machine, a try can reach its deadline before
/// any node answers.
async fn is_refused(cluster: &Cluster, command: &[&str], cause: &str) -> Result<()> {
    wait::until(&format!("{command:?} names {cause:?}"), async || {
        cluster.epochctl(command).await?.exits(6, &[cause])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn without_a_majority_status_fails_and_blames_the_nodes_that_are_down() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    status_with(&cluster, 1, "clock guard active")
        .await?
        .exits(0, &[])?;
    cluster.kill(2)?;
    cluster.kill(3)?;
    let output = status_with(&cluster, 1, "only 1 of 3 voters reachable").await?;
    output.exits(
        6,
        &[
            "majority of the voters is down",
            "start node 2",
            "node 3",
            "NO_LEADER",
        ],
    )?;
    ensure!(!output.stdout.contains("set the clocks"), "{output:?}");
    let json = run_epochctl(&cluster.endpoints(), &["status", "-o", "json"]).await?;
    assert_eq!(
        (json.code, &json.json()?["nodes"][1]["state"]),
        (Some(6), &"unheard".into())
    );
    let get = ["get", "a", "--deadline", "1s"];
    is_refused(&cluster, &get, "majority of the voters is down").await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_lone_node_names_its_absent_peer_and_does_not_blame_the_token() -> Result<()> {
    let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
    cluster.start_node(1)?;
    let address = format!("127.0.0.1:{}", cluster.peer_port() + 1);
    wait::until("the log names the peer", async || {
        let log = cluster.raw_log(1)?;
        let parts = ["WARN", r#""peer":2"#, &address, "Connection refused"];
        let names = |line: &str| parts.iter().all(|part| line.contains(part));
        ensure!(log.lines().any(names), "{log}");
        Ok(())
    })
    .await?;
    status_with(&cluster, 1, "1 voter empty").await?;
    let token = cluster.path().join("operator.token").display().to_string();
    let status = ["status", "--token-file", &token, "--deadline", "1s"];
    is_refused(&cluster, &status, "NO_LEADER").await?;
    let admin = cluster.admin(1)?.url().trim_start_matches("http://");
    run_epochctl(admin, &["get", "a"])
        .await?
        .exits(1, &[admin, "not a client listener"])?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_voter_without_data_is_not_up() -> Result<()> {
    let mut cluster = Cluster::init()?;
    let fresh = cluster.path().join("fresh");
    epoch_tests::folder::copy(&cluster.folder(1), &fresh)?;
    cluster.start_node(1)?;
    status_with(&cluster, 1, "1 voter empty").await?;
    cluster.start_node(2)?;
    cluster.all_ready().await?;
    cluster.start_node(3)?;
    status_with(&cluster, 3, "3 voter up").await?;
    cluster.kill(1)?;
    fs::remove_dir_all(cluster.folder(1))?;
    fs::rename(fresh, cluster.folder(1))?;
    cluster.start_node(1)?;
    for id in [2, 3] {
        status_with(&cluster, id, "1 voter lost").await?;
    }
    status_with(&cluster, 1, "1 voter lost")
        .await?
        .exits(6, &["ask another node"])?;
    cluster.leader().await?;
    let of_all = run_epochctl(&cluster.endpoints(), &["status", "-o", "json"]).await?;
    of_all.exits(0, &[])?;
    assert_eq!(of_all.json()?["nodes"][0]["state"], "lost");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn dev_names_a_port_that_is_taken_and_leaves_nothing_behind() -> Result<()> {
    let ports = Ports::claim()?;
    let address = format!("127.0.0.1:{}", ports.peer() + 2);
    let _taken = TcpListener::bind(&address)?;
    let folder = tempfile::tempdir()?;
    for dev in [&["dev", "--ephemeral"][..], &["dev"]] {
        let mut dev = epochd(dev)?;
        dev.env("EPOCHD_CLIENT_PORT", ports.client().to_string())
            .env("EPOCHD_PEER_PORT", ports.peer().to_string())
            .env("EPOCHD_ADMIN_PORT", ports.admin().to_string())
            .env("TMPDIR", folder.path())
            .current_dir(&folder);
        let output = run(&mut dev).await?;
        output.exits(1, &[&address, "--peer-port", "already in use"])?;
        assert_eq!(output.stderr.lines().count(), 1, "{output:?}");
        assert_eq!(folder.path().read_dir()?.count(), 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn nodes_join_and_leave_without_asking_for_the_root_key_and_a_removed_one_is_named()
-> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    // Replace two nodes. After that, there are enough signers for the next bundle only if the new
    // nodes count as signers.
    let mut leaving = shell.cluster.all_but(shell.cluster.leader().await?);
    for _ in 0..2 {
        let new = shell.cluster.join().await?;
        shell.cluster.start_node(new)?;
        let promoted = wait::until("the new node is promoted", async || {
            let output = shell.run(format!("member promote {new}")).await?;
            output.exits(0, &[]).map(|()| output)
        })
        .await?;
        let keys = shell.json("key list").await?;
        let key = keys["keys"]
            .as_array()
            .and_then(|keys| keys.iter().find(|key| key["node"] == new));
        assert_eq!(key.context("no key")?["state"], "aging");
        let old = leaving.pop().context("no node")?;
        let removed = shell.run(format!("member remove {old}")).await?;
        removed.exits(0, &[])?;
        for message in [promoted.stderr, removed.stderr, shell.cluster.raw_log(new)?] {
            ensure!(!message.contains("root key"), "{message}");
        }
        if leaving.is_empty() {
            a_removed_node_is_named(&shell.cluster, old).await?;
        }
        shell.cluster.forget(old).await?;
    }
    shell.cluster.unharmed()
}

/// Commands that are sent to a removed node name the removal, and the members to use instead.
async fn a_removed_node_is_named(cluster: &Cluster, old: u64) -> Result<()> {
    let removed = format!("node {old} was removed");
    let status = status_with(cluster, old, &removed).await?;
    ensure!(!status.stdout.contains("start node"), "{status:?}");
    let member = *cluster.all_but(old).first().context("no member")?;
    let member = cluster.client(member)?.url().trim_start_matches("http://");
    let endpoint = cluster.client(old)?.url();
    let commands = [
        ("status", 6),
        ("version", 6),
        ("get a", 6),
        ("member list", 6),
        ("run a --holder h --ttl 10s -- true", 125),
    ];
    let checks = commands.map(async |(command, code)| {
        let line = format!("--deadline 500ms {command}");
        let words: Vec<_> = line.split(' ').collect();
        // On a busy machine, the leader may not confirm the removal in time.
        wait::until(&format!("{command} names the removal"), async || {
            let output = run_epochctl(endpoint, &words).await?;
            output.exits(code, &[&removed, "leave it off", member, "NO_LEADER"])
        })
        .await
    });
    futures::future::try_join_all(checks).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_endpoint_where_nobody_listens_is_named_at_once() -> Result<()> {
    let ports = Ports::claim()?;
    let nobody = format!("127.0.0.1:{}", ports.client());
    let status = run_epochctl(&nobody, &[&NEVER[..], &["status"]].concat()).await?;
    status.exits(6, &[&nobody, "Connection refused", "client addresses"])?;
    ensure!(!status.stderr.contains("majority"), "{status:?}");

    // Other commands retry, in case the node is restarting, and say why they wait.
    let mut get = epochctl(&nobody, NEVER.into_iter().chain(["get", "a"]))?;
    let mut get = get
        .stderr(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(get.stderr.take().context("no stderr")?).lines();
    let note = tokio::time::timeout(wait::BOUND, lines.next_line())
        .await??
        .context("silent")?;
    ensure!(
        note.contains("Connection refused") && note.contains("trying again"),
        "{note}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_endpoint_of_another_server_is_given_up_at_once() -> Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.read_u8().await?;
                stream
                    .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                    .await?;
                stream.read_to_end(&mut Vec::new()).await
            });
        }
    });
    for (scheme, cause) in [
        ("http", "does not speak plaintext HTTP/2"),
        ("https", "does not speak TLS"),
    ] {
        let get = [&NEVER[..], &["get", "a"]].concat();
        let output = run_epochctl(&format!("{scheme}://{address}"), &get).await?;
        output.exits(6, &["something else listens there", cause])?;
    }
    Ok(())
}
