//! This file tests the limits of permissions, tokens, principals' limits, identity rules and
//! issuers, all at once.

use anyhow::{Result, ensure};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_tests::cluster::Cluster;
use epoch_tests::token_hash;
use serde_json::{Value, json};

use super::{Rig, for_each};

/// A key set with the highest allowed number of keys.
fn keys() -> Result<String> {
    let key = |number| {
        let x = URL_SAFE_NO_PAD.encode(Ed25519KeyPair::generate()?.public_key());
        anyhow::Ok(json!({"kty": "OKP", "crv": "Ed25519", "kid": format!("{number}"), "x": x}))
    };
    Ok(json!({"keys": (0..64).map(key).collect::<Result<Vec<_>>>()?}).to_string())
}

/// Describes one kind of item. The parts are: the paths that add and remove an item, how many items
/// can be added besides the operator's own, and a function that builds each item's request.
type Kind<'a> = (&'a str, &'a str, u64, &'a dyn Fn(u64) -> Value);

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn permissions_tokens_limits_rules_and_issuers() -> Result<()> {
        let mut cluster = Cluster::init_as(&["--operator", "ops"])?;
        let token_file = cluster.path().join("operator.token");
        cluster.call_as(std::fs::read_to_string(&token_file)?.trim());
        cluster.start_all().await?;
        let operator = &cluster.leader_client().await?;
        let all =
            json!({"principal": "ops", "prefix": "", "verbs": ["acquire", "read", "operate"]});
        operator.post("/v1/permissions/grant", &all).await?.ok()?;
        let mut rig = Rig::on(cluster, &["--token-file", &token_file.to_string_lossy()]).await?;
        let keys = keys()?;
        let permission = |it| json!({"principal": format!("p{}", it / 64), "prefix": format!("{it}/"), "verbs": ["read"]});
        let token = |it| {
            let label = format!("{it}");
            json!({"principal": format!("p{}", it / 16), "hash": token_hash(&label), "label": label})
        };
        let limits = |it| json!({"principal": format!("p{it}"), "limits": {"sessions": 1}});
        let rule = |it| {
            json!({
                "name": format!("r{it}"), "issuer": format!("https://issuer{}.invalid", it % 32), "audience": "epochd",
                "subject": format!("kind:owner:{it}"), "principal": "p0", "keys": keys,
            })
        };
        let kinds: [Kind<'_>; 4] = [
            (
                "/v1/permissions/grant",
                "/v1/permissions/revoke",
                9_999,
                &permission,
            ),
            ("/v1/tokens/add", "/v1/tokens/remove", 9_999, &token),
            ("/v1/limits", "/v1/limits", 10_000, &limits),
            ("/v1/identity/put", "/v1/identity/remove", 512, &rule),
        ];
        for (add, _, count, request) in kinds {
            for_each(count, 64, async |it| {
                operator.post(add, &request(it)).await?.ok()
            })
            .await?;
            let refused = operator.post(add, &request(count)).await?;
            ensure!(
                refused.reason().is_some_and(|it| it.contains("LIMIT")),
                "{refused:?}"
            );
        }
        rig.passed("all are at their limits").await?;
        for (_, remove, count, request) in kinds {
            let remove = async |it| {
                let mut request = request(it);
                let naming: &[_] = if request["name"].is_null() {
                    &["principal", "prefix", "label"]
                } else {
                    &["name"]
                };
                if let Value::Object(fields) = &mut request {
                    fields.retain(|name, _| naming.contains(&name.as_str()));
                }
                operator.post(remove, &request).await?.ok()
            };
            for_each(count, 256, remove).await?;
        }
        rig.passed("all are removed").await?;
        rig.change_leader_and_restart().await
    }
}
