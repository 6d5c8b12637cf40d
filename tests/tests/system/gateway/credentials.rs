//! This file tests proofs of possession, TLS, the upstream's credential, and where secrets must not
//! appear.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use epoch_core::HolderKey;
use epoch_tests::cluster::text;
use epoch_tests::{clock, eventually, wait};
use rcgen::{CertifiedKey, KeyPair};
use rustix::process::Signal;
use rustls::server::WebPkiClientVerifier;
use serde_json::json;
use tokio_rustls::TlsAcceptor;

use super::answer::{Call as _, NOT_FORWARDED, SUPERSEDED, UNCERTIFIED};
use super::process::http;
use super::site::{BY_PATH, Site};
use super::upstream::Upstream;

/// Returns a holder's key, and a certificate that is bound to it.
pub(super) async fn bound(site: &Site, scope: &str) -> Result<(HolderKey, String)> {
    let (key, client) = (HolderKey::from_seed(&[1; 32])?, site.cluster.client(1)?);
    let open = json!({"holder": "bound", "ttl": "1h", "holder_key": key.thumbprint().to_string()});
    let session = client.post("/v1/sessions", &open).await?.ok()?;
    let grant = client
        .acquire(scope, text(&session, "session_id")?, 1)
        .await?
        .ok()?;
    Ok((key, text(&grant, "certificate")?.to_owned()))
}

pub(super) async fn a_proof_works_once_and_only_for_the_holder(site: &Site) -> Result<()> {
    let settings = format!("{BY_PATH}proof = true\n");
    let one = site.gateway(&settings).await?;
    let other = site
        .gateway(&format!("{settings}public_url = 'http://{}'", one.address))
        .await?;
    let ((key, certificate), thief) =
        (bound(site, "proof").await?, HolderKey::from_seed(&[2; 32])?);
    let (url, now_s) = (one.url("proof"), clock::unix_ms() / 1_000);
    let write = |at: usize| {
        [&one, &other][at]
            .post("proof")
            .header("epoch-certificate", &certificate)
    };
    write(0).answer().await?.refuses(UNCERTIFIED);
    for wrong in [
        thief.proof("POST", &url, &certificate, now_s, "1"),
        key.proof("PUT", &url, &certificate, now_s, "2"),
        key.proof("POST", &one.url("other"), &certificate, now_s, "3"),
        key.proof("POST", &url, "another certificate", now_s, "4"),
        key.proof("POST", &url, &certificate, now_s - 600, "5"),
    ] {
        write(0)
            .header("epoch-proof", wrong)
            .answer()
            .await?
            .refuses(UNCERTIFIED);
    }
    let unbound = site.grant("unbound").await?;
    let proof = thief.proof(
        "POST",
        &one.url("unbound"),
        &unbound.certificate,
        now_s,
        "6",
    );
    one.write(&unbound, "1")
        .header("epoch-proof", proof)
        .answer()
        .await?
        .refuses(UNCERTIFIED);

    for first in 0..2 {
        let proof = key.proof("POST", &url, &certificate, now_s, &format!("good {first}"));
        let send = |at| write(at).header("epoch-proof", &proof).answer();
        send(first).await?.is(200);
        send(0).await?.refuses(UNCERTIFIED);
        send(1).await?.refuses(UNCERTIFIED);
    }
    assert_eq!(site.upstream.count("proof"), 2);
    assert_eq!(site.upstream.last()?.header("epoch-proof"), None);
    Ok(())
}

