//! Computes each session's last renewal from the voters' answers to a new leader.
//!
//! **Invariant: no computed time is earlier than the session's last acknowledged renewal.** The
//! leader shortens leases by these times, so an earlier one could expire a live holder's session.
//! If the answers prove nothing, the result is empty, and every session gets a full TTL.
//!
//! Each acknowledged renewal was stored by a majority, which shares a node with the majority that
//! answers. That node either still has the renewal, or has since received a whole table, or has
//! forgotten the renewal in a restart. In the last case, the renewal is no later than that restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::SessionKey;

use super::sequence::CompleteSpan;
use super::source::{RenewalSource, RenewalTimes, SILENCE_MAX};

/// A node's answer to a new leader, with times converted to that leader's clock.
#[derive(Debug, Clone)]
pub(super) struct RecoveryAnswer {
    pub(super) node: NodeId,
    /// The source that sent this node's renewals. `None` if the node has no whole table, in which
    /// case the node counts as restarted.
    pub(super) source: Option<RenewalSource>,
    /// When the node's process began. A node that is still receiving its table reports the time of
    /// its answer instead.
    pub(super) begun: Duration,
    /// When the source was last known to be alive.
    pub(super) source_alive: Duration,
    /// The span of time in which the node is sure to have all of the source's updates.
    pub(super) complete: Option<CompleteSpan>,
    /// One page of the node's table, ordered by session.
    pub(super) renewed: RenewalTimes,
    /// Whether another page follows.
    pub(super) has_more: bool,
}

impl RecoveryAnswer {
    /// Whether the node has the renewals from the source `last`. Renewals from the same leadership
    /// under a later membership count too, because that leader may have sent them under a
    /// membership that it never committed.
    pub(super) fn is_informed(&self, last: RenewalSource) -> bool {
        self.source
            .is_some_and(|source| source.leadership == last.leadership && source >= last)
    }
}

/// Computes when each session counts as last renewed. A session that is missing from the result may
/// have been renewed just now.
///
/// `last` is the previous leadership that served, with the current membership. The result is empty
/// unless the answers are a majority, and one of them has the renewals of `last`.
pub(super) fn last_renewed(
    answers: &[RecoveryAnswer],
    is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
    last: RenewalSource,
    now: Duration,
) -> BTreeMap<SessionKey, Duration> {
    let mut sources = answers.iter().filter_map(|answer| answer.source);
    if sources.any(|source| source.leadership > last.leadership) {
        // A leadership after `last` has served, and the result would miss its renewals. Return
        // nothing.
        return BTreeMap::new();
    }
    let informed = || answers.iter().filter(|answer| answer.is_informed(last));
    let Some(source_alive) = informed().map(|answer| answer.source_alive).max() else {
        return BTreeMap::new();
    };
    let Ok(restart) = latest_restart_in_majority(answers, is_majority) else {
        return BTreeMap::new();
    };
    let spans = informed().filter_map(|answer| answer.complete);
    let forgotten_until = restart.and_then(|restart| forgotten_until(restart, spans));
    // The time without a leader does not count against a session, because nobody could renew during
    // it.
    let leaderless = now.saturating_sub(source_alive).saturating_sub(SILENCE_MAX);

    let mut renewed = BTreeMap::new();
    for &(session, stored) in informed().flat_map(|answer| &answer.renewed) {
        let latest_possible = forgotten_until.map_or(stored, |until| until.max(stored));
        let counted = now.min(latest_possible + leaderless);
        let latest = renewed.entry(session).or_insert(counted);
        *latest = counted.max(*latest);
    }
    renewed
}

/// The answers do not add up to a majority of the voters.
struct TooFewAnswers;

/// Picks a majority from the answers. It uses as few restarted nodes as possible, and prefers those
/// that restarted earliest. Returns the latest restart time among the picked nodes, or `None` if
/// the majority needs no restarted node.
fn latest_restart_in_majority(
    answers: &[RecoveryAnswer],
    is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> Result<Option<Duration>, TooFewAnswers> {
    let mut counted = BTreeSet::new();
    let mut restarts = BTreeSet::new();
    for answer in answers {
        if answer.source.is_some() {
            counted.insert(answer.node);
        } else {
            restarts.insert((answer.begun, answer.node));
        }
    }
    let mut latest = None;
    while !is_majority(&counted) {
        let (restart, node) = restarts.pop_first().ok_or(TooFewAnswers)?;
        counted.insert(node);
        latest = Some(restart);
    }
    Ok(latest)
}

/// A node that restarted at `restart` has forgotten its renewals. Returns a time that none of the
/// lost renewals is later than, or `None` if no renewal was lost.
///
/// A node whose complete span reaches beyond the restart still has the renewals that the restarted
/// node forgot, except for updates from before that span.
fn forgotten_until(
    restart: Duration,
    spans: impl Iterator<Item = CompleteSpan>,
) -> Option<Duration> {
    let mut until = restart;
    for span in spans.filter(|span| restart < span.until) {
        // A span without a beginning covers every earlier update.
        let span_from = span.from?;
        until = until.min(span_from);
    }
    Some(until)
}
