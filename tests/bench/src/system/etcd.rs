//! etcd as a system under test. This file has its processes; `connection` has its calls.

pub(crate) mod connection;
mod messages;
mod retrying;

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use epochctl_drill::launcher::launched;
use epochctl_drill::launcher::ports::Ports;
use epochctl_drill::launcher::proxy::{Pass, Proxies};
use tempfile::TempDir;

use self::connection::EtcdConnection;
use super::{NODES, System};
use crate::settings::Settings;

pub(crate) struct Etcd {
    launcher: Vec<OsString>,
    proxies: Proxies,
    processes: [Option<Child>; NODES as usize],
    ports: Ports,
    folder: TempDir,
}

/// A util-linux command that makes a node die with the bench, even if the bench gets SIGKILL.
const SETPRIV: [&str; 3] = ["setpriv", "--pdeathsig", "KILL"];

/// Builds a command for the etcd on the `PATH`, under the wrapper command `launcher`. It does not
/// inherit this process's `ETCD_*` variables, because they may name a real cluster.
pub(crate) fn command(launcher: &[OsString]) -> Command {
    let mut command = launched(launcher, Path::new("etcd"));
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCD_") || name == "NOTIFY_SOCKET" {
            command.env_remove(name);
        }
    }
    command
}

impl Etcd {
    fn peer_address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.ports.peer() + node)
    }

    /// The URL at which the other nodes reach `node`: its proxy, if it has one.
    fn peer_url(&self, node: u16) -> String {
        let own = self.peer_address(node);
        let advertised = self.proxies.address(node.into()).unwrap_or(&own);
        format!("http://{advertised}")
    }

    fn log_path(&self, node: u16) -> PathBuf {
        self.folder.path().join(format!("node{node}.log"))
    }

    fn process(&mut self, node: u16) -> &mut Option<Child> {
        &mut self.processes[usize::from(node)]
    }
}

impl System for Etcd {
    type Connection = EtcdConnection;
    type Client = retrying::RoundRobin;

    fn create(settings: &Settings) -> Result<Self> {
        let mut launcher = SETPRIV.map(OsString::from).to_vec();
        launcher.extend(settings.launcher());
        let mut etcd = Self {
            launcher,
            proxies: Proxies::default(),
            processes: Default::default(),
            ports: Ports::claim()?,
            folder: TempDir::with_prefix_in("epochd-etcd-", &settings.data_dir)?,
        };
        if let Some(round_trip) = settings.round_trip {
            for node in 0..NODES {
                etcd.proxies.add(node.into(), &etcd.peer_address(node))?;
            }
            etcd.proxies.pass(Pass::Far(round_trip));
        }
        Ok(etcd)
    }

    fn start(&mut self, node: u16) -> Result<()> {
        let name = format!("node{node}");
        let peer = self.peer_url(node);
        let client = format!("http://{}", self.address(node)?);
        let members = (0..NODES).map(|node| format!("node{node}={}", self.peer_url(node)));
        let mut etcd = command(&self.launcher);
        etcd.args(["--name", &name, "--data-dir"])
            .arg(self.folder.path().join(&name))
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args([
                "--listen-peer-urls",
                &format!("http://{}", self.peer_address(node)),
            ])
            .args(["--initial-advertise-peer-urls", &peer])
            .args([
                "--initial-cluster",
                &members.into_iter().collect::<Vec<_>>().join(","),
            ]);
        let log = self.log_path(node);
        let log = File::options().create(true).append(true).open(log)?;
        etcd.stdin(Stdio::null()).stdout(log.try_clone()?);
        // The node gets its own process group, so that Ctrl-C reaches the bench first.
        etcd.stderr(log).process_group(0);
        *self.process(node) = Some(etcd.spawn().context("cannot start etcd under setpriv")?);
        Ok(())
    }

    fn kill(&mut self, node: u16) -> Result<()> {
        if let Some(mut process) = self.process(node).take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    fn is_running(&mut self, node: u16) -> Result<bool> {
        match self.process(node) {
            Some(process) => Ok(process.try_wait()?.is_none()),
            None => Ok(false),
        }
    }

    fn pid(&self, node: u16) -> Result<u32> {
        let process = self.processes[usize::from(node)].as_ref();
        Ok(process.context("a node is not running")?.id())
    }

    fn address(&self, node: u16) -> Result<String> {
        Ok(format!("127.0.0.1:{}", self.ports.client() + node))
    }

    fn log(&self, node: u16) -> Result<String> {
        Ok(fs::read_to_string(self.log_path(node))?)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for node in 0..NODES {
            let _already_dead = self.kill(node);
        }
    }
}
