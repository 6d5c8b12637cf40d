//! This file tests that an open connection ends once its certificate is no longer trusted.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epochd_enrolment::{Authority, TlsKey};
use rcgen::{CertificateParams, Issuer, KeyPair};

use super::{client_address, until_logged};

fn new_ca() -> Result<Authority> {
    let key = TlsKey::generate()?;
    Ok(Authority::new(key.as_authority("a new CA")?, key)?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_that_keeps_a_certificate_of_the_dropped_ca_no_longer_votes() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, follower, stale] = cluster.roles().await?;
    let ca = new_ca()?;
    let write =
        |id, name: &str, text: &str| fs::write(cluster.folder(id).join("tls").join(name), text);
    let both = fs::read_to_string(cluster.path().join("peer-ca.pem"))? + &ca.certificate;
    for id in cluster.ids() {
        write(id, "peer-ca.pem", &both)?;
        until_logged(&cluster, id, "new connections use them").await?;
    }
    for id in [leader, follower] {
        let key = TlsKey::generate()?;
        write(id, "peer-key.pem", &key.private())?;
        write(
            id,
            "peer.pem",
            &ca.peer(cluster.pin()?.cluster, id, &key.public())?,
        )?;
        write(id, "peer-ca.pem", &ca.certificate)?;
    }

    // Each side loses the connections that it has dialled, so neither is healthy.
    let health = async |cluster: &Cluster, id| {
        let mut status = cluster.client(id)?.without_retries().cluster().await?;
        anyhow::Ok(status["health"].take())
    };
    eventually!(health(&cluster, stale).await?["verdict"] == "unavailable");
    eventually!({
        let health = health(&cluster, leader).await?;
        health["verdict"] == "degraded" && health.to_string().contains(&format!("node {stale}"))
    });
    JsonGrant::acquire(cluster.client(leader)?, "a").await?;
    cluster.kill(follower)?;
    eventually!(health(&cluster, leader).await?["verdict"] == "unavailable");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_clients_open_connection_ends_with_its_certificate_or_its_ca() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?;
    cluster.start_node(1)?;
    let (address, _port) = client_address(&cluster, 1)?;
    let read = |name| fs::read_to_string(cluster.path().join(name));
    let ca = read("client-ca.pem")?;
    let client = |identity: Option<String>| {
        JsonClient::over_tls(
            &address,
            ca.as_bytes(),
            identity.as_deref().map(str::as_bytes),
        )
    };
    // Each client keeps its connection for as long as the node lets it.
    let is_served = async |client: &JsonClient| client.get("/livez", &[]).await.is_ok();
    let anonymous = client(None)?;
    let operator = client(Some(read("operator.pem")? + &read("operator-key.pem")?))?;
    eventually!(is_served(&anonymous).await && is_served(&operator).await);

    let issuer = Issuer::from_ca_cert_pem(&ca, KeyPair::from_pem(&read("client-ca-key.pem")?)?)?;
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::default();
    params.not_after = (SystemTime::now() + Duration::from_secs(3)).into();
    let brief = client(Some(
        params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem(),
    ))?;
    eventually!(!is_served(&brief).await);
    ensure!(is_served(&operator).await);

    fs::write(
        cluster.folder(1).join("tls/client-ca.pem"),
        new_ca()?.certificate,
    )?;
    eventually!(!is_served(&operator).await);
    ensure!(is_served(&anonymous).await);
    until_logged(&cluster, 1, "no longer trusted").await
}
