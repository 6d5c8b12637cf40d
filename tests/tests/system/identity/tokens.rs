//! This file tests which tokens are accepted, and the messages with which the others are refused.

use anyhow::Result;
use aws_lc_rs::hmac;
use epoch_tests::cluster::text;
use epoch_tests::token_hash;
use serde_json::json;

use super::signer::{encoded, unsigned};
use super::{IdentityRig, JwtSigner, LocalIssuer, SUBJECT, changed, now_s, says};

/// Returns invalid tokens, each with a part of its expected refusal. Some name the `stranger` as
/// their source of keys.
async fn wrong_tokens(
    rig: &IdentityRig,
    stranger: &LocalIssuer,
) -> Result<Vec<(String, &'static str)>> {
    let claims = rig.claims(json!({}));
    let worker = rig
        .cluster
        .client(1)?
        .with_token(Some(&rig.token(json!({}))?));
    let grant = worker
        .acquire("a", &worker.open("worker", "1m").await?, 1)
        .await?
        .ok()?;
    let forger = JwtSigner::new("RS256", "first")?;
    stranger.publish(&[&forger]);
    let address = format!("{}/keys", stranger.url);
    let own_keys = json!({"jku": address, "x5u": address, "jwk": forger.jwk()});
    let with_alg = |alg| unsigned(&json!({"alg": alg, "kid": "first"}), &claims);
    let secret = hmac::Key::new(hmac::HMAC_SHA256, rig.key.public());
    let mac = encoded(hmac::sign(&secret, with_alg("HS256").as_bytes()));
    let mut all = vec![
        (with_alg("none") + ".", "alg is"),
        (format!("{}.{mac}", with_alg("HS256")), "alg is"),
        (text(&grant, "certificate")?.to_owned(), "epoch certificate"),
        (forger.sign(own_keys, &claims)?, "signature"),
        (
            forger.sign(json!({}), &rig.claims(json!({"aud": "x"})))?,
            "signature",
        ),
        (rig.key.sign(json!({"alg": "ES256"}), &claims)?, "signature"),
        (rig.key.sign(json!({"crit": ["b64"]}), &claims)?, "crit"),
        (
            rig.key.sign(json!({"typ": "logout+jwt"}), &claims)?,
            "typ is",
        ),
        (with_alg("RS256"), "three parts"),
    ];
    for (changes, why) in [
        (json!({"aud": "vault"}), "token's audience"),
        (json!({"aud": null}), "token's audience"),
        (json!({"iss": stranger.url}), "token's issuer"),
        (
            json!({"sub": "system:serviceaccount:agents:x"}),
            "token's subject",
        ),
        (json!({"sub": null}), "token's subject"),
        (json!({"exp": now_s() - 10}), "expired"),
        (json!({"exp": null}), "no exp"),
        (json!({"exp": "9999999999"}), "seconds since"),
        (json!({"nbf": now_s() + 3_000}), "clocks"),
        (json!({"long": "x".repeat(6_000)}), "8,192"),
    ] {
        all.push((rig.token(changes)?, why));
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_node_refuses_wrong_tokens_with_the_reason_and_logs_none() -> Result<()> {
    let mut rig = IdentityRig::start(3, &["--log", "info,epochd=trace"]).await?;
    let stranger = LocalIssuer::start(false).await?;
    let wrong = wrong_tokens(&rig, &stranger).await?;
    let right =
        rig.token(json!({"long": "x".repeat(5_000), "nbf": now_s() + 50, "exp": 4e9 + 0.5}))?;
    for id in rig.cluster.ids() {
        let (client, admin) = (rig.cluster.client(id)?, rig.cluster.admin(id)?);
        for (token, why) in &wrong {
            for (listener, path) in [(client, "/v1/scopes"), (admin, "/metrics")] {
                let refused = listener.with_token(Some(token)).get(path, &[]).await?;
                let awaits_keys = *why == "signature" && refused.status == 429;
                says(&refused, if awaits_keys { 429 } else { 401 }, why)?;
                assert!(!refused.text.contains(SUBJECT) && !refused.text.contains("epochd-test"));
            }
        }
        for (listener, path) in [(client, "/v1/scopes"), (admin, "/metrics"), (admin, "/ui")] {
            listener
                .with_token(Some(&right))
                .get(path, &[])
                .await?
                .ok()?;
        }
        // The page's form takes the same tokens. After a sign-in, it redirects to the page.
        let browser = reqwest::Client::builder().tls_certs_only([]).no_proxy();
        let browser = browser
            .redirect(reqwest::redirect::Policy::none())
            .build()?;
        let url = format!("{}/ui", admin.url());
        let form = browser.post(format!("{url}/sign-in"));
        let signed_in = form.body(format!("token={right}")).send().await?;
        let page = browser.get(url);
        let page = page.header("cookie", &signed_in.headers()["set-cookie"]);
        assert!(page.send().await?.text().await?.contains(">worker<"));
        let log = rig.cluster.raw_log(id)?;
        assert!(log.contains("UNAUTHENTICATED") && !log.contains("eyJhbGci"));
    }
    assert_eq!(stranger.requests("GET"), 0);

    let whoami = ["--token-file", &rig.store(&right)?, "whoami"];
    let shown = rig.cluster.epochctl_ok(&whoami).await?;
    for part in [
        "identity rule pods",
        SUBJECT,
        "acquire,read,metrics on every scope",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    rig.store(&rig.token(json!({"aud": "vault"}))?)?;
    let refused = rig.cluster.epochctl(&whoami).await?;
    assert!(
        refused.code != Some(0) && refused.stderr.contains("vault"),
        "{refused:?}"
    );

    let lookalike = "eyJhIjoxfQ.e30.AA";
    let add = json!({"principal": "old", "label": "a", "hash": token_hash(lookalike)});
    rig.post("/v1/tokens/add", add).await?.ok()?;
    assert_eq!(rig.principal(lookalike).await?, "old");
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_key_file_may_mix_kinds_and_each_key_keeps_its_restrictions() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let (claims, mut fetches) = (rig.claims(json!({})), None);
    for algorithm in ["PS384", "ES256", "ES384", "ES512", "EdDSA"] {
        let key = JwtSigner::new(algorithm, "k")?;
        for (changes, status) in [
            (json!({}), 200),
            (json!({"alg": "RS256"}), 401),
            (json!({"alg": algorithm, "use": "sig", "kid": null}), 200),
            (json!({"use": "enc"}), 401),
            (json!({"key_ops": ["encrypt"]}), 401),
        ] {
            let set = json!({"keys": [
                {"kty": "oct", "kid": "k", "k": "AAAA"}, {"kty": "AKP", "alg": "ML-DSA-44"}, 7,
                rig.key.jwk(), changed(key.jwk(), changes),
            ]});
            rig.put(json!({"keys": format!("\u{feff}{set}\r\n")}))
                .await?
                .ok()?;
            // Start counting fetches only after the first key file is stored. Until then, the node
            // may also have fetched keys by itself.
            fetches.get_or_insert_with(|| rig.issuer.requests("/keys"));
            for header in [json!({}), json!({"kid": null}), json!({"kid": ""})] {
                let found = rig.whoami(&key.sign(header, &claims)?).await?;
                assert_eq!(found.status, status, "{set}: {}", found.text);
            }
        }
    }
    assert_eq!(Some(rig.issuer.requests("/keys")), fetches);
    rig.cluster.unharmed()
}
