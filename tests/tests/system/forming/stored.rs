//! These tests use the stored data folders and keys of a cluster that `epochd init` has created.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;

use super::hosts::Hosts;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn its_nodes_are_replaced_under_its_own_ca_and_it_is_never_formed_again() -> Result<()> {
        let mut hosts = Hosts::of(Cluster::stored("format-3")?, ".").await?;
        hosts.local.start_all().await?;
        hosts.wipe(3).await?;
        hosts
            .form("--replace")
            .await?
            .exits(2, &["--allow-plaintext"])?;
        for host in 1..=3 {
            hosts
                .local
                .set_environment(host, "EPOCHD_ALLOW_PLAINTEXT", "true")?;
        }
        hosts.wipe(3).await?;

        let other = Cluster::init()?;
        let swap_cas = || {
            for file in ["peer-ca.pem", "peer-ca-key.pem"] {
                let own = fs::read(hosts.keys().join(file))?;
                fs::copy(other.path().join(file), hosts.keys().join(file))?;
                fs::write(other.path().join(file), own)?;
            }
            anyhow::Ok(())
        };
        swap_cas()?;
        hosts
            .form("--replace")
            .await?
            .exits(2, &["does not trust the peer CA"])?;
        assert_eq!(hosts.voters().await?, [1, 2, 3]);
        swap_cas()?;
        hosts.formed("--replace").await?;
        assert_eq!(hosts.voters().await?, [1, 2, 4]);
        hosts.grant().await?;

        for host in 1..=3 {
            hosts.wipe(host).await?;
        }
        hosts
            .form("--replace")
            .await?
            .exits(2, &["epochd restore"])?;
        ensure!(hosts.none_is_enrolled());
        Ok(())
    }
}
