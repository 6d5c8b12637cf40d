//! `epochd dev`: a cluster in one process.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{array, text};
use epoch_tests::command_line::{epochd, run, run_epochctl};
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::ports::Ports;
use epoch_tests::{agent, eventually, wait};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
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
#[ignore = "too slow for core: run scripts/test all"]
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

/// Except in the first round, the stop signal is sent when one node is listening and the others are
/// still starting. The step that the signal interrupts depends on timing, so it can differ from
/// round to round.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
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

/// Starts `epochd dev` as a test suite does, and returns the line that it prints.
async fn on_free_ports(arguments: &[&str], folder: &Path) -> Result<(Child, Value)> {
    let mut dev = epochd(["dev", "--port=0", "--output=json", "--stop-with-stdin"])?;
    dev.args(arguments)
        .env("TMPDIR", folder)
        .current_dir(folder);
    dev.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut dev = dev.stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(dev.stdout.take().context("no output")?).lines();
    let line = wait::bounded("the cluster is ready", lines.next_line()).await??;
    Ok((dev, serde_json::from_str(&line.context("no line")?)?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn clusters_on_free_ports_run_side_by_side_and_end_with_their_input() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let (one, three) = tokio::try_join!(
        on_free_ports(&["--ephemeral", "--nodes=1"], temporary.path()),
        on_free_ports(&["--ephemeral"], temporary.path()),
    )?;
    for ((mut dev, printed), nodes) in [(one, 1), (three, 3)] {
        assert_eq!(array(&printed, "endpoints")?.len(), nodes);
        let last = |list: &str| printed[list][nodes - 1].as_str().context("no address");
        let client = JsonClient::new(last("endpoints")?)?;
        let session = client.open("a", "1m").await?;
        let grant = client.acquire("s", &session, 1).await?.ok()?;
        let (certificate, pin) = (text(&grant, "certificate")?, text(&printed, "pin")?);
        let verify = ["verify", certificate, "--scope=s", "--pin", pin];
        let verified = run_epochctl(last("endpoints")?, &verify).await?;
        verified.exits(0, &[])?;
        let admin = JsonClient::new(last("admin_endpoints")?)?;
        admin.get("/metrics", &[]).await?.ok_text()?;
        // `Child::wait` closes the child's stdin, which stops `epochd dev`.
        let status = wait::bounded("epochd dev has exited", dev.wait()).await??;
        ensure!(status.success(), "{status}");
    }
    assert_eq!(temporary.path().read_dir()?.count(), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_folder_keeps_its_number_of_nodes() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (dev, _) = on_free_ports(&["--nodes=1"], folder.path()).await?;
    stop(dev, Signal::TERM).await?;
    let again = run(epochd(["dev", "--port=0", "--nodes=3"])?.current_dir(&folder)).await?;
    again.exits(1, &["was made with --nodes 1"])
}
