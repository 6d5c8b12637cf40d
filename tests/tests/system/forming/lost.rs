//! This file tests the runbook's "One node is lost" and "No failure is tolerated".

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{array, number, text};
use epoch_tests::eventually;
use serde_json::Value;

use super::hosts::Hosts;

/// Runs `cluster form` for only these hosts.
async fn form(hosts: &Hosts, listed: [u64; 3], flags: &str) -> Result<Value> {
    let mut line = format!("cluster form --worker agent=jobs/ --wait 50s {flags}");
    for host in listed {
        line += &format!(" {}", hosts.local.addresses(host)?[0]);
    }
    let output = hosts.ctl(&line).await?;
    output.exits(0, &[])?;
    output.json()
}

/// Returns a session that outlives the test, and a grant of it that the node has signed.
async fn signed_by(hosts: &Hosts, node: u64) -> Result<(String, Value)> {
    hosts
        .operate("permission grant ops --prefix held --verbs acquire")
        .await?;
    eventually!(
        hosts
            .operate(&format!("leader transfer {node}"))
            .await
            .is_ok()
    );
    let opened = hosts.operate("session open --holder ops --ttl 10m").await?;
    let session = text(&opened, "session_id")?;
    let acquire = format!("acquire held --session={session}");
    Ok((session.to_owned(), hosts.operate(&acquire).await?))
}

async fn health(hosts: &Hosts) -> Result<Value> {
    Ok(hosts.operate("status").await?["health"].take())
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn another_host_takes_a_lost_nodes_place_and_its_holders_certify_again() -> Result<()> {
        let mut hosts = Hosts::waiting(4).await?;
        let formed = form(&hosts, [1, 2, 3], "--key-max-age 2s").await?;
        let verify = async |hosts: &Hosts, grant: &Value| {
            let (certificate, pin) = (text(grant, "certificate")?, text(&formed, "pin")?);
            let line = format!("verify {certificate} --pin {pin} --ca keys/client-ca.pem");
            hosts.ctl(&line).await
        };
        let (session, grant) = signed_by(&hosts, 3).await?;
        verify(&hosts, &grant).await?.exits(0, &[])?;

        hosts.local.kill(3)?;
        form(&hosts, [1, 2, 4], "--replace").await?;
        assert_eq!(hosts.voters().await?, [1, 2, 4]);
        let refused = verify(&hosts, &grant).await?;
        refused.exits(1, &["CERTIFICATE_INVALID"])?;
        let epoch = number(&grant, "epoch")?;
        let certify = format!("certify held --epoch {epoch} --session={session}");
        let renewed = hosts.operate(&certify).await?;
        verify(&hosts, &renewed).await?.exits(0, &[])?;

        // The cluster tolerates a failure again.
        eventually!(health(&hosts).await?["verdict"] == "healthy");
        hosts.local.kill(1)?;
        hosts.grant().await?;
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_running_node_is_replaced_and_no_step_takes_a_needed_vote() -> Result<()> {
        let mut hosts = Hosts::waiting(4).await?;
        form(&hosts, [1, 2, 3], "--key-max-age 2s").await?;
        hosts.local.kill(2)?;
        eventually!(health(&hosts).await?["tolerated_failures"] == 0);
        ensure!(hosts.operate("member remove 3").await.is_err());
        hosts.grant().await?;

        hosts.local.start_node(2)?;
        eventually!(health(&hosts).await?["tolerated_failures"] == 1);
        hosts.operate("member remove 3").await?;
        eventually!({
            let health = health(&hosts).await?;
            let first = array(&health, "findings")?.first().context("no finding")?;
            first["kind"] == "two_voters"
        });
        form(&hosts, [1, 2, 4], "--replace").await?;
        eventually!(health(&hosts).await?["verdict"] == "healthy");
        assert_eq!(hosts.voters().await?, [1, 2, 4]);
        for host in [3, 1] {
            hosts.local.kill(host)?;
        }
        hosts.grant().await?;
        Ok(())
    }
}
