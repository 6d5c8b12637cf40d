//! One checker for each promise. Each takes O(n log n) time for n records.

pub(crate) mod attempts;

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Epoch, Incarnation, Scope, SessionHash};

use crate::record::{
    AdmittedWrite, AnsweredGrant, AppliedEntry, CommittedGrant, KeepaliveAck, LoggedGrant,
    ObservedExpiry,
};

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{promise} is broken: {evidence}")]
pub struct Violation {
    /// The promise's number and name, such as `P3 exactly one`.
    pub promise: &'static str,
    /// What happened, in one sentence.
    pub evidence: String,
    /// What to look up in the recording.
    pub suspects: Vec<Suspect>,
}

/// A grant or session that is part of a violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Suspect {
    /// An epoch of a scope.
    Grant(Scope, Epoch),
    /// A session.
    Session(SessionHash),
}

impl From<&LoggedGrant> for Suspect {
    fn from(grant: &LoggedGrant) -> Self {
        Self::Grant(grant.scope.clone(), grant.epoch)
    }
}

impl From<&AdmittedWrite> for Suspect {
    fn from(write: &AdmittedWrite) -> Self {
        Self::Grant(write.scope.clone(), write.epoch)
    }
}

pub(crate) fn broken<const N: usize>(
    promise: &'static str,
    evidence: String,
    suspects: [impl Into<Suspect>; N],
) -> Result<(), Violation> {
    Err(Violation {
        promise,
        evidence,
        suspects: suspects.map(Into::into).into(),
    })
}

/// P1: no two grants of a scope share an epoch. If one acquire returned before another was sent,
/// its (incarnation, epoch) is smaller, unless both were answered with the same grant.
///
/// A rollback of the cluster's disks can make an ended grant current again. A retry of its request
/// then returns that grant after higher epochs were granted. This is not a new grant, and a fence
/// refuses it. So in a recording that spans rollbacks, `sent` must be the time of the request's
/// first try. In any other recording, use the time of the try that was answered, which finds more
/// violations.
///
/// # Errors
/// The first violation, or a record that returned before it was sent.
pub fn unique_and_rising(records: &[AnsweredGrant]) -> Result<(), Violation> {
    if let Some(record) = records.iter().find(|record| record.returned < record.sent) {
        let evidence = format!("{} returned before it was sent", record.grant);
        return broken("the history", evidence, [&record.grant]);
    }
    let by_epoch = records.iter().map(|record| {
        let key = (&record.grant.scope, rank(record));
        (key, record)
    });
    if let Some((first, second)) = conflict(by_epoch, |record| &record.grant) {
        let evidence = format!("{} was granted twice", first.grant);
        return broken("P1 unique", evidence, [&first.grant, &second.grant]);
    }
    rising(records)
}

fn rising(records: &[AnsweredGrant]) -> Result<(), Violation> {
    let mut by_sent: Vec<_> = records.iter().collect();
    by_sent.sort_unstable_by_key(|record| record.sent);
    let mut by_returned = by_sent.clone();
    by_returned.sort_unstable_by_key(|record| record.returned);
    let mut returned = by_returned.into_iter().peekable();

    // For each scope, the highest grant that returned before `later` was sent.
    let mut highest = BTreeMap::new();
    for later in by_sent {
        while let Some(record) = returned.next_if(|record| record.returned < later.sent) {
            let so_far = highest.entry(&record.grant.scope).or_insert(record);
            if rank(record) > rank(so_far) {
                *so_far = record;
            }
        }
        if let Some(earlier) = highest.get(&later.grant.scope)
            && rank(earlier) > rank(later)
        {
            let earlier = &earlier.grant;
            let later = &later.grant;
            let evidence = format!("{earlier} was granted, and a later acquire got {later}");
            return broken("P1 rising", evidence, [earlier, later]);
        }
    }
    Ok(())
}

/// Checks P1 in the log: each grant of a scope must be above the scope's previous grant.
pub(crate) fn log_rises<'a>(log: impl Iterator<Item = &'a LoggedGrant>) -> Result<(), Violation> {
    let mut last = BTreeMap::new();
    for grant in log {
        if let Some(earlier) = last.insert(&grant.scope, grant)
            && (earlier.incarnation, earlier.epoch) >= (grant.incarnation, grant.epoch)
        {
            let evidence = format!("the log grants {earlier}, and later {grant}");
            return broken("P1 rising", evidence, [earlier, grant]);
        }
    }
    Ok(())
}

fn rank(record: &AnsweredGrant) -> (Incarnation, Epoch) {
    (record.grant.incarnation, record.grant.epoch)
}

/// Finds the first two records that have the same key and different grants.
fn conflict<'a, K: Ord, R>(
    records: impl Iterator<Item = (K, &'a R)>,
    grant: impl Fn(&R) -> &LoggedGrant,
) -> Option<(&'a R, &'a R)> {
    let mut seen = BTreeMap::new();
    records
        .map(|(key, record)| (*seen.entry(key).or_insert(record), record))
        .find(|(first, record)| grant(first) != grant(record))
}

