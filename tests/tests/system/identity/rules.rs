//! This file tests which rules are stored, and which principal they give.

use anyhow::Result;
use serde_json::json;

use super::{IdentityRig, OPERATOR_TOKEN, says};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn no_rule_admits_everyone_or_lets_a_workload_choose_anothers_name() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    for (field, value) in [
        ("audience", " "),
        ("audience", "*"),
        ("subject", ""),
        ("subject", "*"),
        ("subject", "repo:*"),
        ("principal", "{sub}"),
        ("principal", "other:{sub}"),
        ("principal", "pods:{a}-{b}"),
        ("name", "a:b"),
        ("keys", r#"{"keys":[]}"#),
        ("ca", "text"),
    ] {
        says(
            &rig.put(json!({field: value})).await?,
            400,
            &format!("{field}: "),
        )?;
    }
    rig.grant("pods:boss", &["operate"]).await?.ok()?;
    rig.put(json!({"principal": "pods:{team}"})).await?.ok()?;
    assert_eq!(
        rig.principal(&rig.token(json!({"team": "ops"}))?).await?,
        "pods:ops"
    );
    says(
        &rig.whoami(&rig.token(json!({"team": "boss"}))?).await?,
        401,
        "is an operator",
    )?;
    says(
        &rig.grant("pods:ops", &["operate"]).await?,
        400,
        "may not operate",
    )?;
    says(
        &rig.put(json!({"name": "b", "principal": "pods:x"})).await?,
        400,
        "reserves",
    )?;

    // The operator's last stored token cannot be removed, even if the operator can also log in with
    // a JWT. That login depends on an outside issuer.
    rig.put(json!({"principal": "ops"})).await?.ok()?;
    rig.cluster.call_as(&rig.token(json!({}))?);
    let last = json!({"principal": "ops", "label": "test"});
    says(
        &rig.post("/v1/tokens/remove", last).await?,
        400,
        "no operator would be left",
    )?;
    rig.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_most_specific_rule_gives_the_principal() -> Result<()> {
    let mut rig = IdentityRig::start(1, &[]).await?;
    let file = rig.store(OPERATOR_TOKEN)?;
    let ctl = async |line: &str| {
        let words = ["--token-file", &file].into_iter().chain(line.split(' '));
        rig.cluster
            .epochctl_ok(&words.into_iter().collect::<Vec<_>>())
            .await
    };
    for rule in [
        "k8s --subject system:serviceaccount:agents:* --principal k8s:{/kubernetes.io/namespace}",
        "github --subject repo:acme/*:ref:refs/heads/main --claim repository_owner_id=65 \
         --principal github:{repository}",
        "team --subject system:serviceaccount:agents:* --claim groups=red --principal red",
    ] {
        ctl(&format!(
            "identity put {rule} --audience epochd-test --issuer {}",
            rig.issuer.url
        ))
        .await?;
    }
    let other = "system:serviceaccount:agents:other";
    let job = |owner: &str| {
        json!({
            "sub": "repo:acme/reports:ref:refs/heads/main", "aud": "epochd-test",
            "repository": "acme/reports", "repository_owner_id": owner,
        })
    };
    for (claims, principal) in [
        (json!({"groups": ["red"]}), "worker"),
        (json!({"sub": other}), "k8s:agents"),
        (json!({"sub": other, "groups": ["blue", "red"]}), "red"),
        (job("65"), "github:acme/reports"),
    ] {
        assert_eq!(rig.principal(&rig.token(claims)?).await?, principal);
    }
    says(
        &rig.whoami(&rig.token(job("66"))?).await?,
        401,
        "claim repository_owner_id",
    )?;
    ctl("identity remove team").await?;
    let (list, audit) = (ctl("identity list").await?, ctl("audit").await?);
    assert!(
        list.contains("repository_owner_id=65") && !list.contains("groups"),
        "{list}"
    );
    assert!(
        audit.contains("identity-put") && audit.contains("identity-remove"),
        "{audit}"
    );
    rig.cluster.unharmed()
}
