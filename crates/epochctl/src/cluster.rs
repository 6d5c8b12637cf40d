//! `status`, `leader transfer` and `version`.

use epoch_client::{Client, Error};
use epoch_core::Reason;
use epoch_proto::v1;

use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, joined, note_if_unknown, or_dash, pairs, table};
use crate::times;

/// Shows the view of the first node that answers. If that node knows no leader, prefers the view of
/// one that does. Fails without a leader.
pub(crate) async fn status(cli: &Globals) -> CliResult {
    let mut status = status_without_retries(&cli.connect(cli.endpoints())?).await?;
    for endpoint in cli.endpoints() {
        if status.leader.is_none()
            && let Ok(other) = cli.connect([endpoint])
            && let Ok(view) = status_without_retries(&other).await
            && view.leader.is_some()
        {
            status = view;
        }
    }
    cli.printer.result(&status, || status_text(&status))?;
    if status.leader.is_some() {
        return Ok(());
    }
    let down = status.nodes.iter().filter(|node| state(node) == "unheard");
    let down = down.map(|node| format!("node {} ({})", node.id, node.peer));
    let down = joined(down, " and ");
    let is_lost = |node: &v1::Node| node.id == status.node && state(node) == "lost";
    let is_lost = status.nodes.iter().any(is_lost);
    let next_step = match down.as_str() {
        _ if is_lost => "ask another node with --endpoints, and replace this one",
        "" => "an election takes about a second: try again",
        down => &format!(
            "if the cluster is just starting, try again; otherwise start {down}, or check the \
             network"
        ),
    };
    let why = status.not_ready.as_deref().unwrap_or("no leader is known");
    let message = format!("node {} has no leader: {why}", status.node);
    Err(CliError::refused(Reason::NoLeader, message).with_next_step(next_step))
}

async fn status_without_retries(client: &Client) -> Result<v1::StatusResponse, Error> {
    tokio::select! {
        biased;
        unreachable = client.unreachable() => Err(unreachable),
        status = client.status() => status,
    }
}

fn status_text(status: &v1::StatusResponse) -> String {
    let not_ready = status.not_ready.as_ref().map(|why| format!("no: {why}"));
    let mut head = vec![
        ("cluster", status.cluster_id.clone()),
        ("incarnation", status.incarnation.clone()),
        ("term", status.term.to_string()),
        ("leader", or_dash(&status.leader)),
        ("answered by", status.node.to_string()),
        ("applied", status.applied.to_string()),
        ("ready", not_ready.unwrap_or("yes".to_owned())),
    ];
    if let Some(clock) = &status.clock {
        head.extend(clock_rows(clock, &status.nodes));
    }
    head.extend(status.rollback.clone().map(|why| ("rolled back", why)));
    let head = aligned(head.into_iter().map(|(name, text)| [name.to_owned(), text]));
    let nodes = table(
        &status.nodes,
        &[
            ("NODE", &|node| node.id.to_string()),
            ("ROLE", &|node| node.role.clone()),
            ("STATE", &|node| state(node).to_owned()),
            ("CLIENT", &|node| node.client.clone()),
            ("PEER", &|node| node.peer.clone()),
            ("ADMIN", &|node| node.admin.clone()),
        ],
    );
    format!("{head}\n\n{nodes}")
}

/// Nodes of the first release send no state, but they send the formats of the peers that they reach.
fn state(node: &v1::Node) -> &str {
    match node.state.as_str() {
        "" if node.formats.is_some() => "up",
        "" => "unheard",
        state => state,
    }
}

fn clock_rows(clock: &v1::Clock, nodes: &[v1::Node]) -> [(&'static str, String); 3] {
    let voters = || nodes.iter().filter(|node| node.role != "learner");
    let reachable = voters().filter(|node| !matches!(state(node), "unheard" | "lost"));
    let (reachable, voters) = (reachable.count(), voters().count());
    let too_few = reachable * 2 <= voters;
    let agreement = match clock.standing.as_str() {
        "agrees" => "agrees with a majority of voters",
        "off" => "off from a majority of voters: this node does not lead; set it right",
        _ if too_few => {
            &format!("cannot be compared: only {reachable} of {voters} voters reachable")
        }
        _ if clock.knows_time => "no majority of voters agrees: set the clocks right",
        _ => "no majority of voters agrees, so no epoch is granted: set the clocks right",
    };
    let ahead = times::seconds(clock.ahead_ms / 1_000);
    let guard = match clock.ahead_ms {
        _ if clock.guards => "active",
        _ if clock.poisoned => &format!(
            "the cluster's time is {ahead} ahead: no epoch is granted; wait, or see `epochctl \
             statement make clock --help`"
        ),
        1.. => &format!("inactive: the cluster's time is {ahead} ahead of real time"),
        0 if too_few => "inactive until a majority is reachable",
        0 => "inactive until the clocks agree",
    };
    let peers = clock.peers_ahead_ms.iter();
    let peers = joined(
        peers.map(|(node, ms)| format!("node {node} {ms:+} ms")),
        ", ",
    );
    [
        ("clock", agreement.to_owned()),
        (
            "others' clocks",
            or_dash(&(!peers.is_empty()).then_some(peers)),
        ),
        ("clock guard", guard.to_owned()),
    ]
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LeaderCommand {
    /// Transfer the leadership. No session is lost.
    Transfer {
        /// The voter that is to lead. Default: the best candidate.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
    },
}

impl LeaderCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let Self::Transfer { node } = self;
        let node = node.unwrap_or_default();
        let request = v1::TransferLeaderRequest { node };
        let answer = cli.client()?.transfer_leader(request).await;
        let advice = "another node may lead now: check with `epochctl status`";
        let answer = answer.map_err(note_if_unknown(advice))?;
        cli.printer.result(&answer, || match answer.transferred {
            true => format!("node {} leads now", answer.leader),
            false => format!("node {} leads already", answer.leader),
        })
    }
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum VersionCommand {
    /// Raise the format by one, once every node can read it (for operators). This cannot be undone:
    /// older versions can never read the cluster's data again.
    Raise,
}

pub(crate) async fn version(cli: &Globals, command: Option<VersionCommand>) -> CliResult {
    let client = cli.client()?;
    let status = client.status().await?;
    if let Some(VersionCommand::Raise) = command {
        let format = status.format.saturating_add(1);
        let request = v1::RaiseFormatRequest { format };
        let answer = client.raise_format(request).await?;
        return cli.printer.result(&answer, || match answer.raised {
            true => format!("raised to format {format}"),
            false => format!("at format {format} already"),
        });
    }
    let reads = |node: &v1::Node| match &node.formats {
        Some(formats) => format!("{} to {}", formats.lowest, formats.highest),
        None => "not heard".to_owned(),
    };
    let head = pairs(&[("format", &status.format)]);
    let nodes = table(
        &status.nodes,
        &[("NODE", &|node| node.id.to_string()), ("READS", &reads)],
    );
    cli.printer.result(&status, || format!("{head}\n\n{nodes}"))
}