/// Checks P2: every answered grant must be in `log`. `log` lists all grants that were ever
/// committed, in any incarnation.
///
/// # Errors
/// The first answer that is not in the log.
pub fn committed_before_seen(
    answered: &[AnsweredGrant],
    log: &[LoggedGrant],
) -> Result<(), Violation> {
    let log: BTreeSet<_> = log.iter().collect();
    match answered.iter().find(|answer| !log.contains(&answer.grant)) {
        Some(AnsweredGrant { grant, .. }) => {
            let evidence = format!("a client received {grant}, which is not in the log");
            broken("P2 committed before seen", evidence, [grant])
        }
        None => Ok(()),
    }
}

/// P3: one (session, request id) yields at most one (scope, incarnation, epoch).
///
/// The promise does not span a rollback of the cluster's disks: check the answers from before and
/// after one separately.
///
/// # Errors
/// The first request with two different grants.
pub fn exactly_one(records: &[AnsweredGrant]) -> Result<(), Violation> {
    let by_request = records.iter().filter_map(|record| {
        let key = (record.grant.session, record.grant.request_id?);
        Some((key, record))
    });
    match conflict(by_request, |record| &record.grant) {
        Some((first, second)) => {
            let first = &first.grant;
            let second = &second.grant;
            let evidence = format!("one request id yielded {first} and {second}");
            broken("P3 exactly one", evidence, [first, second])
        }
        None => Ok(()),
    }
}

/// P4: each grant's position names an applied entry, the leader that wrote it, and a command of its
/// batch. No two grants of one scope share a position. Grants of different scopes can share a
/// position, because the end of a session hands over all its scopes.
///
/// This function checks only the log. Verifying a certificate checks that the certificate names the
/// same position.
///
/// # Errors
/// The first grant with a wrong position.
pub fn provenance(grants: &[CommittedGrant], log: &[AppliedEntry]) -> Result<(), Violation> {
    let entries: BTreeSet<_> = log.iter().collect();
    for grant in grants {
        let with_commands = |commands| AppliedEntry {
            index: grant.position.index,
            term: grant.position.term,
            leader: grant.position.leader,
            commands,
        };
        let shortest = with_commands(grant.position.offset.saturating_add(1));
        let longest = with_commands(u32::MAX);
        let mut matching = entries.range::<AppliedEntry, _>(shortest..=longest);
        if matching.next().is_none() {
            let CommittedGrant { grant, position } = grant;
            let evidence =
                format!("{grant} names the position {position}, which is not in the log");
            return broken("P4 provenance", evidence, [grant]);
        }
    }
    let by_position = grants.iter().map(|record| {
        let CommittedGrant { grant, position } = record;
        ((grant.incarnation, position, &grant.scope), record)
    });
    match conflict(by_position, |record| &record.grant) {
        Some((first, second)) => {
            let first = &first.grant;
            let second = &second.grant;
            let evidence = format!("{first} and {second} share a position");
            broken("P4 provenance", evidence, [first, second])
        }
        None => Ok(()),
    }
}

/// P5: in each scope, the (incarnation, epoch) that a resource admits never decreases.
///
/// `records` is all that one resource admitted, in the order in which it took effect.
///
/// # Errors
/// The first write or barrier that is below an earlier one.
pub fn no_late_write(records: &[AdmittedWrite]) -> Result<(), Violation> {
    let mut fences = BTreeMap::new();
    for write in records {
        if let Some(before) = fences.insert(&write.scope, write)
            && (before.incarnation, before.epoch) > (write.incarnation, write.epoch)
        {
            let scope = &write.scope;
            let late = write.epoch;
            let fence = before.epoch;
            let evidence = format!("epoch {late} of {scope} was admitted after epoch {fence}");
            return broken("P5 no late write", evidence, [before, write]);
        }
    }
    Ok(())
}

/// P6: no session expires within the TTL of an acknowledged keepalive.
///
/// A keepalive counts from when it was sent and an expiry from when it was observed, so network
/// delay cannot cause a false alarm. The caller must leave out each expiry that a
/// [replacement](crate::Replacements) explains.
///
/// # Errors
/// The first session that expired too early.
pub fn no_early_loss(
    keepalives: &[KeepaliveAck],
    expiries: &[ObservedExpiry],
) -> Result<(), Violation> {
    let deadlines = deadlines_ms(keepalives);
    for expiry in expiries {
        if let Some(deadline_ms) = deadlines.get(&expiry.session)
            && expiry.seen_ms < *deadline_ms
        {
            let early_ms = deadline_ms - expiry.seen_ms;
            let evidence =
                format!("a session had expired {early_ms} ms before the end of its lease");
            return broken(
                "P6 no early loss",
                evidence,
                [Suspect::Session(expiry.session)],
            );
        }
    }
    Ok(())
}

/// The end of each session's last acknowledged lease.
pub(crate) fn deadlines_ms(keepalives: &[KeepaliveAck]) -> BTreeMap<SessionHash, u64> {
    let mut deadlines = BTreeMap::new();
    for keepalive in keepalives {
        let until_ms = keepalive.sent_ms.saturating_add(keepalive.ttl_ms);
        let deadline_ms = deadlines.entry(keepalive.session).or_insert(0);
        *deadline_ms = until_ms.max(*deadline_ms);
    }
    deadlines
}

#[cfg(test)]
mod tests;
