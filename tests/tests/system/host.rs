//! This file tests a node under bad conditions: nobody reads its log, it may open only a few files,
//! or it is stopped.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::Cluster;
use epoch_tests::grants::{JsonGrant, take};
use epoch_tests::json_client::JsonClient;
use epoch_tests::keepalive_stream::RawKeepalives;
use epoch_tests::{caller, eventually, wait};
use epochctl_drill::launcher::folder;
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// Starts a cluster's only node with a limit of 1,024 files, and with a pipe as its standard error.
async fn serve(cluster: &Cluster, arguments: &[&str]) -> Result<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -n 1024 && exec "$@""#, "sh"]);
    command.arg(binary("epochd")?).args(["serve", "--data-dir"]);
    command.arg(cluster.folder(1)).args(arguments);
    let node = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    eventually!(cluster.client(1)?.get("/readyz", &[]).await?.status == 200);
    Ok(node)
}

async fn stop(mut node: Child) -> Result<()> {
    let pid = Pid::from_raw(node.id().context("it has exited")?.try_into()?);
    // SIGUSR1 and SIGUSR2 must not end the node.
    for signal in [Signal::USR1, Signal::USR2, Signal::TERM] {
        kill_process(pid.context("no pid")?, signal)?;
    }
    let status = wait::bounded("the node has exited", node.wait()).await??;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_whose_log_is_not_read_serves_on_and_counts_the_dropped_lines() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let mut node = serve(&cluster, &["--log", "trace,openraft=trace"]).await?;
    let dropped = async || cluster.metric(1, "epochd_log_lines_dropped_total").await;
    let overflow = async || {
        let (before, client) = (dropped().await?, cluster.client(1)?);
        eventually!({
            JsonGrant::acquire(client, "a")
                .await?
                .release(client)
                .await?;
            dropped().await? > before
        });
        JsonGrant::acquire(client, "b")
            .await?
            .release(client)
            .await?;
        client.get("/livez", &[]).await?.ok_text()
    };
    overflow().await?;

    let mut lines = BufReader::new(node.stderr.take().context("no pipe")?).lines();
    let reported = async {
        loop {
            let line = lines.next_line().await?.context("the log has ended")?;
            let line: serde_json::Value = serde_json::from_str(&line)?;
            if let Some(count) = line["lines"].as_u64() {
                return anyhow::Ok(count);
            }
        }
    };
    let reported = wait::bounded("the loss is logged", reported).await??;
    ensure!((1..=dropped().await?).contains(&reported));

    overflow().await?;
    stop(node).await?;
    cluster.unharmed()
}

/// Opens a connection, and reads the start of its reply to a GET. The node may close it instead.
async fn open_with(address: &str, path: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n");
    if stream.write_all(request.as_bytes()).await.is_ok() {
        let _any_end = wait::bounded("the node answers", stream.read_u8()).await?;
    }
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn connections_on_every_listener_leave_files_for_the_log_and_room_for_a_probe() -> Result<()>
{
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let node = serve(&cluster, &["--log-segment-bytes", "65536"]).await?;
    let [client, peer, admin] = cluster.addresses(1)?;
    let mut open = Vec::new();
    for _ in 0..600 {
        open.push(open_with(&client, "/v1/watch?prefix=none/").await?);
        open.push(open_with(&admin, "/ui/none").await?);
        open.push(TcpStream::connect(&peer).await?);
    }
    for _ in 0..100 {
        open.push(open_with(&admin, "/metrics").await?);
    }

    let new_client = JsonClient::new(&client)?;
    new_client.get("/livez", &[]).await?.ok_text()?;
    let newest = || anyhow::Ok(folder::files(&cluster.folder(1).join("log"))?.len());
    let (before, mut round) = (newest()?, 0);
    eventually!({
        round += 1;
        take(&new_client, &format!("{round:0400}/"), 20).await?;
        newest()? > before
    });
    for listener in [r#"listener="client""#, r#"listener="admin""#] {
        let labels = [listener, r#"cause="turned_away""#];
        let closed = cluster.labelled_metric(1, "epochd_connections_closed_total", &labels);
        ensure!(closed.await? > 0, "{listener} was never full");
    }
    drop(open);
    stop(node).await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn loss_streams_leave_half_of_the_connections_for_keepalives() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let node = serve(&cluster, &[]).await?;
    let client = cluster.client(1)?;
    let (mut open, mut path) = (Vec::new(), String::new());
    for number in 0..576 / 2 {
        // One session is not allowed to use all of a node's loss streams, so open a new session now
        // and then.
        if number % 50 == 0 {
            path = format!("/v1/sessions/{}/losses", client.open("a", "1h").await?);
        }
        open.push(
            client
                .request("GET", &path)?
                .send()
                .await?
                .error_for_status()?,
        );
    }
    assert_eq!(client.request("GET", &path)?.send().await?.status(), 429);
    drop(open);
    stop(node).await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_stopping_node_refuses_its_long_calls_and_cuts_none_off() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, follower, _] = cluster.roles().await?;
    let client = cluster.client(follower)?.without_retries();
    JsonGrant::acquire(cluster.client(leader)?, "a").await?;
    let session = cluster.client(leader)?.open("waiter", "1h").await?;
    let mut keepalives = RawKeepalives::open(caller::channel(client.url())?, None).await?;
    keepalives.renew(&session, true).await?;
    let watch = client.request("GET", "/v1/watch?scope=a")?.send().await?;
    let wait = json!({"scope": "a", "session_id": session, "request_id": 1, "wait": "1h"});
    let stop = async {
        eventually!(cluster.client(leader)?.scope("a").await?["waiting"] == 1);
        cluster.terminate(follower).await
    };
    let (refused, _status) = tokio::try_join!(client.post("/v1/acquire", &wait), stop)?;
    refused.is_problem(503, "NO_LEADER")?;
    ensure!(watch.text().await?.contains("this node is stopping"));
    ensure!(cluster.log_line(follower, "were cut off")?.is_null());
    cluster.unharmed()
}
