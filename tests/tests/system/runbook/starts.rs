//! This file tests the rows of "A node does not start" whose remedy keeps the node.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::command_line::{Subprocess, epochd};
use epoch_tests::shell::Shell;
use epoch_tests::{eventually, folder};
use serde_json::Value;

use super::{becomes_healthy, finding, keys_in, new_grant, verifies};

const NODE: u64 = 3;

/// Starts the node if it is down. It must then count for the majority, lead, and sign.
async fn serves_again(shell: &mut Shell) -> Result<()> {
    shell.cluster.start_all().await?;
    becomes_healthy(shell).await?;
    eventually!(shell.run(format!("leader transfer {NODE}")).await?.code == Some(0));
    ensure!(verifies(shell, &new_grant(shell).await?.certificate).await?);
    eventually!(shell.cluster.metric(NODE, "epochd_key_signs").await? == 1);
    Ok(())
}

async fn start_fails_on(shell: &mut Shell, name: &str) -> Result<()> {
    let refusal = shell.cluster.start_fails(NODE, 1).await?;
    ensure!(refusal.contains(name), "{name} is not named: {refusal}");
    Ok(())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_serves_again_once_its_file_or_its_disk_is_back() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let data = shell.cluster.folder(NODE);
        let key = folder::files(&data.join("keys"))?.pop().context("no key")?;
        let files = "seed.json owner.json peers.json tls/peer.pem tls/peer-key.pem tls/peer-ca.pem";
        eventually!(data.join("peers.json").exists());
        for file in files.split(' ').map(|name| data.join(name)).chain([key]) {
            shell.cluster.terminate(NODE).await?;
            let intact = fs::read(&file)?;
            fs::write(&file, "damaged")?;
            let name = file.file_name().context("no name")?.to_string_lossy();
            start_fails_on(&mut shell, &name).await?;
            fs::write(&file, intact)?;
            serves_again(&mut shell).await?;
        }

        shell.cluster.terminate(NODE).await?;
        let unmounted = data.with_extension("unmounted");
        fs::rename(&data, &unmounted)?;
        fs::create_dir(&data)?;
        start_fails_on(&mut shell, "mount").await?;
        fs::remove_dir_all(&data)?;
        fs::rename(unmounted, data)?;
        serves_again(&mut shell).await?;
        shell.cluster.stop_and_compare().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_does_without_its_own_seed_file_and_its_peers_file() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let data = shell.cluster.folder(NODE);
        shell.cluster.terminate(NODE).await?;
        fs::remove_file(data.join("seed.json"))?;
        start_fails_on(&mut shell, "seed.json").await?;
        let another = fs::read(shell.cluster.folder(1).join("seed.json"))?;
        let mut seed: Value = serde_json::from_slice(&another)?;
        // Unchanged, the copy would make this node pose as node 1.
        fs::write(data.join("seed.json"), another)?;
        shell.cluster.start_fails(NODE, 1).await?;
        seed["node"] = NODE.into();
        fs::write(data.join("seed.json"), seed.to_string())?;
        serves_again(&mut shell).await?;

        shell.cluster.terminate(NODE).await?;
        fs::write(data.join("peers.json"), "damaged")?;
        start_fails_on(&mut shell, "peers.json").await?;
        fs::remove_file(data.join("peers.json"))?;
        serves_again(&mut shell).await?;
        shell.cluster.stop_and_compare().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_missing_key_signs_again_once_it_is_back_and_the_offer_is_retired() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let keys = shell.cluster.folder(NODE).join("keys");
        let key = folder::files(&keys)?.pop().context("no key")?;
        let aside = shell.cluster.path().join("aside");
        shell.cluster.terminate(NODE).await?;
        fs::rename(&key, &aside)?;
        shell.cluster.start_all().await?;
        finding(&shell.cluster, NODE, "key_missing").await?;
        eventually!(keys_in(&shell, "unendorsed").await?.len() == 1);

        fs::rename(aside, key)?;
        shell.cluster.terminate(NODE).await?;
        shell.cluster.start_all().await?;
        for offered in keys_in(&shell, "unendorsed").await? {
            let kid = text(&offered, "kid")?;
            shell.json(["key", "retire", "--", kid]).await?;
        }
        serves_again(&mut shell).await?;
        assert_eq!(keys_in(&shell, "signing").await?.len(), 3);
        shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_node_stays_a_voter_if_the_process_on_its_copy_is_stopped() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let copy = shell.cluster.path().join("copy");
        shell.cluster.terminate(NODE).await?;
        folder::copy(&shell.cluster.folder(NODE), &copy)?;
        serves_again(&mut shell).await?;

        let listeners = ["client", "peer", "admin"].map(|it| format!("--{it}-listen=127.0.0.1:0"));
        let mut serve = epochd(["serve", "--data-dir"])?;
        let log = fs::File::create(copy.with_extension("log"))?;
        let twin = Subprocess::spawn(serve.arg(&copy).args(listeners).stderr(log))?;
        eventually!(shell.cluster.log_line(1, "two processes run")?["peer"] == NODE);
        drop(twin);
        serves_again(&mut shell).await?;
        shell.cluster.stop_and_compare().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn the_clock_guard_is_active_again_once_a_majority_runs() -> Result<()> {
        let mut shell = Shell::with_nodes(3).await?;
        let client = shell.http()?.without_retries();
        let guards = async || anyhow::Ok(client.cluster().await?["clock"]["guards"] == true);
        shell.cluster.kill_all()?;
        shell.cluster.start_node(1)?;
        eventually!(!guards().await?);
        shell.cluster.start_node(2)?;
        eventually!(guards().await?);
        shell.cluster.unharmed()
    }
}
