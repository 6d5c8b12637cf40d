//! A running client reads its renewed files.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Options, Tls, Watched};
use epoch_tests::cluster::Cluster;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::client_address;
use crate::ordinary_input::save_as_powershell;

const FILES: [&str; 3] = ["client-ca.pem", "operator.pem", "operator-key.pem"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_client_uses_renewed_files_and_keeps_the_old_ones_while_they_are_broken() -> Result<()> {
    let mut shell = Shell::start(Cluster::init_with_certificates()?).await?;
    let mut other = Cluster::init_with_certificates()?;
    let (address, _) = client_address(&shell.cluster, 1)?;
    let flags = "--ca client-ca.pem --cert operator.pem --key operator-key.pem";
    let grant = "permission grant epochd-user:operator --all --verbs operate,read";
    shell.json(format!("{flags} {grant}")).await?;

    // Both clients start with the files of the other cluster.
    let [ca, cert, key] = FILES.map(|name| other.path().join(name));
    let stale_key = fs::read(&key)?;
    let options = Options {
        tls: Some(Tls::from_files(Some(&ca), Some((&cert, &key)))?),
        deadline: Duration::MAX,
        ..Options::default()
    };
    let client = Client::connect([address.parse()?], options)?;
    tokio::select! {
        biased;
        _refused = client.unreachable() => {}
        answer = client.members() => anyhow::bail!("the stale files were accepted: {answer:?}"),
    }
    let mut command = shell.command(format!("{flags} --deadline 1m member list"))?;
    let mut epochctl = command
        .current_dir(other.path())
        .kill_on_drop(true)
        .spawn()?;
    let mut notes = BufReader::new(epochctl.stderr.take().context("no stderr")?).lines();
    let note = wait::bounded("epochctl is refused", notes.next_line()).await??;
    ensure!(
        note.as_ref()
            .is_some_and(|note| note.contains("trying again")),
        "{note:?}"
    );

    for name in FILES {
        fs::copy(shell.cluster.path().join(name), other.path().join(name))?;
        save_as_powershell(&other.path().join(name))?;
    }
    wait::bounded("the client is served", client.members()).await??;
    ensure!(epochctl.wait_with_output().await?.status.success());

    // Spoil the files, and check that new connections still work. A watch opens a new connection,
    // and so does the first call after a node's restart.
    fs::write(&key, stale_key)?;
    client.watch(Watched::All, None).await?;
    let whole = fs::read(&cert)?;
    fs::write(&cert, &whole[..whole.len() / 2])?;
    fs::remove_file(&ca)?;
    shell.cluster.kill(1)?;
    shell.cluster.start_node(1)?;
    wait::bounded("the client is served again", client.members()).await??;
    shell.cluster.unharmed().and(other.unharmed())
}
