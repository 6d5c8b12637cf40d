//! This file tests that a TLS certificate near its expiry shows in every node's status, and in its
//! own node's metrics.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use epoch_tests::cluster::{Cluster, array};
use epoch_tests::eventually;
use rcgen::{CertificateParams, Issuer, KeyPair};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Gives node 2's client listener a certificate that is valid for 100 hours.
fn replace_certificate(cluster: &Cluster, not_after: SystemTime) -> Result<()> {
    let tls = cluster.folder(2).join("tls");
    let key = |path| anyhow::Ok(KeyPair::from_pem(&fs::read_to_string(path)?)?);
    let ca_key = key(cluster.path().join("client-ca-key.pem"))?;
    let ca = Issuer::from_ca_cert_pem(&fs::read_to_string(cluster.client_ca())?, ca_key)?;
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
    (params.not_before, params.not_after) = ((not_after - 100 * HOUR).into(), not_after.into());
    let signed = params.signed_by(&key(tls.join("server-key.pem"))?, &ca)?;
    fs::write(tls.join("new.pem"), signed.pem())?;
    fs::rename(tls.join("new.pem"), tls.join("server.pem"))?;
    cluster.hang_up(2)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_expiring_and_an_expired_certificate_are_findings_until_it_is_renewed() -> Result<()> {
    let mut cluster = Cluster::init_with_certificates()?.started().await?;
    let findings = async || {
        let status = cluster.client(1)?.cluster().await?;
        let findings = array(&status["health"], "findings")?.iter();
        let of_node_2 = findings.filter(|it| it["problem"].to_string().contains("node 2's client"));
        anyhow::Ok(of_node_2.map(|it| it["kind"].clone()).collect::<Vec<_>>())
    };
    let now = SystemTime::now();
    replace_certificate(&cluster, now + 10 * HOUR)?;
    eventually!(findings().await? == ["tls_expiring"]);
    let (left, client) = (
        "epochd_tls_certificate_left_seconds",
        [r#"listener="client""#],
    );
    assert_eq!(
        cluster
            .labelled_metric(2, left, &client)
            .await?
            .div_ceil(3_600),
        10
    );
    assert_eq!(cluster.metric(2, "epochd_healthy").await?, 0);
    // A valid certificate is not replaced by one that has expired or is not valid yet.
    for (refused, not_after) in [(1, now - HOUR), (2, now + 101 * HOUR)] {
        replace_certificate(&cluster, not_after)?;
        eventually!(cluster.raw_log(2)?.matches("or is not valid yet").count() >= refused);
        cluster.client(2)?.get("/livez", &[]).await?.ok_text()?;
    }
    // If a new certificate becomes valid only in two seconds, the node switches to it then, without
    // another change of the file.
    replace_certificate(&cluster, SystemTime::now() + 100 * HOUR + 2 * SECOND)?;
    eventually!(findings().await?.is_empty());
    replace_certificate(&cluster, SystemTime::now() + 3 * SECOND)?;
    eventually!(findings().await? == ["tls_expired"]);
    replace_certificate(&cluster, now + 50 * HOUR)?;
    eventually!(cluster.client(1)?.cluster().await?["health"]["verdict"] == "healthy");
    cluster.unharmed()
}
