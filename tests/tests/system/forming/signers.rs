//! This file tests the signing keys after several replacements in a row.

use std::fs;

use anyhow::{Result, ensure};
use epoch_tests::cluster::text;
use epoch_tests::eventually;

use super::hosts::Hosts;

const AS_OPERATOR: &str = "--ca keys/client-ca.pem --token-file keys/operator.token";

/// The status code of each host's `/readyz`.
async fn readiness(hosts: &Hosts) -> Result<Vec<u16>> {
    let http = reqwest::Client::builder().tls_danger_accept_invalid_certs(true);
    let http = http.no_proxy().build()?;
    let mut codes = Vec::new();
    for host in hosts.local.ids() {
        let [client, ..] = hosts.local.addresses(host)?;
        let answer = http.get(format!("https://{client}/readyz")).send().await?;
        codes.push(answer.status().as_u16());
    }
    Ok(codes)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn nothing_stops_the_only_signer_and_two_wiped_disks_need_a_restore() -> Result<()> {
        let mut hosts = Hosts::waiting(3).await?;
        let formed = hosts.formed("").await?;
        for (host, codes) in [(3, [200, 200, 200]), (2, [200, 503, 503])] {
            hosts.wipe(host).await?;
            hosts.formed("--replace").await?;
            eventually!(readiness(&hosts).await? == codes);
        }
        hosts.grant().await?;
        assert_eq!(
            hosts.operate("status").await?["health"]["verdict"],
            "degraded"
        );
        hosts.operate("member ok-to-stop 5 --wait 50s").await?;
        let refused = hosts
            .ctl(&format!("member ok-to-stop 1 {AS_OPERATOR}"))
            .await?;
        refused.exits(6, &["other than node 1 has a key that signs"])?;

        hosts
            .operate("permission grant ops --prefix drill/ --verbs acquire,read")
            .await?;
        let pin = text(&formed, "pin")?;
        let drill = format!(
            "drill run node-restart --cluster --accept-disruption --pin {pin} --holder ops \
             --out drill --restart-command :>restarted {AS_OPERATOR}"
        );
        let drilled = hosts.ctl(&drill).await?;
        ensure!(
            drilled.code == Some(1) && drilled.stdout.contains("a key that signs"),
            "{drilled:?}"
        );
        ensure!(!hosts.local.path().join("restarted").exists());

        hosts.wipe(2).await?;
        hosts.wipe(3).await?;
        let status = format!("status {AS_OPERATOR}");
        eventually!(hosts.ctl(&status).await?.stdout.contains("no_majority"));
        let printed = hosts.ctl(&status).await?;
        ensure!(!printed.stdout.contains("start node"), "{printed:?}");
        printed.exits(6, &["lost their disks", "epochd restore"])
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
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
