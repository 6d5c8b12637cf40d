//! When something is wrong, the message blames what is wrong.

use std::fs;
use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{Ran, epochctl, epochd, run, run_epochctl};
use epoch_tests::ports::Ports;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// Longer than any command is waited for: what ends under it has not waited for its deadline.
const NEVER: [&str; 2] = ["--deadline", "1h"];

/// `epochctl status` at one node, once it shows `text`. Runs of spaces count as one.
async fn status_with(cluster: &Cluster, id: u64, text: &str) -> Result<Ran> {
    wait::until(&format!("the status shows {text:?}"), async || {
        let ran = run_epochctl(cluster.client(id)?.url(), &["status"]).await?;
        let words: Vec<_> = ran.stdout.split_whitespace().collect();
        ensure!(words.join(" ").contains(text), "{ran:?}");
        Ok(ran)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_status_fails_and_blames_the_nodes_that_are_down() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    status_with(&cluster, 1, "clock guard active")
        .await?
        .says(0, &[])?;
    cluster.kill(2)?;
    cluster.kill(3)?;
    let ran = status_with(&cluster, 1, "only 1 of 3 voters reachable").await?;
    ran.says(
        6,
        &[
            "majority of the voters is down",
            "start node 2",
            "node 3",
            "NO_LEADER",
        ],
    )?;
    ensure!(!ran.stdout.contains("set the clocks"), "{ran:?}");
    let json = run_epochctl(&cluster.endpoints(), &["status", "-o", "json"]).await?;
    assert_eq!(
        (json.code, &json.json()?["nodes"][1]["state"]),
        (Some(6), &"unheard".into())
    );
    let call = run_epochctl(&cluster.endpoints(), &["get", "a", "--deadline", "2s"]).await?;
    call.says(6, &["majority of the voters is down"])?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_log_names_a_peer_that_has_never_answered() -> Result<()> {
    let mut cluster = Cluster::init()?;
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
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_state_does_not_blame_the_token_and_an_admin_port_is_named() -> Result<()>
{
    let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
    cluster.start_node(1)?;
    status_with(&cluster, 1, "1 voter empty").await?;
    let token = cluster.path().join("operator.token").display().to_string();
    let status = ["status", "--token-file", &token, "--deadline", "2s"];
    run_epochctl(&cluster.endpoints(), &status)
        .await?
        .says(6, &["NO_LEADER"])?;
    let admin = cluster.admin(1)?.url().trim_start_matches("http://");
    run_epochctl(admin, &["get", "a"])
        .await?
        .says(1, &[admin, "not a client listener"])?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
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
        .says(6, &["ask another node"])?;
    cluster.leader().await?;
    let of_all = run_epochctl(&cluster.endpoints(), &["status", "-o", "json"]).await?;
    of_all.says(0, &[])?;
    assert_eq!(of_all.json()?["nodes"][0]["state"], "lost");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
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
        let ran = run(&mut dev).await?;
        ran.says(1, &[&address, "--peer-port", "already in use"])?;
        assert_eq!(ran.stderr.lines().count(), 1, "{ran:?}");
        assert_eq!(folder.path().read_dir()?.count(), 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_without_a_word_of_the_root_key_and_another_can_leave_at_once() -> Result<()> {
    let mut shell = Shell::new().await?;
    // Two nodes are left to sign the next bundle only if the new one counts.
    let mut leaving = shell.cluster.all_but(shell.cluster.leader().await?);
    for _ in 0..2 {
        let new = shell.cluster.join().await?;
        shell.cluster.start_node(new)?;
        let promoted = wait::until("the new node is promoted", async || {
            let ran = shell.run(&["member", "promote", &new.to_string()]).await?;
            ran.says(0, &[]).map(|()| ran)
        })
        .await?;
        let keys = shell.json(&["key", "list"]).await?;
        let key = keys["keys"]
            .as_array()
            .and_then(|keys| keys.iter().find(|key| key["node"] == new));
        assert_eq!(key.context("no key")?["state"], "aging");
        let old = leaving.pop().context("no node")?;
        let removed = shell.run(&["member", "remove", &old.to_string()]).await?;
        removed.says(0, &[])?;
        for said in [promoted.stderr, removed.stderr, shell.cluster.raw_log(new)?] {
            ensure!(!said.contains("root key"), "{said}");
        }
        shell.cluster.forget(old).await?;
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_where_nobody_listens_is_named_at_once() -> Result<()> {
    let ports = Ports::claim()?;
    let nobody = format!("127.0.0.1:{}", ports.client());
    let status = run_epochctl(&nobody, &[&NEVER[..], &["status"]].concat()).await?;
    status.says(6, &[&nobody, "Connection refused", "client addresses"])?;
    ensure!(!status.stderr.contains("majority"), "{status:?}");

    // Other commands ride out a restart, and say why they take long.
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
        let ran = run_epochctl(&format!("{scheme}://{address}"), &get).await?;
        ran.says(6, &["something else listens there", cause])?;
    }
    Ok(())
}
