//! This file tests that the verifiers of Rust, Python and TypeScript follow a loaded cluster through
//! a rotation of its keys, a retirement and a restore, and that they give the same answers.

mod answers;
mod panel;
mod staleness;
mod workers;

mod slow {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::time::Duration;

    use anyhow::{Context as _, Result, ensure};
    use epoch_client::Client;
    use epoch_core::KeyId;
    use epoch_proto::v1;
    use epoch_tests::cluster::Cluster;
    use epoch_tests::eventually;

    use super::answers::Course;
    use super::panel::{Panel, Sample};
    use super::workers::{SIGNATURES, Workers};

    /// How many fresh certificates are verified after each step.
    const CERTIFICATES: u64 = 300;
    const FIRST: &str = "fresh, first incarnation";
    const RESTORED: &str = "fresh, restored";
    const RETIRED: &str = "kept, retired key";
    const VOID: &str = "kept, first incarnation";

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (python, node): run scripts/test long"]
    async fn three_verifiers_follow_a_rotation_a_retirement_and_a_restore() -> Result<()> {
        // A new key starts signing after `--key-max-age`.
        let mut cluster = Cluster::init_as(&["--key-max-age", "10s"])?
            .started()
            .await?;
        let client = cluster.library_client()?;
        let panel = Panel::start(&cluster).await?;
        let mut workers = Workers::start(&client, &panel, [FIRST, RESTORED]).await?;
        let old_signers = keep_certificates(&client, &panel, RETIRED).await?;
        workers.verify_more(CERTIFICATES).await?;
        // The backup still lists the keys that are retired below. Its restore must not revive them.
        let backup = cluster.path().join("backup");
        let save = ["backup", "save", &backup.to_string_lossy()];
        cluster.epochctl_ok(&save).await?;

        rotate(&mut cluster, &client, &mut workers).await?;
        let new_signers = keep_certificates(&client, &panel, VOID).await?;
        ensure!(new_signers.is_disjoint(&old_signers));
        workers.verify_more(CERTIFICATES).await?;
        let accepted = [FIRST, RETIRED, VOID].map(|group| (group, Course::Accepted));
        panel.check("the rotation", &accepted).await?;

        for kid in old_signers {
            let kid = kid.to_string();
            client.retire_key(v1::RetireRequest { kid }).await?;
        }
        workers.until(async || panel.refuses(RETIRED).await).await?;
        workers.verify_more(CERTIFICATES).await?;
        let retired = [
            (FIRST, Course::Accepted),
            (RETIRED, Course::Dropped("401 CERTIFICATE_INVALID")),
            (VOID, Course::Accepted),
        ];
        panel.check("the retirement", &retired).await?;

        restore(&mut cluster, &backup, &mut workers, &panel).await?;
        let restored = [
            (RETIRED, Course::Dropped("412 INCARNATION_VOID")),
            (VOID, Course::Dropped("412 INCARNATION_VOID")),
            (RESTORED, Course::Adopted),
        ];
        panel.check("the restore", &restored).await?;
        cluster.unharmed()
    }

    /// Gets one certificate of each kind, which the panel verifies again and again. Returns the keys
    /// of their first signatures.
    async fn keep_certificates(
        client: &Client,
        panel: &Panel,
        group: &'static str,
    ) -> Result<BTreeSet<KeyId>> {
        let ttl = Duration::from_secs(60);
        let session = client.open_session(&"keeper".parse()?, ttl).await?;
        let mut signers = BTreeSet::new();
        for signatures in SIGNATURES {
            let scope = format!("kept/{group}/{signatures}").parse()?;
            let grant = session.request(&scope).signatures(signatures).send();
            let sample = Sample::of(&grant.await?, group, signatures);
            signers.insert(panel.keep(sample).await.context(group)?);
        }
        Ok(signers)
    }

    /// Replaces every node's key, and makes two nodes lead with their new keys.
    async fn rotate(cluster: &mut Cluster, client: &Client, workers: &mut Workers) -> Result<()> {
        let replaced = async || {
            let keys = client.keys(v1::KeysRequest::default()).await?.keys;
            anyhow::Ok(keys.iter().filter(|key| key.state == "verifying").count())
        };
        client.rotate_keys(v1::RotateRequest::default()).await?;
        eventually!(replaced().await? == cluster.ids().len());
        workers.verify_more(CERTIFICATES).await?;
        cluster.replace_leader().await?;
        workers.verify_more(CERTIFICATES).await
    }

    /// Restores the backup while the workers and the verifiers run, and waits until the verifiers
    /// have followed.
    async fn restore(
        cluster: &mut Cluster,
        backup: &Path,
        workers: &mut Workers,
        panel: &Panel,
    ) -> Result<()> {
        workers.expect_a_restore();
        cluster.restore_in_place(backup, 0)?;
        cluster.start_all().await?;
        workers.until(async || panel.refuses(VOID).await).await?;
        workers.verify_more(2 * CERTIFICATES).await
    }
}
