//! This file tests what the leader requests from an issuer, and which answers it accepts.

use std::fs;

use anyhow::Result;
use epoch_tests::eventually;
use serde_json::json;

use super::issuer::{DISCOVERY, KEYS};
use super::{IdentityRig, JwtSigner, LocalIssuer, says};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_faulty_issuer_is_named_and_blocks_no_other_call() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let (issuer, elsewhere) = (
        LocalIssuer::start(true).await?,
        LocalIssuer::start(false).await?,
    );
    let redirect = format!("302 Found\r\nlocation: {}", elsewhere.url);
    let rule = json!({"name": "private", "issuer": issuer.url, "ca": issuer.ca});
    for (path, status, body, why) in [
        (DISCOVERY, "200 OK", json!({"issuer": "other"}), "exactly"),
        (
            DISCOVERY,
            "200 OK",
            json!({"issuer": issuer.url, "jwks_uri": elsewhere.url}),
            "https",
        ),
        (DISCOVERY, "403 Forbidden", json!(0), "--issuer-credentials"),
        (KEYS, &redirect, json!(0), "redirect"),
        (KEYS, "200 OK", json!("x".repeat(600_000)), "longer than"),
        (KEYS, "200 OK", json!({}), "not a JSON Web Key Set"),
    ] {
        issuer.publish(&[&rig.key]);
        issuer.answer(path, status, &body);
        says(&rig.put(rule.clone()).await?, 400, why)?;
    }
    assert_eq!(elsewhere.requests("GET"), 0);
    issuer.publish(&[&rig.key]);
    says(
        &rig.put(json!({"issuer": issuer.url})).await?,
        400,
        "certificate",
    )?;
    rig.put(rule.clone()).await?.ok()?;

    issuer.hang();
    let before = issuer.requests(DISCOVERY);
    let meanwhile = async {
        eventually!(issuer.requests(DISCOVERY) > before);
        rig.principal(&rig.token(json!({"iss": issuer.url}))?).await
    };
    let (hung, _) = tokio::try_join!(rig.put(rule), meanwhile)?;
    says(&hung, 400, "did not answer")?;
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_nodes_token_goes_only_to_its_issuer_under_its_own_ca() -> Result<()> {
    let (issuer, folder) = (LocalIssuer::start(true).await?, tempfile::tempdir()?);
    fs::write(folder.path().join("token"), "of-the-node\r\n")?;
    let setting = format!("{}={}", issuer.url, folder.path().display());
    let mut rig = IdentityRig::start(1, &["--issuer-credentials", &setting]).await?;
    issuer.publish(&[&rig.key]);
    says(
        &rig.put(json!({"issuer": issuer.url, "ca": issuer.ca}))
            .await?,
        400,
        "ca.crt",
    )?;
    fs::write(folder.path().join("ca.crt"), &issuer.ca)?;
    rig.put(json!({"issuer": issuer.url})).await?.ok()?;
    let sent = [&issuer, &rig.issuer].map(|it| it.requests("Bearer of-the-node"));
    // A background fetch may follow the operator's fetch at once.
    assert!(matches!(sent, [2..=4, 0]), "{sent:?}");
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_clouds_issuer_is_asked_without_the_token_of_the_nodes_service_account() -> Result<()> {
    let (cloud, api_server) = (
        LocalIssuer::start(true).await?,
        LocalIssuer::start(true).await?,
    );
    let folder = tempfile::tempdir()?;
    fs::write(folder.path().join("token"), "of-the-node")?;
    fs::write(folder.path().join("ca.crt"), &api_server.ca)?;
    let setting = format!("{}={}", cloud.url, folder.path().display());
    let mut rig = IdentityRig::start(1, &["--issuer-credentials", &setting]).await?;
    cloud.publish(&[&rig.key]);
    let rule = json!({"name": "cloud", "issuer": cloud.url, "ca": cloud.ca});
    // In a folder that an operator has filled, ca.crt is the only CA of the issuer.
    let refused = rig.put(rule.clone()).await?;
    says(&refused, 400, "ca.crt")?;
    assert!(says(&refused, 400, "--issuer-ca").is_err());

    fs::write(folder.path().join("namespace"), "epochd")?;
    says(
        &rig.put(json!({"issuer": cloud.url})).await?,
        400,
        "--issuer-ca",
    )?;
    rig.put(rule).await?.ok()?;
    rig.principal(&rig.token(json!({"iss": cloud.url}))?)
        .await?;
    assert_eq!(cloud.requests("of-the-node"), 0);
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_follower_learns_a_new_key_and_forgets_the_withdrawn_one() -> Result<()> {
    let mut rig = IdentityRig::start(3, &[]).await?;
    let [_, follower, _] = rig.cluster.roles().await?;
    let status = async |token: &str| {
        let admin = rig.cluster.admin(follower)?.with_token(Some(token));
        anyhow::Ok(admin.get("/metrics", &[]).await?.status)
    };
    let key = JwtSigner::new("ES256", "second")?;
    let (old, new) = (
        rig.token(json!({}))?,
        key.sign(json!({}), &rig.claims(json!({})))?,
    );
    assert_eq!(status(&old).await?, 200);
    rig.issuer.publish(&[&key]);
    let mut seen = Vec::new();
    eventually!(status(&new).await.inspect(|it| seen.push(*it))? == 200);
    assert!(!seen.contains(&401), "a new key must only delay a call");
    assert_ne!(status(&old).await?, 200);
    eventually!(status(&old).await? == 401);
    rig.cluster.unharmed()
}

/// Returns when a new fetch has ended. A keepalive under an unknown key is the quickest way to
/// cause a fetch.
async fn fetch_again(rig: &IdentityRig, session: &str) -> Result<()> {
    let token = rig
        .key
        .sign(json!({"kid": "unknown"}), &rig.claims(json!({})))?;
    let holder = rig.cluster.client(1)?.with_token(Some(&token));
    let path = format!("/v1/sessions/{session}/keepalive");
    let before = rig.issuer.requests(DISCOVERY);
    eventually!({
        let has_begun = rig.issuer.requests(DISCOVERY) > before;
        holder.post(&path, &json!({})).await?;
        has_begun
    });
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_damaged_a_lagging_or_an_overtaken_answer_changes_no_key() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let key = JwtSigner::new("ES256", "second")?;
    let old = rig.token(json!({}))?;
    let new = key.sign(json!({}), &rig.claims(json!({})))?;
    let worker = rig.cluster.client(1)?.with_token(Some(&old));
    let session = worker.open("worker", "10m").await?;

    rig.issuer.answer(KEYS, "200 OK", &json!({"keys": [{}]}));
    rig.whoami(&new).await?;
    fetch_again(&rig, &session).await?;
    rig.principal(&old).await?;
    says(&rig.whoami(&new).await?, 429, "try again")?;

    for published in [&[&rig.key, &key][..], &[&rig.key]] {
        rig.issuer.publish(published);
        fetch_again(&rig, &session).await?;
        rig.principal(&new).await?;
    }

    let url = &rig.issuer.url;
    let slow = json!({"issuer": url, "jwks_uri": format!("{url}/slow")});
    rig.issuer.answer(DISCOVERY, "200 OK", &slow);
    let withdrawal = async {
        eventually!(rig.issuer.requests("/slow") > 0);
        rig.issuer.publish(&[&key]);
        rig.put(json!({"discovery": true})).await?.ok()?;
        // Make later fetches fail, so that they cannot repair the keys and hide a fault.
        rig.issuer.answer(KEYS, "500 Error", &json!({}));
        rig.issuer
            .answer("/slow", "200 OK", &json!({"keys": [rig.key.jwk()]}));
        Ok(())
    };
    tokio::try_join!(fetch_again(&rig, &session), withdrawal)?;
    assert_ne!(rig.whoami(&old).await?.status, 200);
    rig.cluster.unharmed()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "takes long: run scripts/test long"]
    async fn a_withdrawn_key_stops_working_although_no_new_one_is_presented() -> Result<()> {
        let mut rig = IdentityRig::start(1, &[]).await?;
        let token = rig.token(json!({}))?;
        rig.issuer.publish(&[]);
        // Sleep for half of the refresh interval, so that the other half fits within the time limit
        // of a wait.
        tokio::time::sleep(std::time::Duration::from_secs(30)).await;
        eventually!(rig.whoami(&token).await?.status == 401);
        rig.cluster.unharmed()
    }
}