on_both_ledgers!(the_upstream_gets_its_credential_and_no_secret_leaks);
async fn the_upstream_gets_its_credential_and_no_secret_leaks(mut site: Site) -> Result<()> {
    site.put("headers", "Authorization: Bearer upstream-secret\n")?;
    let mut gateway = site
        .gateway(&format!("{BY_PATH}log = 'trace'\nheader_file = 'headers'"))
        .await?;
    let old = site.grant("a").await?;
    let read = gateway
        .get("a")
        .header("epoch-certificate", &old.certificate);
    for request in [gateway.write(&old, "1"), read] {
        let request = request
            .bearer_auth("worker-secret")
            .header("epoch-other", &old.certificate);
        request
            .header("connection", "authorization")
            .answer()
            .await?
            .is(200);
        assert_eq!(
            site.upstream.last()?.headers("authorization"),
            ["Bearer upstream-secret"]
        );
    }
    let mut new = site.successor(&old).await?;
    let certificates = [old.certificate.clone(), new.certificate.clone()];
    let mut answers = vec![
        gateway.barrier(&new).answer().await?.is(200),
        gateway
            .write(&new, "2")
            .header("x-status", 500)
            .answer()
            .await?,
        gateway.write(&old, "3").answer().await?.refuses(SUPERSEDED),
        gateway
            .post_as(&new, "b")
            .answer()
            .await?
            .refuses(UNCERTIFIED),
    ];
    new.certificate.push('A');
    answers.push(
        gateway
            .write(&new, "4")
            .answer()
            .await?
            .refuses(UNCERTIFIED),
    );
    gateway.signal(Signal::TERM)?;
    wait::bounded("the log is complete", gateway.process.wait()).await??;

    let lists = (
        site.list("doubts --all").await?,
        site.list("refusals").await?,
    );
    let shown = format!("{}{answers:?}{lists:?}", gateway.log()?);
    assert!(
        shown.contains("TRACE") || shown.contains("DEBUG"),
        "{shown}"
    );
    assert!(!shown.contains("upstream-secret") && !shown.contains("worker-secret"));
    let shown = format!("{shown}{:?}", site.upstream.requests());
    for certificate in certificates {
        let (_, signature) = certificate.rsplit_once('.').context("no JWT")?;
        assert_eq!(shown.lines().find(|line| line.contains(signature)), None);
    }
    site.unharmed()
}

type Identity = CertifiedKey<KeyPair>;

/// Writes a self-signed `NAME.pem`, and `NAME.key`.
pub(super) fn identity(site: &Site, name: &str) -> Result<Identity> {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    site.put(&format!("{name}.pem"), &identity.cert.pem())?;
    site.put(
        &format!("{name}.key"),
        &identity.signing_key.serialize_pem(),
    )?;
    Ok(identity)
}

pub(super) fn acceptor(own: &Identity, client: &Identity) -> Result<TlsAcceptor> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(client.cert.der().clone())?;
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients.build()?)
        .with_single_cert(vec![own.cert.der().clone()], key.into())?;
    Ok(Arc::new(config).into())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn both_sides_have_mutual_tls_and_replaced_files_take_effect() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let (front, worker) = (identity(&site, "front")?, identity(&site, "worker")?);
    let (back, api) = (identity(&site, "back")?, identity(&site, "api")?);
    let stranger = identity(&site, "stranger")?;
    site.upstream = Upstream::start(0, Some(acceptor(&api, &back)?)).await?;
    let grant = site.grant("a").await?;
    let settings = format!("{BY_PATH}upstream_cert = 'back.pem'\nupstream_key = 'back.key'\n");
    let distrusting = site
        .gateway(&format!("{settings}upstream_ca = 'stranger.pem'"))
        .await?;
    distrusting
        .write(&grant, "1")
        .answer()
        .await?
        .refuses(NOT_FORWARDED);

    site.put("headers", "X-Key: first\n")?;
    let command = site.configured(&format!(
        "{settings}upstream_ca = 'api.pem'\nheader_file = 'headers'
        tls_cert = 'front.pem'\ntls_key = 'front.key'\ntls_client_ca = 'worker.pem'"
    ))?;
    let gateway = site.start(command).await?;
    let write = async |server: &Identity, own: Option<&Identity>| {
        let mut http = http().tls_certs_only([reqwest::Certificate::from_der(server.cert.der())?]);
        if let Some(own) = own {
            let pem = own.cert.pem() + &own.signing_key.serialize_pem();
            http = http.identity(reqwest::Identity::from_pem(pem.as_bytes())?);
        }
        let request = http.build()?.post(format!("https://{}/a", gateway.address));
        request
            .header("epoch-certificate", &grant.certificate)
            .answer()
            .await
    };
    eventually!(write(&front, Some(&worker)).await?.status == 200);
    assert!(write(&front, None).await.is_err());
    assert!(write(&front, Some(&stranger)).await.is_err());
    assert!(gateway.write(&grant, "plaintext").answer().await.is_err());
    assert_eq!(site.upstream.count("a"), 1);

    let renewed = identity(&site, "front")?;
    site.put("headers", "X-Key: second\r\n")?;
    eventually!(
        write(&renewed, Some(&worker)).await?.status == 200
            && site.upstream.last()?.headers("x-key") == ["second"]
    );
    site.unharmed()
}
