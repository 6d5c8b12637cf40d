//! Hosts that run `epochd` with a ticket. A host keeps its number when its node is replaced.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::{Cluster, number, text};
use epoch_tests::command_line::{ProcessOutput, epochctl, run};
use epoch_tests::eventually;
use epochctl_drill::launcher::LocalCluster;
use serde_json::Value;
use tokio::process::Command;

pub(super) struct Hosts {
    pub(super) local: Cluster,
    /// The key store, in the cluster's folder.
    keys: &'static str,
    /// Further variables for each `epochctl`.
    pub(super) environment: Vec<(&'static str, String)>,
}

impl Hosts {
    /// Empty hosts, none of which runs.
    pub(super) async fn new(count: u16) -> Result<Self> {
        Self::of(
            Cluster::of(LocalCluster::empty(&binary("epochd")?, count)?)?,
            "keys",
        )
        .await
    }

    pub(super) async fn of(local: Cluster, keys: &'static str) -> Result<Self> {
        let hosts = Self {
            local,
            keys,
            environment: Vec::new(),
        };
        hosts.json("cluster ticket --out host.ticket").await?;
        Ok(hosts)
    }

    pub(super) async fn waiting(count: u16) -> Result<Self> {
        let mut hosts = Self::new(count).await?;
        for host in hosts.local.ids() {
            hosts.start_waiting(host).await?;
        }
        Ok(hosts)
    }

    pub(super) async fn start_waiting(&mut self, host: u64) -> Result<()> {
        let local = &mut self.local;
        let ticket = local.path().join("host.ticket");
        local.set_environment(host, "EPOCHD_TICKET_FILE", ticket)?;
        for (name, address) in ["CLIENT", "PEER", "ADMIN"]
            .iter()
            .zip(local.addresses(host)?)
        {
            local.set_environment(host, &format!("EPOCHD_{name}_LISTEN"), address)?;
        }
        let waits = |local: &Cluster| {
            local
                .raw_log(host)
                .unwrap_or_default()
                .matches("\"waiting\"")
                .count()
        };
        let before = waits(local);
        local.start_node(host)?;
        eventually!(waits(local) > before, "{}", local.log_tail(host));
        Ok(())
    }

    pub(super) async fn wipe(&mut self, host: u64) -> Result<()> {
        self.local.kill(host)?;
        fs::remove_dir_all(self.local.folder(host))?;
        self.start_waiting(host).await
    }

    /// Restarts a member, and waits until it is ready, whichever certificate it serves.
    pub(super) async fn restart(&mut self, host: u64) -> Result<()> {
        self.local.terminate(host).await?;
        self.local.start_node(host)?;
        self.until_ready(host).await
    }

    pub(super) async fn until_ready(&self, host: u64) -> Result<()> {
        let [client, ..] = self.local.addresses(host)?;
        let http = reqwest::Client::builder()
            .no_proxy()
            .tls_danger_accept_invalid_certs(true)
            .build()?;
        let url = format!("https://{client}/readyz");
        eventually!(
            http.get(&url).send().await?.status().is_success(),
            "{}",
            self.local.log_tail(host)
        );
        Ok(())
    }

    /// Reads a file, by its path in the cluster's folder.
    pub(super) fn read(&self, path: impl AsRef<Path>) -> Result<String> {
        Ok(fs::read_to_string(self.local.path().join(path))?)
    }

    /// Reads a file in a host's `tls/`.
    pub(super) fn tls_file(&self, host: u64, name: &str) -> Result<String> {
        self.read(self.local.folder(host).join("tls").join(name))
    }

    pub(super) fn keys(&self) -> PathBuf {
        self.local.path().join(self.keys)
    }

    /// The names in the key store, without the temporary files of killed runs.
    pub(super) fn entries(&self) -> Result<BTreeSet<String>> {
        let names = fs::read_dir(self.keys())?
            .flatten()
            .map(|file| file.file_name().display().to_string());
        Ok(names.filter(|name| !name.starts_with('.')).collect())
    }

