//! Checks that the nodes' history of grants agrees with what the clients saw.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use epoch_core::{Epoch, Incarnation, NodeId, Position, Reason, Scope, SessionHash};

use super::{Judged, attempts};
use crate::compared::Compared;
use crate::listing::{ListedGrant, RestoredBackup};
use crate::observation::{Answer, Call, Event, LoggedKind, Observation, Request};
use crate::promise::{Suspect, Violation, broken};
use crate::recording::Recording;

const NAME: &str = "history of grants";
const NEVER: u64 = u64::MAX;

type GrantKey<'a> = (Incarnation, &'a Scope, Epoch);
/// A session and one of its grants. `None` means all grants of the session.
type Holding<'a> = (SessionHash, Option<(&'a Scope, Epoch)>);

#[derive(Clone, Copy)]
struct SeenGrant {
    session: SessionHash,
    seen_us: u64,
    index: u64,
    /// The grant's full position, if an answer gave it. A watch event has only the index.
    position: Option<Position>,
}

impl SeenGrant {
    fn at(session: SessionHash, index: u64, seen_us: u64) -> Self {
        Self {
            session,
            seen_us,
            index,
            position: None,
        }
    }
}

/// What the clients have seen so far.
#[derive(Default)]
struct Seen<'a> {
    grants: BTreeMap<GrantKey<'a>, SeenGrant>,
    /// How many acquires may have been granted without an answer.
    unanswered: BTreeMap<(SessionHash, &'a Scope), usize>,
    waiters: BTreeSet<(SessionHash, &'a Scope)>,
    watched: Vec<(Incarnation, Range<u64>)>,
    /// When the release or the close was first sent.
    given_up_us: BTreeMap<Holding<'a>, u64>,
    ended_by_us: BTreeMap<Holding<'a>, u64>,
    expired: BTreeSet<GrantKey<'a>>,
    lease_ends_us: BTreeMap<SessionHash, u64>,
    replaceable_from_us: BTreeMap<SessionHash, u64>,
    backup: Option<RestoredBackup>,
    listed: Vec<(&'a [NodeId], &'a ListedGrant)>,
}

pub(crate) fn check(recording: &Recording) -> Judged {
    let mut surviving = Vec::new();
    let mut copied = 0;
    for observation in &recording.observations {
        match observation.event {
            Event::Copied => copied = surviving.len(),
            Event::RolledBack => surviving.truncate(copied),
            _ => surviving.push(observation),
        }
    }
    let mut seen = Seen {
        replaceable_from_us: attempts::replaceable_from_us(recording),
        ..Seen::default()
    };
    Judged {
        name: NAME,
        checked: Compared::of(recording).grants,
        unit: "grants",
        result: surviving
            .into_iter()
            .try_for_each(|observation| seen.add(observation)),
    }
}

impl<'a> Seen<'a> {
    fn add(&mut self, Observation { at_us, event }: &'a Observation) -> Result<(), Violation> {
        match *event {
            Event::Call(
                ref call @ Call {
                    session: Some(session),
                    ..
                },
            ) => self.add_call(session, call, *at_us),
            Event::Logged {
                incarnation,
                index,
                kind,
                ref scope,
                epoch,
                session,
            } => {
                let key = (incarnation, scope, epoch);
                if kind == LoggedKind::Expired {
                    self.expired.insert(key);
                    self.ended_by_us.entry((session, None)).or_insert(*at_us);
                } else {
                    let grant = SeenGrant::at(session, index, *at_us);
                    self.grants.entry(key).or_insert(grant);
                }
            }
            Event::Watched {
                incarnation,
                after,
                before,
            } => self
                .watched
                .push((incarnation, after.saturating_add(1)..before)),
            Event::Restored(backup) => self.backup = Some(backup),
            Event::Listed {
                ref nodes,
                ref grant,
            } => self.listed.push((nodes, grant)),
            Event::HistoryRead {
                incarnation,
                ref nodes,
                ref holder,
            } => return self.compare(incarnation, nodes, holder),
            _ => {}
        }
        Ok(())
    }

    fn add_call(&mut self, session: SessionHash, call: &'a Call, at_us: u64) {
        let mut give_up = |holding| {
            self.given_up_us.entry(holding).or_insert(call.sent_us);
            if call.answer == Answer::Ok || call.answer.is_refusal(Reason::EpochSuperseded) {
                self.ended_by_us.entry(holding).or_insert(at_us);
            }
        };
        match (&call.request, &call.answer) {
            (_, Answer::Failed { .. }) => {}
            (Request::Close, _) => give_up((session, None)),
            (Request::Release { scope, epoch }, _) => give_up((session, Some((scope, *epoch)))),
            (Request::Open { ttl_ms, .. } | Request::Keepalive { ttl_ms }, Answer::Ok) => {
                let end_us = call.sent_us.saturating_add(ttl_ms.saturating_mul(1_000));
                self.lease_ends_us.insert(session, end_us);
            }
            (
                Request::Acquire { scope, .. },
                &Answer::Granted {
                    incarnation,
                    epoch,
                    position,
                    ..
                },
            ) => {
                let answer = SeenGrant::at(session, position.index, at_us);
                let first = self.grants.entry((incarnation, scope, epoch));
                first.or_insert(answer).position = Some(position);
            }
            (Request::Acquire { scope, waits, .. }, _) => {
                *self.unanswered.entry((session, scope)).or_default() += 1;
                self.waiters.extend(waits.then_some((session, scope)));
            }
            _ => {}
        }
    }

    /// Returns the earliest time at which each cause could have ended the grant, and a time by
    /// which the grant had certainly ended.
    fn ends(&self, key: GrantKey<'a>, grant: &SeenGrant) -> (Vec<(&'static str, u64)>, u64) {
        let (_, scope, epoch) = key;
        let session = grant.session;
        let holdings = [(session, Some((scope, epoch))), (session, None)];
        let lease_end_us = self.lease_ends_us.get(&session).copied().unwrap_or(0);
        let mut causes = vec![("ttl", lease_end_us)];
        let replaceable = self.replaceable_from_us.get(&session);
        causes.extend(replaceable.map(|from_us| ("replaced", *from_us)));
        if !self.expired.contains(&key) {
            for (cause, holding) in ["released", "closed"].into_iter().zip(holdings) {
                causes.extend(self.given_up_us.get(&holding).map(|us| (cause, *us)));
            }
            if grant.position.is_none() && self.waiters.contains(&(session, scope)) {
                causes.push(("unclaimed", 0));
            }
        }
        let ended_by_us = holdings
            .iter()
            .filter_map(|holding| self.ended_by_us.get(holding));
        (causes, ended_by_us.copied().min().unwrap_or(NEVER))
    }

    fn compare(
        &mut self,
        incarnation: Incarnation,
        nodes: &[NodeId],
        holder: &str,
    ) -> Result<(), Violation> {
        let fail = |(_, scope, epoch): GrantKey<'_>, why: String| {
            let sentence = format!("epoch {epoch} of {scope} {why}");
            broken(NAME, sentence, [Suspect::Grant(scope.clone(), epoch)])
        };
        let mut found = BTreeSet::new();
        for (by, listed) in std::mem::take(&mut self.listed) {
            let backup = self.backup.filter(|_| listed.state() == "restore");
            let granted_in = backup.map_or(incarnation, |backup| backup.incarnation);
            let key = (granted_in, &listed.scope, listed.epoch);
            if by != nodes || !found.insert(key) {
                return fail(
                    key,
                    format!("is not listed once and alike by the nodes {nodes:?}"),
                );
            }
            if let Err(why) = self.agrees(key, listed, holder, backup) {
                return fail(key, why);
            }
        }
        for (&key, grant) in &self.grants {
            let is_in = |backup: RestoredBackup| {
                let outlasts = |(_, from_us): &(_, u64)| *from_us > backup.returned_us;
                key.0 == backup.incarnation
                    && grant.seen_us < backup.sent_us
                    && self.ends(key, grant).0.iter().all(outlasts)
            };
            if !found.contains(&key) && (key.0 == incarnation || self.backup.is_some_and(is_in)) {
                return fail(key, format!("is missing on the nodes {nodes:?}"));
            }
        }
        Ok(())
    }

    /// Checks a grant that a node lists against what the clients saw. If the grant is listed as
    /// held in a restored backup, `backup` is that backup.
    fn agrees(
        &mut self,
        key: GrantKey<'a>,
        listed: &ListedGrant,
        holder: &str,
        backup: Option<RestoredBackup>,
    ) -> Result<(), String> {
        let grant = self.grants.get(&key).copied();
        let grant = grant.or_else(|| self.unseen(key, listed));
        let grant = grant.ok_or("is listed, but no acquire explains it")?;
        if listed.holder != holder || listed.metadata != grant.session.to_string() {
            return Err("is listed with another holder or other metadata".to_owned());
        }
        if listed.position.index != grant.index
            || grant
                .position
                .is_some_and(|position| position != listed.position)
        {
            return Err("is listed at another position".to_owned());
        }
        let (mut causes, ended_by_us) = self.ends(key, &grant);
        causes.push(("held", NEVER));
        let backup = backup.filter(|backup| grant.index <= backup.index);
        causes.extend(backup.map(|backup| ("restore", backup.sent_us)));
        causes.retain(|(_, from_us)| *from_us <= ended_by_us);
        let state = listed.state();
        let allowed: Vec<_> = causes.iter().map(|cause| cause.0).collect();
        match allowed.contains(&state) {
            true => Ok(()),
            false => Err(format!(
                "is listed as {state:?}; the calls allow {allowed:?}"
            )),
        }
    }

    /// Checks whether a grant that a node lists, but that no client saw, is plausible. The grant
    /// must lie in a part of the log that was not watched, and its session must have an unanswered
    /// acquire of that scope. Each such acquire accounts for only one grant.
    fn unseen(&mut self, key: GrantKey<'a>, listed: &ListedGrant) -> Option<SeenGrant> {
        let session = listed.metadata.parse().ok()?;
        let index = listed.position.index;
        let left = self.unanswered.get_mut(&(session, key.1))?;
        *left = left.checked_sub(1)?;
        let mut watched = self.watched.iter().filter(|other| other.0 == key.0);
        let is_in_gap = !watched.any(|(_, part)| part.contains(&index));
        let grant = SeenGrant::at(session, index, NEVER);
        is_in_gap.then(|| *self.grants.entry(key).or_insert(grant))
    }
}
