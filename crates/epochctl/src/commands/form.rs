//! `cluster ticket` and `cluster form`.

use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use epoch_core::{Principal, Reason, error_chain};
use epochctl_forming::{CaKind, Event, FormError, Goal, KeyStore, Worker};
use epochd_enrolment::messages::ListedNode;
use epochd_enrolment::{BundleTimes, HostName};
use serde_json::json;

use crate::args::{Globals, positive};
use crate::exit::{CliError, CliResult};
use crate::files;
use crate::output::{pairs, remark};

/// The most bytes that are read from a ticket's file. A ticket is far smaller.
const TICKET_FILE_BYTES_MAX: usize = 4 << 10;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ClusterCommand {
    /// Print the ticket that every node is started with. The first run creates the secret that the
    /// ticket derives from.
    Ticket(TicketArgs),
    /// Make the listed nodes the voters of one cluster, with TLS and permissions.
    ///
    /// The command does only what is missing: it forms the cluster, adds a waiting node, or renews
    /// certificates and CAs. It can be interrupted and run again, and never forms a second cluster with
    /// the same keys.
    Form(Box<FormArgs>),
    /// Restart a StatefulSet's outdated pods, one at a time. The Helm chart runs this in a Job.
    ///
    /// A running member stops only once the leader confirms that the cluster tolerates it.
    RestartPods(super::restart_pods::RestartPodsArgs),
}

#[derive(Debug, clap::Args)]
struct KeysArg {
    /// The folder with the cluster's keys. Keep it off the nodes. In a pod, kubernetes:NAME keeps the
    /// keys in Secrets.
    #[arg(long, env = "EPOCHCTL_KEYS", value_name = "DIR")]
    keys: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TicketArgs {
    #[command(flatten)]
    keys: KeysArg,
    /// Write the ticket to this file, readable only by its owner, instead of printing it.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FormArgs {
    #[command(flatten)]
    keys: KeysArg,
    /// All nodes, as clients and the other nodes reach them: HOST, HOST:PORT with the client port,
    /// or one node's three addresses as CLIENT,PEER,ADMIN.
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<ListedNode>,
    /// Remove voters whose disks are gone, and enrol the empty nodes in their places. Retires the keys
    /// of all removed nodes.
    #[arg(long)]
    replace: bool,
    /// Let a principal acquire and read the scopes under a prefix, with a token that is stored with
    /// the keys. The prefix * means all scopes. On an open cluster, this turns permissions on.
    /// Repeatable.
    #[arg(long, value_name = "PRINCIPAL=PREFIX")]
    worker: Vec<Worker>,
    /// A further name for every server certificate, such as a load balancer's. Later runs keep it.
    /// Repeatable.
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    name: Vec<HostName>,
    /// Replace a CA without an outage, and give every node a new key. The peer CA is replaced in one
    /// run. A new server CA only joins client-ca.pem, until a run with --clients-have-ca.
    #[arg(long, value_name = "CA", value_delimiter = ',')]
    new_ca: Vec<CaArg>,
    /// Confirm that all clients have the client-ca.pem with the new server CA. The nodes switch to
    /// that CA, and the old one leaves the file.
    #[arg(long, conflicts_with = "new_ca")]
    clients_have_ca: bool,
    /// Say that a job repeats this command. Server certificates then last 2 years instead of 10, as
    /// Apple's systems require. Implied by --keys kubernetes:NAME.
    #[arg(long)]
    scheduled: bool,
    /// The first operator, whose token is stored as operator.token.
    #[arg(long, value_name = "PRINCIPAL", default_value = "ops")]
    operator: Principal,
    #[command(flatten)]
    times: BundleTimes,
    /// How long to wait in all, for nodes to start and to catch up.
    #[arg(long, value_parser = positive, value_name = "DURATION", default_value = "5m")]
    wait: Duration,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum CaArg {
    /// The CA by which nodes authenticate each other.
    Peer,
    /// The CA by which clients verify the nodes.
    Server,
}

impl From<CaArg> for CaKind {
    fn from(arg: CaArg) -> Self {
        match arg {
            CaArg::Peer => Self::Peer,
            CaArg::Server => Self::Server,
        }
    }
}

impl ClusterCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::Ticket(args) => args.run(cli).await,
            Self::Form(args) => args.run(cli).await,
            Self::RestartPods(args) => args.run(cli).await,
        }
    }
}

