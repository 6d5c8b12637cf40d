//! Starts a cluster that clients can reach only through real proxies. The proxies use the manual's
//! configurations.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::eventually;
use epoch_tests::json_client::JsonClient;
use epoch_tests::ports::Ports;
use rustix::process::{Pid, Signal, geteuid, kill_process};

const PAGE: &str = include_str!("../../../../crates/epochd/docs/operate/proxies.md");
/// The mode and the time-outs of Debian's `haproxy.cfg`.
const HAPROXY_DEFAULTS: &str = "defaults
    mode http
    timeout connect 5000
    timeout client 50000
    timeout server 50000
";

/// One route to the cluster, through one proxy.
#[derive(Debug, Clone)]
pub(super) struct Front {
    pub(super) name: &'static str,
    pub(super) grpc: String,
    pub(super) json: String,
    pub(super) page: String,
}

/// A proxy's process, which is stopped when this value is dropped.
struct ProxyProcess(Child);

impl ProxyProcess {
    fn start(program: &str, arguments: &[&str], config: &Path) -> Result<Self> {
        let mut command = Command::new(program);
        let log = File::create(config.with_extension("log"))?;
        command.args(arguments).arg(config).stdin(Stdio::null());
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        let advice = || format!("starting {program}: run this with scripts/test");
        Ok(Self(child.with_context(advice)?))
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        // SIGKILL would leave nginx's worker running.
        if self.signal(Signal::TERM).is_ok() {
            drop(self.0.wait());
        }
    }
}

pub(super) struct ProxiedCluster {
    nginx: ProxyProcess,
    _haproxy: ProxyProcess,
    nginx_log: PathBuf,
    pub(super) cluster: Cluster,
    /// A client that bypasses the proxies, for the test's own calls.
    pub(super) direct: JsonClient,
    /// The routes to the cluster. The route through nginx comes first.
    pub(super) fronts: [Front; 3],
    _ports: Ports,
}

impl ProxiedCluster {
    pub(super) async fn start() -> Result<Self> {
        let (mut cluster, ports) = (Cluster::init()?, Ports::claim()?);
        let at = |offset: u16| format!("127.0.0.1:{}", ports.client() + offset);
        let mut page = PAGE.replace("node1:7620", &cluster.addresses(1)?[2]);
        // Nothing listens at the advertised addresses, so no client can follow a leader hint.
        for id in 1..=3_u16 {
            cluster.set_environment(id.into(), "EPOCHD_CLIENT_LISTEN", at(id))?;
            cluster.start_node(id.into())?;
            page = page.replace(&format!("node{id}:7600"), &at(id));
        }
        for (port, offset) in [(8600, 4), (8601, 5), (8602, 6), (8620, 7)] {
            page = page
                .replace(&format!("listen {port}"), &format!("listen {}", at(offset)))
                .replace(
                    &format!("bind :{port}"),
                    &format!("bind {}", at(offset + 4)),
                );
        }
        let front = |name, [grpc, json, page]: [u16; 3]| Front {
            name,
            grpc: at(grpc),
            json: at(json),
            page: at(page),
        };
        let fronts = [
            front("nginx", [4, 5, 7]),
            front("haproxy-http", [8, 9, 11]),
            front("haproxy-tcp", [10, 10, 11]),
        ];
        for id in 1..=3 {
            ready(&at(id)).await?;
        }

        let [nginx, haproxy] = ["nginx.conf", "haproxy.cfg"].map(|it| cluster.path().join(it));
        fs::write(
            &nginx,
            // Remove `max_fails=0`, because long calls must work even without that setting.
            nginx_config(
                cluster.path(),
                &blocks(&page, "nginx").replace(" max_fails=0", ""),
            ),
        )?;
        fs::write(
            &haproxy,
            HAPROXY_DEFAULTS.to_owned() + &blocks(&page, "haproxy"),
        )?;
        let started = Self {
            nginx: ProxyProcess::start("nginx", &["-c"], &nginx)?,
            _haproxy: ProxyProcess::start("haproxy", &["-db", "-f"], &haproxy)?,
            nginx_log: nginx.with_extension("log"),
            cluster,
            direct: JsonClient::new(&at(1))?,
            fronts,
            _ports: ports,
        };
        for front in &started.fronts {
            ready(&front.json).await?;
        }
        Ok(started)
    }

    /// Reloads nginx. Returns once the old worker has begun to close its connections.
    pub(super) async fn reload_nginx(&self) -> Result<()> {
        self.nginx.signal(Signal::HUP)?;
        eventually!(fs::read_to_string(&self.nginx_log)?.contains("gracefully shutting down"));
        Ok(())
    }

    /// Checks that nginx has logged no error. nginx logs an error whenever it cuts a call short,
    /// and whenever it counts a failure against a node.
    pub(super) fn check_nginx_log(&self) -> Result<()> {
        let log = fs::read_to_string(&self.nginx_log)?;
        let errors: Vec<_> = log.lines().filter(|it| it.contains("[error]")).collect();
        ensure!(errors.is_empty(), "{:#?}", &errors[..errors.len().min(5)]);
        Ok(())
    }
}

async fn ready(address: &str) -> Result<()> {
    let client = JsonClient::new(address)?.without_retries();
    eventually!(client.get("/readyz", &[]).await?.status == 200);
    Ok(())
}

fn blocks(page: &str, kind: &str) -> String {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter_map(|it| it.strip_prefix(kind)).collect()
}

/// Returns a complete nginx configuration around `servers`. It adds only what keeps nginx in the
/// foreground, and its files in `folder`.
fn nginx_config(folder: &Path, servers: &str) -> String {
    let folder = folder.display();
    let user = if geteuid().is_root() {
        "user root;"
    } else {
        ""
    };
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path \"{folder}/{kind}\";"))
        .concat();
    format!(
        "daemon off; {user} pid \"{folder}/nginx.pid\"; error_log stderr notice; events {{}}
        http {{ access_log off; {paths} {servers} }}"
    )
}
