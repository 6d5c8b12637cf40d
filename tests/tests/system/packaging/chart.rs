//! This file tests what the Helm chart renders and refuses. `kubernetes.sh` installs it.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::installed;
use epoch_tests::command_line::{ProcessOutput, run};
use serde_json::{Value, json};
use tokio::process::Command;

use super::PACKAGING;

/// Renders the release `a` in the namespace `b`, with `values` as for `--set`.
async fn template(values: &str) -> Result<ProcessOutput> {
    let mut helm = Command::new(installed("helm/bin/helm")?);
    helm.args(["template", "a", &format!("{PACKAGING}/chart"), "-n", "b"]);
    helm.args(["--set", "image.repository=r:5000/epochd,image.tag=1"]);
    run(helm.args(["--set", values]).env("KUBECONFIG", "/dev/null")).await
}

/// The rendered objects, by `KIND/NAME`.
async fn objects(values: &str) -> Result<Value> {
    const TO_JSON: &str = "import json, sys, yaml
objects = filter(None, yaml.safe_load_all(open(sys.argv[1])))
print(json.dumps({each['kind'] + '/' + each['metadata']['name']: each for each in objects}))";
    let rendered = template(values).await?;
    rendered.exits(0, &[])?;
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, rendered.stdout)?;
    let mut python = Command::new(installed("python/venv/bin/python")?);
    python.args(["-c", TO_JSON]).arg(file.path());
    run(&mut python).await?.json()
}

/// The objects that have `text` anywhere.
fn mentioning<'a>(objects: &'a Value, text: &str) -> Vec<&'a str> {
    let all = objects.as_object().into_iter().flatten();
    all.filter(|(_, object)| object.to_string().contains(text))
        .map(|(name, _)| name.as_str())
        .collect()
}

#[tokio::test]
#[ignore = "needs tools (python, helm): run scripts/test all"]
async fn only_a_suspended_job_replaces_and_no_pod_mounts_the_keys() -> Result<()> {
    let objects = objects("").await?;
    let replacing = "CronJob/a-epochd-replace";
    assert_eq!(mentioning(&objects, "--replace"), [replacing]);
    assert_eq!(objects[replacing]["spec"]["suspend"], true);
    for secret in ["a-epochd-root-key", "a-epochd-keys", "a-epochd-operator"] {
        assert_eq!(mentioning(&objects, secret), ["Role/a-epochd-form"]);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (python, helm): run scripts/test all"]
async fn more_nodes_and_workers_get_a_new_job_and_restart_no_pod() -> Result<()> {
    let before = objects("").await?;
    let after = objects("replicas=5,workers[0].name=w,workers[0].prefix=$(HOME): #/").await?;
    let pod = |objects: &Value| objects["StatefulSet/a-epochd"]["spec"]["template"].clone();
    ensure!(pod(&before).is_object());
    assert_eq!(pod(&before), pod(&after));
    let jobs = mentioning(&after, "\"--worker=w=$$(HOME): #/\"");
    assert_eq!(jobs, mentioning(&after, "a-epochd-4.a-epochd.b.svc"));
    let new = jobs.iter().filter(|job| before.get(job).is_none());
    assert_eq!(new.count(), 1, "{jobs:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (python, helm): run scripts/test all"]
async fn prometheus_trusts_the_certificate_from_cert_manager_and_has_the_alerts() -> Result<()> {
    let values = "tls.certManager.issuerRef.name=i,tls.extraNames={192.0.2.1},\
                  prometheus.tokenSecret=t,prometheus.rules=true";
    let objects = objects(values).await?;
    let certificate = &objects["Certificate/a-epochd"]["spec"];
    let scraper = &objects["ServiceMonitor/a-epochd"]["spec"]["endpoints"][0]["tlsConfig"];
    let names = certificate["dnsNames"].as_array().context("no names")?;
    ensure!(names.contains(&scraper["serverName"]));
    ensure!(names.contains(&json!("*.a-epochd.b.svc")));
    assert_eq!(certificate["ipAddresses"], json!(["192.0.2.1"]));
    assert_eq!(scraper["ca"]["secret"]["name"], certificate["secretName"]);
    let unverified = &objects["ServiceMonitor/a-epochd"]["spec"]["endpoints"][1];
    assert_eq!(unverified["path"], "/metrics/waiting");
    assert_eq!(unverified["authorization"], Value::Null);
    let alerting = mentioning(&objects, "No node of {{ $labels.job }}");
    assert_eq!(alerting, ["PrometheusRule/a-epochd"]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (python, helm): run scripts/test all"]
async fn a_wrong_value_is_named() -> Result<()> {
    for (values, cause) in [
        ("replicas=2", "replicas"),
        ("replicaCount=5", "replicaCount"),
        ("data.size=10GB", "size"),
        ("workers[0].name=w", "prefix"),
        ("image.repository=", "set image.repository"),
        ("image.repository=epochd:1", "move that to image.tag"),
        ("fullnameOverride=a.b", "set fullnameOverride"),
        (
            "tls.existingSecret=s,tls.certManager.issuerRef.name=i",
            "not both",
        ),
    ] {
        template(values).await?.exits(1, &[cause])?;
    }
    Ok(())
}