impl KeysArg {
    fn open(&self) -> Result<KeyStore, FormError> {
        Ok(KeyStore::at(&self.keys)?)
    }
}

impl TicketArgs {
    async fn run(self, cli: &Globals) -> CliResult {
        let (ticket, mut changed) = self.keys.open()?.make_ticket().await?;
        let ticket = ticket.to_text();
        let Some(out) = self.out.filter(|out| out.as_os_str() != "-") else {
            return cli
                .printer
                .result(&json!({ "ticket": ticket, "changed": changed }), || &ticket);
        };
        let file = out.display().to_string();
        let known = files::read_text(&format!("@{file}"), "ticket", TICKET_FILE_BYTES_MAX);
        if !known.is_ok_and(|known| known == ticket) {
            files::create_secret(&out, "ticket", &format!("{ticket}\n"))?;
            changed = true;
        }
        cli.printer
            .result(&json!({ "file": file, "changed": changed }), || {
                format!("the ticket is in {file}")
            })
    }
}

impl FormArgs {
    async fn run(self, cli: &Globals) -> CliResult {
        self.times
            .check()
            .map_err(|error| CliError::usage(error, "change one of them"))?;
        let store = self.keys.open()?;
        let goal = Goal {
            nodes: self.nodes,
            may_replace: self.replace,
            workers: self.worker,
            names: self.name,
            new_cas: self.new_ca.into_iter().map(CaKind::from).collect(),
            clients_have_ca: self.clients_have_ca,
            is_scheduled: self.scheduled || matches!(store, KeyStore::Kubernetes(_)),
            operator: self.operator,
            times: self.times,
            client: cli.options()?,
            wait: self.wait,
        };
        let (done, changes) = mpsc::channel();
        let report = |event| match event {
            Event::Changed(what) => {
                remark(&what);
                // The send cannot fail, because the receiver outlives this closure.
                drop(done.send(what));
            }
            Event::Waiting(why) => remark(format!("waiting: {why}")),
            Event::Warning(text) => remark(text),
        };
        let formed = epochctl_forming::form(&store, &goal, &report).await?;
        let changes: Vec<_> = changes.try_iter().collect();
        let json = json!({
            "changed": !changes.is_empty(),
            "changes": changes,
            "cluster_id": formed.pin.cluster,
            "pin": formed.pin.to_string(),
            "endpoints": formed.endpoints,
            "sole_signer": formed.sole_signer,
            "tls_duties": formed.tls_duties,
        });
        let mut caveats = formed.tls_duties;
        caveats.extend(formed.sole_signer.map(|signer| signer.to_string()));
        let mut state = match caveats.is_empty() {
            true => "ready".to_owned(),
            false => format!("degraded: {}", caveats.join("; ")),
        };
        if changes.is_empty() {
            state += "; nothing was changed";
        }
        let endpoints = formed.endpoints.join(",");
        cli.printer.result(&json, || {
            pairs(&[
                ("cluster", &state),
                ("endpoints", &endpoints),
                ("pin", &formed.pin),
                ("keys", &store),
            ])
        })
    }
}

impl From<FormError> for CliError {
    fn from(error: FormError) -> Self {
        match error {
            FormError::Unfinished(why) => Self::unavailable(format!("--wait is over: {why}"), "run this again to continue"),
            // The refusal's message already says what to do next, so add no advice.
            FormError::Refused(refusal) => Self::usage(refusal, ""),
            FormError::Cluster(error) => match error.reason() {
                Some(Reason::Unauthenticated | Reason::PermissionDenied) => Self::from(error)
                    .with_next_step("give an operator's current token with --token-file, or as operator.token in --keys"),
                _ => error.into(),
            },
            FormError::Store(error) => Self::local(error_chain(&error), "check --keys"),
            FormError::Local(error) => Self::local(error_chain(&*error), "try again"),
        }
    }
}
