//! What the leader asks of an issuer, and what it accepts.

use std::fs;

use anyhow::Result;
use epoch_tests::eventually;
use serde_json::json;

use super::issuer::{DISCOVERY, KEYS};
use super::{IdentityRig, JwtSigner, LocalIssuer, says};

#[tokio::test(flavor = "multi_thread")]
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
        "certificate",
    )?;
    fs::write(folder.path().join("ca.crt"), &issuer.ca)?;
    rig.put(json!({"issuer": issuer.url})).await?.ok()?;
    let sent = [&issuer, &rig.issuer].map(|it| it.requests("Bearer of-the-node"));
    assert_eq!(sent, [2, 0]);
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits a minute"]
async fn a_withdrawn_key_stops_working_although_no_new_one_is_presented() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let token = rig.token(json!({}))?;
    rig.issuer.publish(&[]);
    // Half of the interval, so that the rest is within the bound of a wait.
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    eventually!(rig.whoami(&token).await?.status == 401);
    rig.cluster.unharmed()
}
