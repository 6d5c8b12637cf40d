//! Settings. A flag overrides the environment (`EPOCHD_*`), which overrides the file.

mod backups;
mod error;
mod history;
mod tasks;
mod ticket;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use epochd_store::LogOptions;
use serde::Deserialize;

use self::backups::BackupArgs;
pub use self::error::SettingsError;
pub(crate) use self::history::HistoryArgs;
pub(crate) use self::tasks::TaskArgs;
pub use self::ticket::TicketSource;
use epochd_machine::TaskRetention;
use epochd_net::tls::TlsFiles;
use epochd_node::login::fetch::IssuerCredentials;
use epochd_node::monitoring::traces::Collector;
use epochd_node::{BackupSettings, HistorySettings, NodeConfig};

use crate::fatal::Epochd;
pub use epochd_consensus::Storage;
pub use epochd_consensus::timing::Timing;

/// A node's settings as given on the command line or in the file. Each is optional in both.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeArgs {
    /// The node's data folder. Without a ticket, `epochd init`, `join` or `restore` must have made it.
    #[arg(long, env = "EPOCHD_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The ticket that `epochctl cluster ticket` prints. With a ticket, a node whose folder is
    /// empty waits for `epochctl cluster form`. The node then listens on all interfaces, over TLS.
    /// Other users can see a flag, so prefer the variable or the file.
    #[arg(long, env = "EPOCHD_TICKET", hide_env_values = true)]
    ticket: Option<String>,
    /// A file with the ticket.
    #[arg(long, env = "EPOCHD_TICKET_FILE", value_name = "FILE")]
    #[arg(hide_env_values = true)]
    ticket_file: Option<PathBuf>,
    /// Listen here for clients, instead of at the address that the cluster knows (host:port).
    #[arg(long, env = "EPOCHD_CLIENT_LISTEN", value_name = "ADDR")]
    client_listen: Option<String>,
    /// Listen here for the other nodes (host:port).
    #[arg(long, env = "EPOCHD_PEER_LISTEN", value_name = "ADDR")]
    peer_listen: Option<String>,
    /// Listen here for metrics and the page /ui (host:port).
    #[arg(long, env = "EPOCHD_ADMIN_LISTEN", value_name = "ADDR")]
    admin_listen: Option<String>,
    /// Serve clients and metrics in plaintext even on addresses that other hosts can reach.
    #[arg(
        long,
        env = "EPOCHD_ALLOW_PLAINTEXT",
        value_name = "BOOL",
        num_args = 0..=1,
        default_missing_value = "true"
    )]
    allow_plaintext: Option<bool>,
    /// When fetching this token issuer's keys, send DIR/token, and trust DIR/ca.crt if it is there.
    /// A Kubernetes API server needs that. Repeatable.
    #[arg(
        long,
        env = "EPOCHD_ISSUER_CREDENTIALS",
        value_name = "ISSUER=DIR",
        value_delimiter = ','
    )]
    issuer_credentials: Option<Vec<IssuerCredentials>>,
    #[command(flatten)]
    #[serde(default)]
    tls: TlsArgs,
    #[command(flatten)]
    #[serde(default)]
    tuning: Tuning,
    #[command(flatten)]
    #[serde(default)]
    traces: TraceArgs,
    #[command(flatten)]
    #[serde(default)]
    backup: BackupArgs,
    #[command(flatten)]
    #[serde(default)]
    history: HistoryArgs,
    #[command(flatten)]
    #[serde(default)]
    task: TaskArgs,
}

/// Where traces go.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TraceArgs {
    /// Send a trace of each call to this OpenTelemetry collector, by OTLP over plaintext gRPC
    /// (host:port, usually port 4317) [default: no traces].
    #[arg(long, env = "EPOCHD_OTLP_ENDPOINT", value_name = "ADDR")]
    otlp_endpoint: Option<String>,
}

