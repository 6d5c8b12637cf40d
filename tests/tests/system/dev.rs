//! `epochd dev`: three nodes in one process.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use epoch_tests::cluster::array;
use epoch_tests::command_line::epochd;
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::ports::Ports;
use epoch_tests::{agent, eventually, wait};
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::process::Child;

/// Starts `epochd dev`, with `temporary` as its temporary folder.
fn spawn(ports: &Ports, argument: &str, temporary: &Path) -> Result<Child> {
    let mut dev = epochd(["dev", argument])?;
    dev.args(ports.arguments()).env("TMPDIR", temporary);
    dev.stdin(Stdio::null()).stderr(Stdio::null());
    Ok(dev.kill_on_drop(true).spawn()?)
}

async fn ready(ports: &Ports) -> Result<JsonClient> {
    let client = JsonClient::new(&format!("127.0.0.1:{}", ports.client()))?;
    eventually!(client.get("/readyz", &[]).await?.status == 200);
    Ok(client)
}

async fn stop(mut dev: Child, signal: Signal) -> Result<()> {
    agent::signal(&dev, signal)?;
    let status = wait::bounded("epochd dev has exited", dev.wait()).await??;
    ensure!(status.success(), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_serve_from_one_process_and_keep_their_data() -> Result<()> {
    let (ports, folder) = (Ports::claim()?, tempfile::tempdir()?);
    let data = format!("--data-dir={}/data", folder.path().display());
    let dev = spawn(&ports, &data, folder.path())?;
    let client = ready(&ports).await?;
    assert_eq!(array(&client.cluster().await?, "nodes")?.len(), 3);
    let grant = JsonGrant::acquire(&client, "first").await?;
    stop(dev, Signal::INT).await?;

    let dev = spawn(&ports, &data, folder.path())?;
    let again = ready(&ports)
        .await?
        .acquire("first", &grant.session, 1)
        .await?;
    assert_eq!(again.ok()?["epoch"], grant.epoch);
    stop(dev, Signal::TERM).await
}

/// Except in the first round, the signal comes when one node listens and the others are starting.
/// What it interrupts differs from round to round.
#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_cluster_leaves_nothing_behind_even_if_stopped_while_starting() -> Result<()> {
    let (ports, temporary) = (Ports::claim()?, tempfile::tempdir()?);
    for round in 0..6 {
        let dev = spawn(&ports, "--ephemeral", temporary.path())?;
        let address = ("127.0.0.1", ports.client());
        let listens = async { while TcpStream::connect(address).await.is_err() {} };
        wait::bounded("a node listens", listens).await?;
        if round == 0 {
            JsonGrant::acquire(&ready(&ports).await?, "first").await?;
            assert_ne!(temporary.path().read_dir()?.count(), 0);
        }
        stop(dev, Signal::TERM).await?;
        assert_eq!(temporary.path().read_dir()?.count(), 0);
    }
    Ok(())
}
