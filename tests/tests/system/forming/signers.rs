//! This file tests the signing keys after several replacements in a row.

use std::fs;

use anyhow::Result;

use super::hosts::Hosts;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test slow"]
    async fn a_loss_after_a_removal_by_hand_is_healed_and_the_last_signer_is_named() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        hosts.formed("").await?;
        hosts.wipe(3).await?;
        hosts.operate("member remove 3").await?;
        // Without --replace, the key of node 3 stays.
        assert!(hosts.formed("").await?["sole_signer"].is_null());

        hosts.wipe(2).await?;
        let root = hosts.keys().join("root-key.json");
        let offline = hosts.local.path().join("offline.json");
        fs::rename(&root, &offline)?;
        hosts
            .form("--replace")
            .await?
            .exits(2, &["key sign", "--remove ", "--add 5="])?;
        fs::rename(&offline, &root)?;
        assert_eq!(hosts.formed("--replace").await?["sole_signer"]["node"], 1);
        assert_eq!(hosts.voters().await?, [1, 4, 5]);
        hosts.grant().await?;
        Ok(())
    }
}
