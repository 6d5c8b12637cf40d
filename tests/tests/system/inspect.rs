//! `epochd inspect`, and the other commands that must not touch a node's folder.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::grants::take;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn inspect_reports_a_folder_through_its_life_and_names_what_is_missing() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    let folder = cluster.folder(1);
    let on_folder =
        async |line: &str| run(epochd(line.split(' '))?.arg("--data-dir").arg(&folder)).await;
    ensure!(
        cluster.inspect(1, &[])?["notes"]
            .to_string()
            .contains("never been started")
    );

    cluster.start_all().await?;
    take(cluster.client(1)?, "kept", 5).await?;
    let listeners = ["client", "peer", "admin"].map(|it| format!("--{it}-listen=127.0.0.1:0"));
    for line in ["inspect", &format!("serve {}", listeners.join(" "))] {
        on_folder(line)
            .await?
            .exits(1, &["in use by another process"])?;
    }

    cluster.terminate(1).await?;
    let tables = on_folder("inspect").await?;
    let has_all = ["SEGMENT", "HASH", "no damage"]
        .iter()
        .all(|it| tables.stdout.contains(it));
    ensure!(tables.code == Some(0) && has_all, "{tables:?}");
    let report = cluster.inspect(1, &[])?;
    assert_eq!(report["state"]["grants"], 5);
    assert_eq!(report["damage"], serde_json::json!([]));
    assert_eq!(cluster.inspect(1, &["--index", "1"])?["state"]["index"], 1);
    let beyond = number(&report["state"], "index")? + 1;
    let beyond = on_folder(&format!("inspect --index {beyond}")).await?;
    beyond.exits(1, &["is not on this disk yet"])?;
    ensure!(!beyond.stdout.contains("damage"), "{beyond:?}");

    let aside = cluster.path().join("aside");
    for (within, name) in [("", "owner.json"), ("", "seed.json"), ("log", "synced")] {
        let file = folder.join(within).join(name);
        fs::rename(&file, &aside)?;
        let ran = on_folder("inspect").await?;
        ensure!(ran.code == Some(1) && ran.stdout.contains(name), "{ran:?}");
        fs::rename(&aside, &file)?;
    }
    fs::write(folder.join("rollbacks.json"), "damaged")?;
    let ran = on_folder("inspect").await?;
    ensure!(
        ran.code == Some(1) && ran.stdout.contains("rollbacks.json"),
        "{ran:?}"
    );
    // `init` does not seed a folder that another cluster has used.
    fs::remove_file(folder.join("seed.json"))?;
    let init = run(epochd(["init", "--nodes", "1", "--out"])?.arg(cluster.path())).await?;
    init.exits(1, &["has been a node's folder"])?;
    fs::remove_dir_all(&folder)?;
    on_folder("inspect").await?.exits(1, &["is no folder"])?;
    fs::create_dir_all(folder.join("waiting"))?;
    let waiting = on_folder("inspect").await?;
    ensure!(waiting.stdout.contains("its node waits"), "{waiting:?}");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_message_about_a_lost_disk_says_how_to_replace_the_node() -> Result<()> {
    const ADVICE: [&str; 3] = [
        "empty its folder",
        "cluster form --replace",
        "epochd restore",
    ];
    for (lost, remains) in [
        ("log", None),
        ("log/synced", None),
        ("log/synced", Some("damaged")),
        ("owner.json", None),
        ("owner.json", Some("damaged")),
        ("seed.json", None),
    ] {
        let mut cluster = Cluster::stored("format-3")?;
        let folder = cluster.folder(1);
        fs::rename(folder.join(lost), cluster.path().join("aside"))?;
        if let Some(remains) = remains {
            fs::write(folder.join(lost), remains)?;
        }
        let inspected = run(epochd(["inspect", "--data-dir"])?.arg(&folder)).await?;
        let is_advised = ADVICE.iter().all(|part| inspected.stdout.contains(part));
        ensure!(inspected.code == Some(1) && is_advised, "{inspected:?}");
        // Listen on free ports, because another test may be running this sample on its stored
        // addresses.
        let listeners =
            ["client", "peer", "admin"].map(|name| format!("--{name}-listen=127.0.0.1:0"));
        let served = run(epochd(["serve", "--data-dir"])?
            .arg(&folder)
            .args(listeners))
        .await?;
        served.exits(1, &ADVICE)?;
        cluster.unharmed()?;
    }
    Ok(())
}
