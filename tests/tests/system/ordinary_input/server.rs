//! To `epochd`.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::shell::Shell;
use epoch_tests::wait;

#[tokio::test(flavor = "multi_thread")]
async fn no_spelling_of_a_log_level_silences_a_node() -> Result<()> {
    for (level, has_info, has_warnings) in [
        ("", true, true),
        ("warning", false, true),
        ("err", false, false),
    ] {
        let mut cluster = Cluster::init()?;
        cluster.make_bendable()?;
        cluster.set_environment(1, "EPOCHD_LOG", level)?;
        cluster.set_environment(1, "EPOCHD_CONFIG", "")?;
        // A clock that is off is an error; that the clock guard is inactive then, a warning.
        cluster.bend(1, 3_600_000)?;
        for id in cluster.ids() {
            cluster.start_node(id)?;
        }
        let log = wait::until("the node has logged its clock", async || {
            let log = cluster.raw_log(1)?;
            ensure!(
                log.contains(r#""ERROR""#) && log.contains(r#""WARN""#) == has_warnings,
                "{level:?}: {log}"
            );
            Ok(log)
        })
        .await?;
        assert_eq!(log.contains(r#""INFO""#), has_info, "{level:?}: {log}");
        cluster.unharmed()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_that_nobody_can_dial_are_refused() -> Result<()> {
    let mut shell = Shell::new().await?;
    let folder = tempfile::tempdir()?;
    let init = async |args: &[&str]| {
        run(epochd(["init", "--out", "cluster"])?
            .args(args)
            .current_dir(&folder))
        .await
    };
    for (bad, advice) in [
        ("::1:7700", "brackets"),
        ("http://localhost:7700", "without a scheme"),
    ] {
        let addresses = format!("{bad},localhost:2,localhost:3");
        init(&["--node", &format!("1={addresses}")])
            .await?
            .says(2, &[bad, advice])?;
        shell
            .run(&["member", "add", &addresses])
            .await?
            .says(1, &[bad, advice])?;
    }
    init(&["--host", "http://localhost"])
        .await?
        .says(1, &["without a scheme"])?;
    let wildcard = ["--node", "1=a:1,0.0.0.0:2,a:3", "--node", "2=b:1,b:2,b:3"];
    init(&wildcard).await?.says(1, &["--peer-listen"])?;
    assert_eq!(folder.path().read_dir()?.count(), 0);
    let members = shell.json(&["member", "list"]).await?;
    assert_eq!(members["members"].as_array().map(Vec::len), Some(3));

    init(&["--node", "1=[::1]:1, localhost:2, localhost:3"])
        .await?
        .says(0, &[])?;
    let seed = fs::read_to_string(folder.path().join("cluster/node1/seed.json"))?;
    ensure!(seed.contains(r#""localhost:2""#), "{seed}");
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_could_never_grant_is_refused_and_changes_nothing() -> Result<()> {
    let mut shell = Shell::new().await?;
    let folder = shell.cluster.path().to_path_buf();
    let session = shell.session("h").await?;
    let epoch = number(
        &shell.json(&["acquire", "a", "--session", &session]).await?,
        "epoch",
    )?;
    shell
        .table(&[
            "backup",
            "save",
            &folder.join("backup").display().to_string(),
        ])
        .await?;
    let root = fs::read(folder.join("root-key.json"))?;
    let restore = async |flag: &str, value: String| {
        let mut restore = epochd([
            "restore",
            "backup",
            "--root-key",
            "root-key.json",
            "--out",
            "new",
        ])?;
        run(restore.args([flag, &value]).current_dir(&folder)).await
    };
    let hours_ahead = |hours: u64| (epoch + ((hours * 3_600_000) << 10)).to_string();
    for (flag, value) in [
        ("--min-epoch", "9007199254740991".to_owned()),
        ("--min-epoch", hours_ahead(2)),
        ("--after", "7fffffff-ffff-7fff-8fff-ffffffffffff".to_owned()),
    ] {
        restore(flag, value)
            .await?
            .says(1, &[flag, "ahead of this machine's clock"])?;
        ensure!(!folder.join("new").exists() && fs::read(folder.join("root-key.json"))? == root);
    }
    restore("--min-epoch", hours_ahead(0)).await?.says(0, &[])?;
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_from_files_that_an_editor_has_saved() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?;
    let settings = cluster.folder(1).join("epochd.toml");
    fs::write(&settings, "[tuning]\nheartbeat_ms = 60\n")?;
    cluster.set_environment(1, "EPOCHD_CONFIG", settings)?;
    for name in [
        "epochd.toml",
        "seed.json",
        "tls/server.pem",
        "tls/server-key.pem",
        "tls/peer-ca.pem",
    ] {
        let path = cluster.folder(1).join(name);
        let content = fs::read_to_string(&path)?.replace('\n', "\r\n");
        fs::write(path, format!("\u{feff}{content}"))?;
    }
    cluster.start_node(1)?;
    cluster.start_node(2)?;
    cluster.all_ready().await?;
    cluster.unharmed()
}
