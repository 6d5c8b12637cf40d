//! `status`, `leader transfer` and `version`.

use std::time::Duration;

use epoch_client::{Client, Error};
use epoch_core::Reason;
use epoch_proto::v1;

use crate::args::LeaderCommand;
use crate::exit::Failure;
use crate::output::{Output, or_dash, pairs, rows};

/// Shows the view of the first node that answers or, if that has no leader, of one that has. `each` has a
/// client for each endpoint. Fails without a leader.
pub(crate) async fn status(
    client: &Client,
    each: impl Iterator<Item = Client>,
    output: Output,
) -> Result<(), Failure> {
    let mut status = ask_once(client).await?;
    for other in each {
        if status.leader.is_some() {
            break;
        }
        if let Ok(view) = ask_once(&other).await
            && view.leader.is_some()
        {
            status = view;
        }
    }
    output.result(&status, || shown(&status))?;
    if status.leader.is_some() {
        return Ok(());
    }
    let why = status.not_ready.as_deref().unwrap_or("no leader is known");
    let down = status.nodes.iter().filter(|node| state(node) == "unheard");
    let down: Vec<_> = down
        .map(|node| format!("node {} ({})", node.id, node.peer))
        .collect();
    let is_lost = |node: &v1::Node| node.id == status.node && state(node) == "lost";
    let next_step = if status.nodes.iter().any(is_lost) {
        "ask another node with --endpoints, and replace this one".to_owned()
    } else if down.is_empty() {
        "an election takes about a second: try again".to_owned()
    } else {
        format!(
            "if the cluster is just starting, try again; otherwise start {}, or check the network",
            down.join(" and ")
        )
    };
    let message = format!("node {} has no leader: {why}", status.node);
    Err(Failure {
        next_step,
        ..Failure::refused(Reason::NoLeader, message)
    })
}

/// Does not wait for nodes to come up.
async fn ask_once(client: &Client) -> Result<v1::StatusResponse, Error> {
    tokio::select! {
        biased;
        unreachable = client.unreachable() => Err(unreachable),
        status = client.status() => status,
    }
}

fn shown(status: &v1::StatusResponse) -> String {
    let head = [
        ("cluster", status.cluster_id.clone()),
        ("incarnation", status.incarnation.clone()),
        ("term", status.term.to_string()),
        ("leader", or_dash(status.leader.as_ref())),
        ("answered by", status.node.to_string()),
        ("applied", status.applied.to_string()),
        ("ready", or_yes(status.not_ready.as_deref())),
    ];
    let clock = status
        .clock
        .iter()
        .flat_map(|its| clock(its, &status.nodes));
    let rollback = status
        .rollback
        .iter()
        .map(|why| ("rolled back", why.clone()));
    let head = pairs(head.into_iter().chain(clock).chain(rollback));
    let row = |node: &v1::Node| {
        let id = node.id.to_string();
        [
            &*id,
            &node.role,
            state(node),
            &node.client,
            &node.peer,
            &node.admin,
        ]
        .map(str::to_owned)
    };
    let nodes = rows(
        ["NODE", "ROLE", "STATE", "CLIENT", "PEER", "ADMIN"],
        status.nodes.iter().map(row),
    );
    format!("{head}\n\n{nodes}")
}

/// Nodes of the first release send no state. They name the formats of the peers that they hear.
fn state(node: &v1::Node) -> &str {
    match node.state.as_str() {
        "" if node.formats.is_some() => "up",
        "" => "unheard",
        state => state,
    }
}

fn or_yes(not_ready: Option<&str>) -> String {
    not_ready.map_or_else(|| "yes".to_owned(), |why| format!("no: {why}"))
}

pub(crate) async fn leader(
    client: &Client,
    output: Output,
    command: &LeaderCommand,
) -> Result<(), Failure> {
    let LeaderCommand::Transfer { node } = command;
    let node = node.unwrap_or_default();
    let answer = client.transfer_leader(v1::TransferLeaderRequest { node });
    let answer = answer.await.map_err(|error| {
        if error.outcome_unknown() {
            output.note("another node may lead now: look with `epochctl status`");
        }
        Failure::from(error)
    })?;
    output.result(&answer, || match answer.transferred {
        true => format!("node {} leads now", answer.leader),
        false => format!("node {} leads already", answer.leader),
    })
}

/// The format of what is stored, and who can read which.
pub(crate) async fn version(client: &Client, output: Output) -> Result<(), Failure> {
    let status = client.status().await?;
    output.result(&status, || {
        let head = pairs([("format", status.format.to_string())]);
        let row = |node: &v1::Node| {
            let reads = node.formats.as_ref().map_or_else(
                || "not heard".to_owned(),
                |formats| format!("{} to {}", formats.lowest, formats.highest),
            );
            [node.id.to_string(), reads]
        };
        let nodes = rows(["NODE", "READS"], status.nodes.iter().map(row));
        format!("{head}\n\n{nodes}")
    })
}

pub(crate) async fn raise_version(client: &Client, output: Output) -> Result<(), Failure> {
    let format = client.status().await?.format.saturating_add(1);
    let request = v1::RaiseFormatRequest { format };
    let answer = client.raise_format(request).await?;
    output.result(&answer, || match answer.raised {
        true => format!("raised to format {format}"),
        false => format!("at format {format} already"),
    })
}

/// What an operator has to know of the clocks.
fn clock(clock: &v1::Clock, nodes: &[v1::Node]) -> [(&'static str, String); 3] {
    let ahead = clock.peers_ahead_ms.iter();
    let ahead: Vec<_> = ahead
        .map(|(node, ms)| format!("node {node} {ms:+} ms"))
        .collect();
    let voters = nodes.iter().filter(|node| node.role != "learner");
    let reachable = voters
        .clone()
        .filter(|node| !matches!(state(node), "unheard" | "lost"))
        .count();
    let voters = voters.count();
    let too_few = reachable * 2 <= voters;
    let standing = match clock.standing.as_str() {
        "agrees" => "agrees with a majority of voters".to_owned(),
        "off" => "off from a majority of voters: this node does not lead; set it right".to_owned(),
        _ if too_few => {
            format!("cannot be compared: only {reachable} of {voters} voters reachable")
        }
        _ if clock.knows_time => "no majority of voters agrees: set the clocks right".to_owned(),
        _ => {
            "no majority of voters agrees, so no epoch is granted: set the clocks right".to_owned()
        }
    };
    let guard = if clock.guards {
        "active".to_owned()
    } else if clock.poisoned {
        format!(
            "the cluster's time is {} ahead: no epoch is given; wait, or see `epochctl statement make clock --help`",
            ahead_text(clock.ahead_ms)
        )
    } else if clock.ahead_ms > 0 {
        format!(
            "inactive: the cluster's time is {} ahead of real time",
            ahead_text(clock.ahead_ms)
        )
    } else if too_few {
        "inactive until a majority is reachable".to_owned()
    } else {
        "inactive until the clocks agree".to_owned()
    };
    let ahead = (!ahead.is_empty()).then(|| ahead.join(", "));
    [
        ("clock", standing),
        ("others' clocks", or_dash(ahead.as_ref())),
        ("clock guard", guard),
    ]
}

fn ahead_text(ms: u64) -> String {
    humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string()
}