/// TLS of the listeners for clients and metrics. (Between nodes it needs no settings.)
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsArgs {
    /// The certificate for clients and metrics, with its chain (PEM) [default: tls/server.pem in
    /// the data folder, if it is there].
    #[arg(long = "tls-cert", env = "EPOCHD_TLS_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The certificate's key (PEM, unencrypted).
    #[arg(long = "tls-key", env = "EPOCHD_TLS_KEY", value_name = "FILE")]
    #[arg(hide_env_values = true)]
    key: Option<PathBuf>,
    /// The CAs of client certificates (PEM). Without it, no client certificate is requested.
    #[arg(
        long = "tls-client-ca",
        env = "EPOCHD_TLS_CLIENT_CA",
        value_name = "FILE"
    )]
    client_ca: Option<PathBuf>,
}

/// Settings that rarely need a change.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Tuning {
    /// Milliseconds between heartbeats. Slow disks and links need no change [default: 100, or a
    /// third of a shorter election time-out].
    #[arg(long, env = "EPOCHD_HEARTBEAT_MS", value_name = "MS")]
    heartbeat_ms: Option<u64>,
    /// Shortest election time-out in milliseconds; the longest is twice as long [default: 300].
    #[arg(long, env = "EPOCHD_ELECTION_MS", value_name = "MS")]
    election_ms: Option<u64>,
    /// Take a snapshot when the log has grown by this many bytes [default: the size of the state,
    /// but at least 67108864].
    #[arg(long, env = "EPOCHD_SNAPSHOT_LOG_BYTES", value_name = "BYTES")]
    snapshot_log_bytes: Option<u64>,
    /// Start a new log file at this many bytes, 4096 to 1073741824 [default: 67108864].
    #[arg(long, env = "EPOCHD_LOG_SEGMENT_BYTES", value_name = "BYTES")]
    log_segment_bytes: Option<u64>,
}

/// A node's complete and validated settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The node's data folder.
    pub data_dir: PathBuf,
    /// Lets `epochctl cluster form` enrol the node, and certify its server key.
    pub ticket: Option<TicketSource>,
    /// Where to listen for clients, if not at the address that the cluster knows.
    pub client_listen: Option<String>,
    /// Where to listen for peers.
    pub peer_listen: Option<String>,
    /// Where to listen for metrics.
    pub admin_listen: Option<String>,
    /// Heartbeats and elections.
    pub timing: Timing,
    /// Sizes of the log and snapshots.
    pub storage: Storage,
    /// The certificates for clients and metrics; `None` uses those in the data folder.
    pub tls: Option<TlsFiles>,
    /// Whether to serve plaintext on addresses that other hosts can reach.
    pub allow_plaintext: bool,
    /// Where to send traces; `None` turns them off.
    pub collector: Option<Collector>,
    /// The schedule of backups, if there is one.
    pub backups: Option<BackupSettings>,
    /// The history of grants.
    pub history: HistorySettings,
    /// How long a task's highest attempt number is remembered after the task's last session has
    /// ended.
    pub task_retention: TaskRetention,
    /// What this node presents to token issuers.
    pub issuer_credentials: Vec<IssuerCredentials>,
}

impl Settings {
    /// The settings that the node itself needs. The rest are for its listeners and backups.
    pub(crate) fn node_config(&self) -> NodeConfig {
        NodeConfig {
            timing: self.timing,
            storage: self.storage,
            collector: self.collector.clone(),
            history: self.history.clone(),
            task_retention: self.task_retention,
            issuer_credentials: self.issuer_credentials.clone(),
            timed_calls: epochd_api::timed_calls().collect(),
            program: &Epochd,
        }
    }
}

impl NodeArgs {
    /// Fills in what these arguments leave unset from a settings file.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is not TOML, or names an unknown setting.
    pub fn or_from_file(self, path: &Path) -> anyhow::Result<Self> {
        let read = || {
            let bytes = std::fs::read(path)?;
            anyhow::Ok(epoch_core::decode_text(&bytes)?.into_owned())
        };
        let text = read()
            .with_context(|| format!("the settings file {} cannot be read", path.display()))?;
        let file =
            toml::from_str(&text).with_context(|| format!("{} is not valid", path.display()))?;
        Ok(self.or(file))
    }

