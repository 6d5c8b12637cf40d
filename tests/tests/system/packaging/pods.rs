//! This file tests the Kubernetes manifests, by running their pods' commands and probes as local
//! processes.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::command_line::{Subprocess, run};
use epoch_tests::ports::Ports;
use epoch_tests::{eventually, wait};
use serde_json::Value;
use tokio::process::Command;

use super::{DATA_DIR, PACKAGING, init, shell};

/// The manifests' objects, by kind.
async fn manifests() -> Result<Value> {
    const TO_JSON: &str = "import json, sys, yaml
print(json.dumps({each['kind']: each for each in yaml.safe_load_all(open(sys.argv[1]))}))";
    let mut python = Command::new(installed("python/venv/bin/python")?);
    python.args(["-c", TO_JSON, &format!("{PACKAGING}/kubernetes.yaml")]);
    run(&mut python).await?.json()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A pod whose volumes are subfolders, and whose ports are on loopback.
struct LocalPod<'a> {
    spec: &'a Value,
    folder: &'a Path,
    ports: &'a Ports,
    ordinal: u16,
}

impl LocalPod<'_> {
    fn localized(&self, text: &str) -> String {
        let address = |first: u16| format!("127.0.0.1:{}", first + self.ordinal);
        text.replace("0.0.0.0:7600", &address(self.ports.client()))
            .replace("0.0.0.0:7610", &address(self.ports.peer()))
            .replace("0.0.0.0:7620", &address(self.ports.admin()))
            .replace(DATA_DIR, &format!("volume{}", self.ordinal))
            .replace("/etc/epochd/tls", "secret")
    }

    /// Starts the first container of a list.
    fn start(&self, list: &str) -> Result<Subprocess> {
        let container = &self.spec[list][0];
        let words = items(&container["command"]).chain(items(&container["args"]));
        let mut words = words.filter_map(|word| Some(self.localized(word.as_str()?)));
        let mut command = match words.next().context("no command")?.as_str() {
            "epochd" => Command::new(fs::canonicalize(binary("epochd")?)?),
            other => Command::new(other),
        };
        command.args(words).current_dir(self.folder);
        Subprocess::spawn(command.stdout(Stdio::piped()))
    }

    /// Runs the init container, and seeds the volume once the container is waiting.
    async fn seed(&self) -> Result<()> {
        let (volume, node) = (self.localized(DATA_DIR), self.ordinal + 1);
        fs::create_dir(self.folder.join(&volume))?;
        let mut waiting = self.start("initContainers")?;
        let mut log = waiting.lines()?;
        let mut next_line = async || wait::bounded("it logs", log.next_line()).await;
        let first = next_line().await??.unwrap_or_default();
        ensure!(first.contains("has no node"), "{first}");
        let seed = format!("tar -C cluster/node{node} -c . | epochd-seed {volume}");
        shell(self.folder, &seed).await?.exits(0, &[])?;
        waiting.output().await?.exits(0, &[])
    }

    /// Whether a probe passes. As in the kubelet, certificates are not verified.
    async fn passes(&self, probe: &str) -> Result<bool> {
        let container = &self.spec["containers"][0];
        let get = &container[probe]["httpGet"];
        let port = items(&container["ports"]).find(|port| port["name"] == get["port"]);
        let port = &port.context("no such port")?["containerPort"];
        let [scheme, path] = ["scheme", "path"].map(|key| get[key].as_str().unwrap_or_default());
        let url = self.localized(&format!("{scheme}://0.0.0.0:{port}{path}"));
        ensure!(url.contains("127.0.0.1"), "no node listens at {url}");
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--insecure", "--noproxy", "*", &url]);
        Ok(run(&mut curl).await?.code == Some(0))
    }
}

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn pods_wait_for_their_seed_and_are_alive_before_a_quorum_makes_them_ready() -> Result<()> {
    let manifests = manifests().await?;
    let set = &manifests["StatefulSet"]["spec"];
    let (folder, ports) = (tempfile::tempdir()?, Ports::claim()?);
    init(folder.path(), &ports, &["--dev-certs"]).await?;
    // Move the server certificate into the Secret, so that no node's folder has one.
    let secret = "mkdir secret && cd cluster && cp node1/tls/server.pem ../secret/tls.crt &&
        cp node1/tls/server-key.pem ../secret/tls.key && rm node*/tls/server* node*/tls/client*";
    shell(folder.path(), secret).await?.exits(0, &[])?;
    let pods = [0, 1, 2].map(|ordinal| LocalPod {
        spec: &set["template"]["spec"],
        folder: folder.path(),
        ports: &ports,
        ordinal,
    });
    futures::future::try_join_all(pods.iter().map(LocalPod::seed)).await?;

    let _first = pods[0].start("containers")?;
    eventually!(pods[0].passes("startupProbe").await?);
    ensure!(pods[0].passes("livenessProbe").await?);
    ensure!(!pods[0].passes("readinessProbe").await?);
    // The first pod is not ready by itself, so the other pods must start, and be found, while it is
    // not ready.
    assert_eq!(set["podManagementPolicy"], "Parallel");
    let service = &manifests["Service"];
    assert_eq!(service["metadata"]["name"], set["serviceName"]);
    assert_eq!(service["spec"]["clusterIP"], "None");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);

    let _others = [pods[1].start("containers")?, pods[2].start("containers")?];
    for pod in &pods {
        eventually!(pod.passes("readinessProbe").await?);
    }
    // After a pod's restart, its init container finishes without an operator's help.
    let restarted = pods[0].start("initContainers")?;
    restarted.output().await?.exits(0, &[])
}

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn the_service_and_the_budget_cover_the_pods_and_keep_a_quorum() -> Result<()> {
    let manifests = manifests().await?;
    let set = &manifests["StatefulSet"]["spec"];
    let budget = &manifests["PodDisruptionBudget"]["spec"];
    let labels = &set["template"]["metadata"]["labels"];
    ensure!(labels.is_object());
    assert_eq!(&manifests["Service"]["spec"]["selector"], labels);
    assert_eq!(&budget["selector"]["matchLabels"], labels);
    let replicas = set["replicas"].as_u64().context("no replicas")?;
    assert_eq!(budget["maxUnavailable"], (replicas - 1) / 2);
    Ok(())
}
