//! `status` shows on one screen whether the cluster is healthy, and what to do if it is not.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::Reason;
use epoch_proto::health::{self, ClockSummary};
use epoch_proto::v1;
use indicatif::BinaryBytes;
use serde::Serialize;

use super::removal::Removal;
use super::view::{best_view, require_supported};
use super::wiped::mark_wiped_voters;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, joined, or_dash, table};
use crate::times;

const SCREEN_COLUMNS: usize = 80;
/// A terminal has 24 rows, of which one is left for the prompt.
const SCREEN_ROWS: usize = 23;
/// The rows of the summary that are dropped, in this order, if the findings would not fit on the screen
/// otherwise. A problem in any of these rows is shown as a finding anyway.
const DISPENSABLE_FACTS: [&str; 8] = [
    "history since",
    "history",
    "round trips",
    "flushes",
    "others' clocks",
    "versions",
    "incarnation",
    "cluster",
];

/// How long to wait for the leader to say whether the cluster is open.
const ACCESS_KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// The output in JSON.
#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    status: &'a v1::StatusResponse,
    /// Whether the cluster has no permissions. `None` if the leader does not say.
    open: Option<bool>,
}

/// Shows one node's view. Fails if no scope can be acquired through that node.
pub(crate) async fn status(cli: &Globals) -> CliResult {
    let mut status = best_view(cli).await?;
    require_supported(&status)?;
    match Removal::of(cli, &status).await {
        Some(removal) => removal.correct(&mut status),
        None => mark_wiped_voters(&mut status).await,
    }
    let mut health = status.health.take().unwrap_or_default();
    // A node of 0.2.0 counts voters that this version does not rely on, as with a full disk.
    let own = health::assess(&status).tolerated_failures;
    health.tolerated_failures = health.tolerated_failures.min(own);
    status.health = Some(health.clone());
    let open = is_open(cli, &status).await;
    let shown = Shown {
        status: &status,
        open,
    };
    cli.printer
        .result(&shown, || text(&status, &health, open))?;
    let outage = health.findings.first();
    let Some(outage) = outage.filter(|_| health.verdict == health::UNAVAILABLE) else {
        return Ok(());
    };
    let (reason, state) = match status.leader {
        None => (Reason::NoLeader, "has no leader"),
        Some(_) => (Reason::NotReady, "is not ready"),
    };
    let message = format!("node {} {state}: {}", status.node, outage.problem);
    Err(CliError::refused(reason, message).with_next_step(&outage.action))
}

/// Asks the leader whether the cluster has no permissions. The answering node's own state may be too old
/// to tell.
///
/// The answer does not change the verdict: an open cluster is its operator's choice, and scripts and
/// rolling upgrades wait for `healthy`.
async fn is_open(cli: &Globals, status: &v1::StatusResponse) -> Option<bool> {
    status.leader?;
    let client = cli.connect(cli.endpoints()).ok()?;
    let asking = client.who_am_i(v1::WhoAmIRequest::default());
    let answer = tokio::time::timeout(ACCESS_KNOWN_WITHIN, asking).await;
    Some(answer.ok()?.ok()?.open)
}

fn text(status: &v1::StatusResponse, health: &v1::Health, open: Option<bool>) -> String {
    let verdict = health.verdict.to_uppercase();
    let mut lines = vec![format!("{verdict}: {}", health.summary)];
    let indent = " ".repeat(verdict.len() + 2);
    lines.extend(health::describe_tolerance(health).map(|tolerance| indent + &tolerance));
    for finding in &health.findings {
        lines.push(wrapped("  * ", &finding.problem));
        lines.push(wrapped("    to do: ", &finding.action));
    }
    match open {
        Some(true) => lines.push(wrapped(
            "OPEN: ",
            "anyone who reaches a node may do everything, and download a backup. To close the \
             cluster, see Permissions in the manual",
        )),
        None if status.leader.is_some() => {
            lines.push("The leader did not say whether the cluster is open to anyone.".to_owned());
        }
        Some(false) | None => {}
    }
    let findings = lines.join("\n");
    let nodes = nodes(&status.nodes);
    let rows_of = |line: &str| line.len().div_ceil(SCREEN_COLUMNS);
    let taken: usize = findings.lines().chain(nodes.lines()).map(rows_of).sum();
    // An empty line comes before the facts, and another after them.
    let facts = facts(status, SCREEN_ROWS.saturating_sub(taken + 2));
    format!("{findings}\n\n{facts}\n\n{nodes}")
}