    fn or(self, file: Self) -> Self {
        let tuning = self.tuning;
        let in_file = file.tuning;
        let (ticket, ticket_file) = match (self.ticket, self.ticket_file) {
            (None, None) => (file.ticket, file.ticket_file),
            given => given,
        };
        Self {
            data_dir: self.data_dir.or(file.data_dir),
            ticket,
            ticket_file,
            client_listen: self.client_listen.or(file.client_listen),
            peer_listen: self.peer_listen.or(file.peer_listen),
            admin_listen: self.admin_listen.or(file.admin_listen),
            allow_plaintext: self.allow_plaintext.or(file.allow_plaintext),
            issuer_credentials: self.issuer_credentials.or(file.issuer_credentials),
            tls: TlsArgs {
                cert: self.tls.cert.or(file.tls.cert),
                key: self.tls.key.or(file.tls.key),
                client_ca: self.tls.client_ca.or(file.tls.client_ca),
            },
            tuning: Tuning {
                heartbeat_ms: tuning.heartbeat_ms.or(in_file.heartbeat_ms),
                election_ms: tuning.election_ms.or(in_file.election_ms),
                snapshot_log_bytes: tuning.snapshot_log_bytes.or(in_file.snapshot_log_bytes),
                log_segment_bytes: tuning.log_segment_bytes.or(in_file.log_segment_bytes),
            },
            traces: TraceArgs {
                otlp_endpoint: self.traces.otlp_endpoint.or(file.traces.otlp_endpoint),
            },
            backup: self.backup.or(file.backup),
            history: self.history.or(file.history),
            task: self.task.or(file.task),
        }
    }

    /// Arguments that set only the data folder, the tuning and the traces.
    pub(crate) fn new(data_dir: PathBuf, tuning: Tuning, traces: TraceArgs) -> Self {
        Self {
            data_dir: Some(data_dir),
            tuning,
            traces,
            ..Self::default()
        }
    }

    /// Fills in the defaults and checks how the settings fit together.
    ///
    /// # Errors
    /// Fails if there is no data folder, a certificate lacks its key, a size is out of bounds, or
    /// the times do not fit together.
    pub fn settings(self) -> Result<Settings, SettingsError> {
        let Some(data_dir) = self.data_dir else {
            return Err(SettingsError::NoDataDir);
        };
        Ok(Settings {
            data_dir,
            ticket: TicketSource::of(self.ticket, self.ticket_file)?,
            client_listen: self.client_listen,
            peer_listen: self.peer_listen,
            admin_listen: self.admin_listen,
            timing: self.tuning.timing()?,
            storage: self.tuning.storage()?,
            tls: self.tls.files()?,
            allow_plaintext: self.allow_plaintext.unwrap_or(false),
            collector: self.traces.collector()?,
            backups: self.backup.settings()?,
            history: self.history.settings()?,
            task_retention: self.task.retention()?,
            issuer_credentials: self.issuer_credentials.unwrap_or_default(),
        })
    }
}

impl TlsArgs {
    fn files(self) -> Result<Option<TlsFiles>, SettingsError> {
        match (self.cert, self.key, self.client_ca) {
            (Some(cert), Some(key), ca) => Ok(Some(TlsFiles { cert, key, ca })),
            (None, None, None) => Ok(None),
            (None, None, Some(_)) => Err(SettingsError::ClientCaAlone),
            (Some(_), None, _) | (None, Some(_), _) => Err(SettingsError::CertOrKeyAlone),
        }
    }
}

