//! This file tests the identity rules that the manual gives for GitHub and Keycloak. The tokens'
//! claims have the form that those platforms use.

use anyhow::{Context as _, Result};
use serde_json::json;

use super::{IdentityRig, OPERATOR_TOKEN, changed, says};

const PAGE: &str = include_str!("../../../../crates/epochd/docs/operate/identity.md");

/// Runs the manual's `identity put NAME`, with the local issuer in place of the platform.
async fn put_as_printed(rig: &IdentityRig, name: &str) -> Result<()> {
    let page = PAGE.replace("\\\n", "");
    let start = format!("epochctl identity put {name} ");
    let line = page.lines().find(|line| line.starts_with(&start));
    let file = rig.store(OPERATOR_TOKEN)?;
    let mut words = vec!["--token-file", &file];
    for word in line.context(start)?.split_whitespace().skip(1) {
        words.push(match word.starts_with("https://") {
            true => &rig.issuer.url,
            false => word.trim_matches('\''),
        });
    }
    rig.cluster.epochctl_ok(&words).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_github_rule_takes_subjects_with_and_without_ids() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    put_as_printed(&rig, "github").await?;
    for repository in ["acme/reports", "acme@65/reports@74"] {
        let job = |context: &str, owner: &str| {
            rig.token(json!({
                "sub": format!("repo:{repository}:{context}"), "aud": "epochd-prod",
                "repository": "acme/reports", "repository_owner_id": owner,
            }))
        };
        let own = job("ref:refs/heads/main", "65")?;
        assert_eq!(rig.principal(&own).await?, "github:acme/reports");
        for (context, owner, why) in [
            ("ref:refs/heads/main", "66", "claim repository_owner_id"),
            ("ref:refs/heads/topic", "65", "subject"),
            ("pull_request", "65", "subject"),
        ] {
            says(&rig.whoami(&job(context, owner)?).await?, 401, why)?;
        }
    }
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_keycloak_rule_admits_service_accounts_by_role() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    put_as_printed(&rig, "keycloak").await?;
    let account = json!({
        "sub": uuid::Uuid::new_v4(), "aud": ["epochd-prod", "account"], "typ": "Bearer",
        "azp": "reports", "client_id": "reports", "preferred_username": "service-account-reports",
        "realm_access": {"roles": ["offline_access", "default-roles-acme", "epochd-worker"]},
    });
    let token = |changes| rig.token(changed(account.clone(), changes));
    assert_eq!(rig.principal(&token(json!({}))?).await?, "keycloak:reports");
    for (changes, why) in [
        (
            json!({"realm_access": {"roles": ["other"]}}),
            "/realm_access/roles",
        ),
        (json!({"client_id": null}), "client_id"),
        (json!({"sub": ""}), "subject"),
    ] {
        says(&rig.whoami(&token(changes)?).await?, 401, why)?;
    }
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_open_subject_needs_a_claim_that_no_stranger_has() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    for (claim, value, status) in [
        ("repository_id", "74", 200),
        ("/resource_access/epochd/roles", "worker", 200),
        ("ref", "refs/heads/main", 400),
        ("repository_owner_id", "6*", 400),
        ("/realm_access/roles", "offline_access", 400),
        ("/realm_access/roles", "default-roles-acme", 400),
        ("/resource_access/account/roles", "view-profile", 400),
    ] {
        let rule = json!({"subject": "*", "claims": [{"claim": claim, "value": value}]});
        assert_eq!(rig.put(rule).await?.status, status, "{claim}={value}");
    }
    rig.cluster.unharmed()
}
