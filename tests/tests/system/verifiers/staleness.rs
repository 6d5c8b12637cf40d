//! The three verifiers trust no key that may be dead, and recover when the doubt is over.

mod slow {
    use std::fs;
    use std::time::Duration;

    use anyhow::{Result, ensure};
    use epoch_client::Client;
    use epoch_proto::v1;
    use epoch_tests::cluster::Cluster;
    use epoch_tests::command_line::epochd;
    use epoch_tests::eventually;
    use serde_json::json;

    use crate::verifiers::panel::{Panel, Sample};

    const UNAVAILABLE: [&str; 3] = ["503 NOT_FORWARDED"; 3];

    async fn sample(client: &Client) -> Result<Sample> {
        let ttl = Duration::from_secs(60);
        let session = client.open_session(&"keeper".parse()?, ttl).await?;
        let grant = session.acquire(&"kept".parse()?).await?;
        Ok(Sample::of(&grant, "kept", 1))
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (python, node): run scripts/test long"]
    async fn a_key_that_was_retired_during_a_freeze_is_refused_at_the_thaw() -> Result<()> {
        let cluster = Cluster::init_single_as(&["--key-max-age", "10s"])?;
        let mut cluster = cluster.started().await?;
        let client = cluster.library_client()?;
        let (panel, sample) = (Panel::start(&cluster).await?, sample(&client).await?);
        let keys = async || anyhow::Ok(client.keys(v1::KeysRequest::default()).await?.keys);
        let kid = keys().await?.remove(0).kid;
        client.rotate_keys(v1::RotateRequest::default()).await?;
        eventually!(keys().await?.iter().any(|key| key.state == "verifying"));
        assert_eq!(panel.ask(&sample).await?, [sample.acceptance.as_str(); 3]);

        panel.freeze().await?;
        client.retire_key(v1::RetireRequest { kid }).await?;
        // The freeze outlasts the verifiers' idle connections, which a node closes after 10 s.
        tokio::time::sleep(Duration::from_secs(15)).await;
        panel.thaw().await?;
        assert_eq!(panel.ask(&sample).await?, ["401 CERTIFICATE_INVALID"; 3]);
        cluster.unharmed()
    }

    /// Exchanges the nodes' data folders with those in the folder `trial`.
    fn swap_folders(cluster: &mut Cluster) -> Result<()> {
        cluster.kill_all()?;
        let spare = cluster.path().join("spare");
        for id in cluster.ids() {
            let other = cluster.path().join(format!("trial/node{id}"));
            fs::rename(cluster.folder(id), &spare)?;
            fs::rename(&other, cluster.folder(id))?;
            fs::rename(&spare, other)?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (python, node): run scripts/test long"]
    async fn after_a_trial_restore_the_verifiers_recover_once_the_cluster_has_a_quorum()
    -> Result<()> {
        let mut cluster = Cluster::start().await?;
        let sample = sample(&cluster.library_client()?).await?;
        let panel = Panel::start(&cluster).await?;
        let accepted = [sample.acceptance.as_str(); 3];
        assert_eq!(panel.ask(&sample).await?, accepted);
        let backup = cluster.path().join("backup");
        let save = ["backup", "save", &backup.to_string_lossy()];
        cluster.epochctl_ok(&save).await?;
        let flags =
            "restore backup --root-key=new --replace-root=create --drop-tokens=none --out=trial";
        let mut restore = epochd(flags.split(' '))?;
        let restored = restore.current_dir(cluster.path()).output().await?;
        ensure!(restored.status.success(), "{restored:?}");

        swap_folders(&mut cluster)?;
        cluster.start_all().await?;
        eventually!(panel.ask(&sample).await? == UNAVAILABLE);

        // A node without a quorum serves the old bundle, as one would that a restore left behind.
        swap_folders(&mut cluster)?;
        cluster.start_node(1)?;
        let refusals = async || {
            let labels = [r#"reason="NO_LEADER""#];
            let name = "epochd_refusals_total";
            cluster.labelled_metric(1, name, &labels).await
        };
        // Each of the five followers asks for a proof at every fetch.
        eventually!(refusals().await? >= 10);
        assert_eq!(panel.ask(&sample).await?, UNAVAILABLE);

        cluster.start_node(2)?;
        eventually!(panel.ask(&sample).await? == accepted);
        for challenge in [String::new(), "x".repeat(65)] {
            let request = json!({ "challenge": challenge });
            let refused = cluster.client(1)?.post("/v1/quorum", &request).await?;
            refused.is_problem(400, "INVALID_ARGUMENT")?;
        }
        cluster.unharmed()
    }
}
