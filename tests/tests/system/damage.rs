//! This file tests that random damage to a data folder is either reported or harmless. The node
//! never starts empty, and never exits without a message.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::folder::{copy, files, roll_back};
use epoch_tests::grants::{held, take};
use epoch_tests::seed;
use epoch_tests::setting::setting;
use rand::RngExt as _;
use rand::rngs::StdRng;

const NODE: u64 = 1;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn damage_to_a_data_folder_is_named_or_harmless() -> Result<()> {
    let mut random = seed::rng(0)?;
    // These sizes are small enough to produce several segments, two snapshots and a checkpoint.
    let sizes = ["--snapshot-log-bytes=16384", "--log-segment-bytes=16384"];
    let mut cluster = Cluster::init_nodes(1, &sizes)?.started().await?;
    let (client, folder) = (cluster.leader_client().await?, cluster.folder(NODE));
    epoch_tests::eventually!({
        take(&client, &uuid::Uuid::new_v4().to_string(), 30).await?;
        let snapshots = files(&folder.join("snapshots"))?;
        let complete = snapshots.iter().filter(|path| path.extension().is_none());
        complete.count() >= 2 && !files(&folder.join("checkpoint"))?.is_empty()
    });
    let expected = held(&client, "").await?;
    cluster.terminate(NODE).await?;
    let good = folder.with_extension("good");
    copy(&folder, &good)?;

    for _ in 0..setting("EPOCH_DAMAGES", 6)? {
        roll_back(&good, &folder)?;
        let name = damage(&folder, &mut random)?;
        let before = contents(&folder)?;
        let inspected = cluster.inspect(NODE, &[]);
        ensure!(contents(&folder)? == before, "inspect has changed a file");
        let earlier = cluster.raw_log(NODE)?.len();
        cluster.start_node(NODE)?;
        if cluster.ready_or_exited(NODE).await? {
            ensure!(held(&client, "").await? == expected, "grants were lost");
            cluster.terminate(NODE).await?;
            continue;
        }
        ensure!(cluster.exited(NODE).await?.code() == Some(1));
        let output = cluster.raw_log(NODE)?.split_off(earlier);
        ensure!(output.contains(&name), "{name} is not named: {output}");
        // If the damage changed an address in the seed file, the inspection may find nothing, and
        // only the node notices that it cannot listen there.
        let is_found = inspected.is_err() || output.contains("cannot listen");
        ensure!(is_found, "inspect has missed this: {output}");
    }
    cluster.unharmed()
}

/// Flips one bit of a file, or truncates it. Returns the file's name.
fn damage(folder: &Path, random: &mut StdRng) -> Result<String> {
    let mut all: Vec<_> = contents(folder)?.into_iter().collect();
    all.retain(|(_, bytes)| !bytes.is_empty());
    let (file, mut bytes) = all.swap_remove(random.random_range(0..all.len()));
    // Do not damage the addresses in the seed file, because nothing could tell a changed address
    // from the original.
    let text = str::from_utf8(&bytes).unwrap_or_default();
    let (start, end) = text
        .find("\"nodes\"")
        .zip(text.find("\"bundle\""))
        .unwrap_or_default();
    let mut at = random.random_range(0..bytes.len() - (end - start));
    if at >= start {
        at += end - start;
    }
    if random.random_ratio(1, 4) {
        bytes.truncate(at);
    } else {
        bytes[at] ^= 1 << random.random_range(0..8);
    }
    eprintln!("{file:?} is damaged at byte {at} of {}", bytes.len());
    fs::write(&file, bytes)?;
    Ok(file.file_name().context("no name")?.display().to_string())
}

fn contents(folder: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let read = |path: PathBuf| Ok((path.clone(), fs::read(path)?));
    files(folder)?.into_iter().map(read).collect()
}