impl TraceArgs {
    fn collector(&self) -> Result<Option<Collector>, SettingsError> {
        let given = self.otlp_endpoint.as_deref();
        let given = given.filter(|text| !text.trim().is_empty());
        let parsed = given.map(Collector::parse).transpose();
        parsed.map_err(SettingsError::Collector)
    }
}

impl Tuning {
    pub(crate) fn storage(&self) -> Result<Storage, SettingsError> {
        let log_segment_bytes = self
            .log_segment_bytes
            .unwrap_or_else(|| LogOptions::default().segment_bytes_max);
        let bounds = LogOptions::SEGMENT_BYTES;
        if !bounds.contains(&log_segment_bytes) {
            return Err(SettingsError::SegmentBytes {
                given: log_segment_bytes,
                min: *bounds.start(),
                max: *bounds.end(),
            });
        }
        Ok(Storage {
            snapshot_log_bytes: self.snapshot_log_bytes,
            log_segment_bytes,
        })
    }

    pub(crate) fn timing(&self) -> Result<Timing, SettingsError> {
        let election_ms = self.election_ms.unwrap_or(Timing::ELECTION_MS);
        let fitting_ms = (election_ms / 3).clamp(60, Timing::HEARTBEAT_MS);
        let heartbeat_ms = self.heartbeat_ms.unwrap_or(fitting_ms);
        Timing::new(heartbeat_ms, election_ms).map_err(SettingsError::Timing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> NodeArgs {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn the_command_line_overrides_the_file() {
        let file =
            "data_dir = '/f'\ntuning = { heartbeat_ms = 50, election_ms = 400 }\ntls.cert = '/c'";
        let flags = "data_dir = '/flag'\ntuning.election_ms = 500\ntls.key = '/k'";
        let settings = parse(flags).or(parse(file)).settings().unwrap();
        assert_eq!(settings.data_dir, PathBuf::from("/flag"));
        assert_eq!(settings.tls.unwrap().key, PathBuf::from("/k"));
        let timing = Timing {
            heartbeat_ms: 50,
            election_min_ms: 500,
            election_max_ms: 1_000,
        };
        assert_eq!(settings.timing, timing);
    }

    #[test]
    fn a_folder_is_enough_for_a_day_of_hourly_backups() {
        let file = "data_dir = '/d'\nbackup.dir = '/b'";
        let of = |flags| {
            let backups = parse(flags).or(parse(file)).settings().unwrap().backups;
            backups.map(|backups| (backups.interval.as_secs(), backups.keep))
        };
        assert_eq!(of(""), Some((3_600, 24)));
        assert_eq!(
            of("backup = { interval = '1h 30m', keep = 3 }"),
            Some((5_400, 3))
        );
    }

    #[test]
    fn invalid_incomplete_and_unknown_settings_are_refused() {
        let settings = |text| parse(&format!("data_dir = '/d'\n{text}")).settings();
        assert_eq!(settings("").unwrap().tls, None);
        for text in [
            "tuning.heartbeat_ms = 0",
            "tuning.heartbeat_ms = 500",
            "tuning.election_ms = 100",
            "tuning.log_segment_bytes = 0",
            "tuning.log_segment_bytes = 1073741825",
            "tls.cert = '/c'",
            "tls.key = '/k'",
            "ticket = 'epochd-ticket-cut'",
            "tls.client_ca = '/a'",
            "traces.otlp_endpoint = 'collector'",
            "backup.interval = '1h'",
            "backup.keep = 3",
            "backup.dir = ''",
            "backup = { dir = '/b', keep = 0 }",
            "backup = { dir = '/b', interval = '0s' }",
            "backup = { dir = '/b', interval = '1.5s' }",
            "backup = { dir = '/b', interval = '367d' }",
            "backup = { dir = '/b', interval = '60' }",
        ] {
            assert!(settings(text).is_err(), "{text}");
        }
        let error = toml::from_str::<NodeArgs>("data_dirr = '/d'").unwrap_err();
        assert!(error.to_string().contains("data_dirr"), "{error}");
    }
}