    pub(super) fn none_is_enrolled(&self) -> bool {
        self.local
            .ids()
            .iter()
            .all(|host| !self.local.folder(*host).join("seed.json").exists())
    }

    fn addresses(&self) -> Result<String> {
        let all = self
            .local
            .ids()
            .into_iter()
            .map(|host| self.local.addresses(host).map(|[client, ..]| client));
        Ok(all.collect::<Result<Vec<_>>>()?.join(" "))
    }

    fn command(&self, line: &str) -> Result<Command> {
        let mut command = epochctl(&self.addresses()?, line.split_whitespace())?;
        command
            .current_dir(self.local.path())
            .env("EPOCHCTL_KEYS", self.keys)
            .env("EPOCHCTL_OUTPUT", "json")
            .envs(self.environment.iter().cloned());
        Ok(command)
    }

    pub(super) async fn ctl(&self, line: &str) -> Result<ProcessOutput> {
        run(&mut self.command(line)?).await
    }

    async fn json(&self, line: &str) -> Result<Value> {
        self.ctl(line).await?.json()
    }

    pub(super) fn form_command(&self, more: &str) -> Result<Command> {
        self.command(&format!(
            "cluster form --worker agent=jobs/ {} {more}",
            self.addresses()?
        ))
    }

    pub(super) async fn form(&self, more: &str) -> Result<ProcessOutput> {
        run(&mut self.form_command(more)?).await
    }

    /// The result of a run that must succeed.
    pub(super) async fn formed(&self, more: &str) -> Result<Value> {
        let output = self.form(&format!("--wait 50s {more}")).await?;
        output.exits(0, &[])?;
        output.json()
    }

    /// Calls the cluster as a client, which trusts `clients.pem` if the test has made that file.
    async fn with_token(&self, token: &str, line: &str) -> Result<Value> {
        let keys = self.keys;
        let ca = ["clients.pem".to_owned(), format!("{keys}/client-ca.pem")]
            .into_iter()
            .find(|file| self.local.path().join(file).exists())
            .map(|file| format!("--ca {file}"));
        self.json(&format!(
            "{line} --token-file {keys}/{token} {}",
            ca.unwrap_or_default()
        ))
        .await
    }

    /// Gives the clients a copy of the store's server CAs. From then on they trust only that copy.
    pub(super) fn give_clients_the_ca(&self) -> Result<()> {
        let copy = self.local.path().join("clients.pem");
        Ok(fs::write(
            copy,
            self.read(self.keys().join("client-ca.pem"))?,
        )?)
    }

    pub(super) async fn operate(&self, line: &str) -> Result<Value> {
        self.with_token("operator.token", line).await
    }

    /// Acquires one scope as the worker, gives it back, and returns its epoch.
    pub(super) async fn grant(&self) -> Result<u64> {
        let as_worker = async |line: &str| self.with_token("worker-agent.token", line).await;
        let opened = as_worker("session open --holder agent --ttl 10m").await?;
        let session = text(&opened, "session_id")?;
        let grant = as_worker(&format!("acquire jobs/formed --session {session}")).await?;
        let epoch = number(&grant, "epoch")?;
        as_worker(&format!(
            "release jobs/formed --session {session} --epoch {epoch}"
        ))
        .await?;
        Ok(epoch)
    }

    /// The members' ids. Each member must vote, and the trust bundle must have exactly one key for
    /// each member.
    pub(super) async fn voters(&self) -> Result<Vec<u64>> {
        let ids = |list: &Value, field| {
            let rows = list.as_array().context("no list")?;
            let mut ids = rows
                .iter()
                .map(|row| number(row, field))
                .collect::<Result<Vec<_>>>()?;
            ids.sort_unstable();
            anyhow::Ok(ids)
        };
        let members = self.operate("member list").await?;
        ensure!(!members.to_string().contains("learner"), "{members}");
        let voters = ids(&members["members"], "id")?;
        assert_eq!(
            ids(&self.operate("key list").await?["keys"], "node")?,
            voters
        );
        Ok(voters)
    }
}
