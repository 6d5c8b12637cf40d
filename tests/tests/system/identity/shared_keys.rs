//! Two signers with one issuer name.

use anyhow::Result;
use serde_json::{Value, json};

use super::{IdentityRig, JwtSigner, changed, says};

const REFUSAL: &str = "trusts other keys";

fn rule(name: &str, keys: &[&JwtSigner]) -> Value {
    let set = json!({"keys": keys.iter().map(|key| key.jwk()).collect::<Vec<_>>()});
    json!({"name": name, "keys": set.to_string()})
}

async fn logs_in(rig: &IdentityRig, key: &JwtSigner) -> Result<bool> {
    let token = key.sign(json!({}), &rig.claims(json!({})))?;
    Ok(rig.whoami(&token).await?.status == 200)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_rule_cannot_give_other_rules_a_strangers_keys_but_keys_rotate() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let production = &JwtSigner::new("ES256", "same")?;
    let staging = &JwtSigner::new("ES256", "same")?;
    says(&rig.put(rule("staging", &[staging])).await?, 400, REFUSAL)?;
    // If an issuer has only one rule, an update of that rule may replace all the issuer's keys.
    rig.put(rule("pods", &[production])).await?.ok()?;
    let elsewhere = changed(rule("moved", &[staging]), json!({"issuer": "other"}));
    rig.put(elsewhere).await?.ok()?;
    rig.put(rule("second", &[production])).await?.ok()?;
    rig.issuer.publish(&[staging]);
    for put in [
        rule("staging", &[staging]),
        rule("staging", &[production, staging]),
        rule("moved", &[production, staging]),
        rule("second", &[staging]),
        json!({"name": "staging", "discovery": true}),
        json!({"name": "second", "discovery": true}),
    ] {
        says(&rig.put(put).await?, 400, REFUSAL)?;
        assert!(logs_in(&rig, production).await?);
        assert!(!logs_in(&rig, staging).await?);
    }

    let next = &JwtSigner::new("ES256", "next")?;
    rig.put(rule("pods", &[production, next])).await?.ok()?;
    rig.put(rule("second", &[next])).await?.ok()?;
    assert!(logs_in(&rig, next).await?);
    assert!(!logs_in(&rig, production).await?);

    // If all rules of an issuer trust the same source of keys, that source may replace all keys.
    for key in [next, production] {
        rig.issuer.publish(&[key]);
        rig.put(json!({"discovery": true})).await?.ok()?;
        assert!(logs_in(&rig, key).await?);
    }
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn of_signers_that_race_for_one_issuer_name_only_one_is_stored() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let put = async |name: &str| {
        let key = JwtSigner::new("ES256", name)?;
        let request = changed(rule(name, &[&key]), json!({"issuer": "new"}));
        anyhow::Ok(rig.put(request).await?.status)
    };
    let mut statuses = <[u16; 3]>::from(tokio::try_join!(put("a"), put("b"), put("c"))?);
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 400, 400]);
    rig.cluster.unharmed()
}
