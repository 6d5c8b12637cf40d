//! This file tests that the cluster refuses operators' mistakes while the mistakes can still be
//! corrected.

use anyhow::{Context as _, Result, ensure};
use epoch_core::{BundleKey, RootKey, SignedBundle, SigningKey};
use epoch_tests::json_client::{HttpResponse, JsonClient};
use epoch_tests::shell::Shell;
use epoch_tests::{clock, token_hash};
use serde_json::{Value, json};

/// Adds a token that expires after `ttl`, or never. Returns a client that presents it.
async fn add_token(client: &JsonClient, principal: &str, ttl: Option<&str>) -> Result<JsonClient> {
    let label = ttl.unwrap_or("permanent");
    let token = format!("epochd_{principal}_{label}");
    let add =
        json!({"principal": principal, "label": label, "hash": token_hash(&token), "ttl": ttl});
    client.post("/v1/tokens/add", &add).await?.ok()?;
    Ok(client.with_token(Some(&token)))
}

/// Grants one verb on all scopes.
async fn grant(client: &JsonClient, principal: &str, verb: &str) -> Result<HttpResponse> {
    let grant = json!({"principal": principal, "prefix": "", "verbs": [verb]});
    client.post("/v1/permissions/grant", &grant).await
}

async fn revoke(client: &JsonClient, principal: &str) -> Result<HttpResponse> {
    let revoke = json!({"principal": principal, "prefix": ""});
    client.post("/v1/permissions/revoke", &revoke).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn closing_a_cluster_keeps_named_sessions_and_never_locks_the_last_operator_out() -> Result<()>
{
    let mut shell = Shell::with_nodes(1).await?;
    let anonymous = shell.http()?;
    let team = add_token(&anonymous, "team", None).await?;
    let named = team.open("team/1", "1h").await?;
    let unnamed = anonymous.open("team/2", "1h").await?;
    let refused = |response: HttpResponse| response.is_problem(400, "INVALID_ARGUMENT");

    // The first operator needs a permanent token.
    refused(grant(&anonymous, "ops", "operate").await?)?;
    add_token(&anonymous, "ops", Some("1h")).await?;
    refused(grant(&anonymous, "ops", "operate").await?)?;
    let ops = add_token(&anonymous, "ops", None).await?;
    grant(&anonymous, "ops", "operate").await?.ok()?;

    // A session that was opened with a token still belongs to its principal.
    grant(&ops, "team", "acquire").await?.ok()?;
    team.acquire("a", &named, 1).await?.ok()?;
    team.acquire("b", &unnamed, 1)
        .await?
        .is_problem(404, "SESSION_EXPIRED")?;

    // The first operator's permanent token can be removed only once a second operator has a
    // permanent token.
    let remove = json!({"principal": "ops", "label": "permanent"});
    refused(ops.post("/v1/tokens/remove", &remove).await?)?;
    grant(&ops, "second", "operate").await?.ok()?;
    add_token(&ops, "second", Some("1h")).await?;
    refused(ops.post("/v1/tokens/remove", &remove).await?)?;
    refused(revoke(&ops, "ops").await?)?;
    refused(grant(&ops, "ops", "read").await?)?;
    let second = add_token(&ops, "second", None).await?;
    revoke(&ops, "ops").await?.ok()?;
    second.post("/v1/tokens/remove", &remove).await?.ok()?;

    // An operator that is known only by a certificate does not count as a remaining operator until
    // it has presented that certificate, which might not exist.
    grant(&second, "spiffe://ops", "operate").await?.ok()?;
    refused(revoke(&second, "second").await?)?;
    // An operator can lift its own rate limit.
    for limits in [json!({"requests_per_second": 0}), Value::Null] {
        let set = json!({"principal": "second", "limits": limits});
        second.post("/v1/limits", &set).await?.ok()?;
    }
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_bundle_that_no_node_could_follow_is_refused_though_the_root_signed_it() -> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    let root = RootKey::from_json(&std::fs::read(shell.cluster.path().join("root-key.json"))?)?;
    let client = shell.http()?;
    let chain = client.get("/v1/bundle", &[]).await?.ok()?;
    let newest = chain["bundles"]
        .as_array()
        .and_then(|all| all.last()?.as_str());
    let newest = SignedBundle::parse(newest.context("no bundle")?)?;
    let (current, now_s) = (newest.bundle(), clock::unix_ms() / 1_000);
    let put = async |bundle: &SignedBundle| {
        client
            .post("/v1/bundle", &json!({"bundle": bundle.to_text()}))
            .await
    };
    let stray = SigningKey::from_seed(&[7; 32])?;
    let own = current
        .keys()
        .first()
        .context("no key")?
        .key
        .id()
        .to_string();
    // Try a key that its node does not have, and a key of a node that is not a member.
    for (node, culprit) in [(2, &*stray.id().to_string()), (7, "node 7")] {
        let added = BundleKey {
            node,
            key: stray.verifying_key().clone(),
            since_s: now_s,
        };
        let keys = [current.keys(), &[added]].concat();
        let refused = put(&root.sign_next(current, now_s, keys)?).await?;
        refused.is_problem(400, "INVALID_ARGUMENT")?;
        ensure!(
            refused.text.contains(culprit) && !refused.text.contains(&own),
            "{refused:?}"
        );
    }
    let good = root.sign_next(current, now_s, current.keys().to_vec())?;
    for _attempt in 0..2 {
        assert_eq!(
            put(&good).await?.ok()?["sequence"],
            current.terms().sequence + 1
        );
    }
    let old = put(&newest).await?;
    ensure!(old.text.contains("newest"), "{old:?}");
    shell.cluster.unharmed()
}