/// Breaks a text between words, and indents further lines as far as `lead`. A command in backticks
/// stays on one line, so that it can be copied.
fn wrapped(lead: &str, text: &str) -> String {
    let mut in_command = false;
    let words = text.split(|letter| {
        in_command ^= letter == '`';
        letter == ' ' && !in_command
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if lead.len() + line.len() + 1 + word.len() <= SCREEN_COLUMNS => {
                *line += &format!(" {word}");
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lead.to_owned() + &lines.join(&format!("\n{}", " ".repeat(lead.len())))
}

fn facts(status: &v1::StatusResponse, rows_max: usize) -> String {
    let leader = or_dash(&status.leader);
    let term = status.term;
    let node = status.node;
    let applied = status.applied;
    let mut rows = vec![
        ("cluster", status.cluster_id.clone()),
        ("incarnation", status.incarnation.clone()),
        ("leader", format!("{leader} (term {term})")),
        ("answered by", format!("{node} (applied {applied})")),
    ];
    if let Some((clock, summary)) = status.clock.as_ref().zip(ClockSummary::of(status)) {
        let peers = clock.peers_ahead_ms.iter();
        let peers = peers.map(|(node, ms)| format!("node {node} {ms:+} ms"));
        let peers = Some(joined(peers, ", ")).filter(|peers| !peers.is_empty());
        rows.extend([
            ("clock", summary.agreement),
            ("others' clocks", or_dash(&peers)),
            ("clock guard", summary.guard),
        ]);
    }
    let of_nodes = |time_us: fn(&v1::Node) -> Option<u64>| {
        let known = status.nodes.iter().filter(|node| time_us(node).is_some());
        let known = known.map(|node| format!("node {}: {}", node.id, health::pace(time_us(node))));
        or_dash(&Some(joined(known, ", ")).filter(|text| !text.is_empty()))
    };
    rows.extend([
        ("round trips", of_nodes(|node| node.round_trip_us)),
        ("flushes", of_nodes(|node| node.flush_us)),
    ]);
    // If there is no leader, leave out these rows, because the findings need the room.
    if status.leader.is_some() {
        rows.push(("versions", versions(&status.nodes)));
    }
    if let Some(history) = status.leader.and(status.history) {
        let since = times::moment(history.since_ms, epoch_os::clock::unix_ms());
        rows.push(("history", history_size(&history)));
        rows.push(("history since", since));
    }
    for dispensable in DISPENSABLE_FACTS {
        if rows.len() > rows_max {
            rows.retain(|(name, _)| *name != dispensable);
        }
    }
    aligned(rows.into_iter().map(|(name, text)| [name.to_owned(), text]))
}

fn versions(nodes: &[v1::Node]) -> String {
    let mut by_version = BTreeMap::<_, Vec<_>>::new();
    for node in nodes {
        let version = node.version.as_deref().unwrap_or("unknown");
        by_version.entry(version).or_default().push(node.id);
    }
    let group = |(version, ids)| format!("node {}: {version}", joined(ids, ", "));
    joined(by_version.into_iter().map(group), "; ")
}

fn history_size(history: &v1::HistoryStatus) -> String {
    let entries = history.entries;
    let size = BinaryBytes(history.bytes);
    let max = BinaryBytes(history.bytes_max);
    let full = if history.full { ", full" } else { "" };
    let fetching = if history.fetching { ", fetching" } else { "" };
    format!("{entries} entries, {size} of {max}{full}{fetching}")
}

/// Formats the table of nodes. If the table is too wide, the peer and admin addresses are shown without
/// their host where it is the same as in the client address.
fn nodes(nodes: &[v1::Node]) -> String {
    let with = |address: fn(&v1::Node, &str) -> String| {
        table(
            nodes,
            &[
                ("NODE", &|node| node.id.to_string()),
                ("ROLE", &|node| node.role.clone()),
                ("STATE", &|node| node.state.clone()),
                ("CLIENT", &|node| node.client.clone()),
                ("PEER", &|node| address(node, &node.peer)),
                ("ADMIN", &|node| address(node, &node.admin)),
            ],
        )
    };
    let whole = with(|_, address| address.to_owned());
    if whole.lines().all(|line| line.len() <= SCREEN_COLUMNS) {
        return whole;
    }
    with(
        |node, address| match (node.client.rsplit_once(':'), address.rsplit_once(':')) {
            (Some((own, _)), Some((host, port))) if own == host => format!(":{port}"),
            _ => address.to_owned(),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_nodes_with_long_names_and_four_findings_fit_on_one_screen() {
        let node = |id| {
            let address = |port| format!("epochd-{id}.epochd.default.svc:{port}");
            v1::Node {
                id,
                client: address(7600),
                peer: address(7610),
                admin: address(7620),
                role: "voter".to_owned(),
                state: if id == 3 { "unheard" } else { "up" }.to_owned(),
                ..v1::Node::default()
            }
        };
        let status = v1::StatusResponse {
            leader: Some(1),
            applied: 9,
            expiring_tokens: Some(v1::ExpiringTokens::default()),
            bundle: Some(v1::BundleStatus {
                chain_percent: Some(80),
                ..v1::BundleStatus::default()
            }),
            nodes: [1, 2, 3].map(node).into(),
            clock: Some(v1::Clock {
                ahead_ms: 90_000,
                ..v1::Clock::default()
            }),
            ..v1::StatusResponse::default()
        };
        let text = text(&status, &health::assess(&status), Some(false));
        assert!(text.starts_with("DEGRADED: "), "{text}");
        assert_eq!(text.matches("to do: ").count(), 4, "{text}");
        assert!(text.contains("`epochctl cluster form --replace`"), "{text}");
        assert!(text.contains("tolerates no node failure"), "{text}");
        assert!(text.contains("svc:7600  :7610  :7620"), "{text}");
        let fits = text.lines().count() < 24 && text.lines().all(|line| line.len() <= 80);
        assert!(fits, "{text}");
    }
}
