//! Outcomes and events as a script shows them.

use epoch_core::{Epoch, Position, RequestId};

use super::language::SessionNames;
use crate::{CommandError, GrantEvent, GrantTerms, IssuedGrant, Outcome, StateEvent, Ttl, WaitEnd};

impl SessionNames {
    pub(super) fn grant(&self, grant: &IssuedGrant) -> String {
        let scope = &grant.scope;
        let session = self.name((&grant.session).into());
        let epoch = shown(grant.epoch);
        let id = id(grant.request_id);
        let position = at(&grant.position);
        let terms = with(&grant.terms);
        format!("{scope} {epoch} {session}{id} at {position}{terms}")
    }

    fn grant_event(&self, event: &GrantEvent) -> String {
        let kind = event.kind.as_str();
        let epoch = shown(event.epoch);
        let mut text = format!("{} {kind}: {} {epoch}", event.cursor, event.scope);
        if let Some((_, session)) = &event.who {
            text += &format!(" {}{}", self.name(session.into()), id(event.request_id));
        }
        match event.ended.filter(|ended| *ended != event.epoch) {
            Some(ended) => format!("{text}, ended {}", shown(ended)),
            None => text,
        }
    }

    pub(super) fn outcome(&self, outcome: &Outcome) -> String {
        match outcome {
            Outcome::Opened {
                session,
                ttl,
                stall_limit,
                holder,
                new,
            } => {
                let ttl = seconds(ttl.ms());
                let stall = stall(*stall_limit);
                let opened = if *new { "opened" } else { "open already" };
                let index = session.index;
                let offset = session.offset;
                format!("{opened}: {index}.{offset} for {holder}, ttl {ttl}{stall}")
            }
            Outcome::OpenedAndAcquired { new, grant, .. } => {
                let grant = grant.as_ref().map(|grant| self.grant(grant));
                let grant = grant.unwrap_or_else(|| "no grant".to_owned());
                format!("{}: {grant}", once("opened", *new))
            }
            Outcome::Closed { closed, ended } => {
                format!("{}, grants: {ended}", done("closed", *closed))
            }
            Outcome::Expired { expired, ended } => {
                format!("{}, grants: {ended}", done("expired", *expired))
            }
            Outcome::Granted { grant, new } => {
                format!("{}: {}", once("granted", *new), self.grant(grant))
            }
            Outcome::Resumed { grant, new } => {
                let how = if *new { "resumed" } else { "resumed beside" };
                format!("{how}: {} for {}", self.grant(grant), grant.holder)
            }
            Outcome::Waiting => "waiting".to_owned(),
            Outcome::GrantedMany { grants, new } => {
                let grants: Vec<_> = grants.iter().map(|grant| self.grant(grant)).collect();
                format!("{}: {}", once("granted", *new), grants.join("; "))
            }
            Outcome::RefusedMany { scope, refusal } => {
                format!("for {scope}: {}", self::refusal(refusal))
            }
            Outcome::WaitCancelled { cancelled, granted } => match granted {
                Some((_, epoch)) => format!("not cancelled: granted at {}", shown(*epoch)),
                None => done("cancelled", *cancelled),
            },
            Outcome::WaitEnded { ended } => done("wait ended", *ended),
            Outcome::DelayEnded { ended } => done("delay ended", *ended),
            Outcome::Transferred { epoch, new } => {
                format!("{}: {}", once("transferred", *new), shown(*epoch))
            }
            Outcome::RecordWritten {
                revision,
                had_effect,
                replayed,
            } => format!(
                "{}: revision {}{}",
                if *had_effect {
                    "written"
                } else {
                    "nothing there"
                },
                stamp(*revision),
                if *replayed { ", replayed" } else { "" }
            ),
            Outcome::Released { released } => done("released", *released),
            Outcome::Revoked {
                scope,
                epoch,
                position,
                ended,
            } => format!(
                "revoked: {scope} {} at {}{}",
                shown(*epoch),
                at(position),
                if *ended { ", ended a grant" } else { "" }
            ),
            Outcome::Done { changed } => once("done", *changed),
            Outcome::RotationWanted { nodes } => format!("keys wanted: of nodes {nodes:?}"),
            Outcome::NodeChanged { node } => format!("done: node {node}"),
            Outcome::Refused(refusal) => self::refusal(refusal),
            #[allow(
                unreachable_patterns,
                reason = "a new outcome needs no text of its own"
            )]
            other => format!("{other:?}"),
        }
    }

    pub(super) fn event(&self, event: &StateEvent) -> String {
        match event {
            StateEvent::SessionOpened { session, ttl, new } => {
                let opened = if *new { "opened" } else { "opened again" };
                format!(
                    "{} {opened}, ttl {}",
                    self.name(*session),
                    seconds(ttl.ms())
                )
            }
            StateEvent::SessionEnded { session, expired } => {
                let how = if *expired { "expired" } else { "closed" };
                format!("{} {how}", self.name(*session))
            }
            StateEvent::AttemptReplaced => "an attempt is replaced".to_owned(),
            StateEvent::TaskEvicted => "a task is evicted".to_owned(),
            StateEvent::Grant(event) => self.grant_event(event),
            StateEvent::Logged(blocks) => {
                let leaves = blocks.iter().flat_map(|block| block.leaves());
                leaves
                    .map(|(number, leaf)| format!("#{number} {}", logged(&leaf)))
                    .collect::<Vec<_>>()
                    .join("; ")
            }
            StateEvent::WaitBegun {
                wanted,
                session,
                request_id,
                wait,
            } => format!(
                "wait begun: {wanted} {} id={request_id} for {}",
                self.name(*session),
                seconds(wait.ms())
            ),
            StateEvent::WaitEnded {
                wanted,
                session,
                request_id,
                end,
                ..
            } => {
                let end = match end {
                    WaitEnd::Granted => "granted",
                    WaitEnd::Expired => "expired",
                    WaitEnd::Cancelled => "cancelled",
                    WaitEnd::SessionEnded => "session ended",
                };
                format!(
                    "wait {end}: {wanted} {} id={request_id}",
                    self.name(*session)
                )
            }
            StateEvent::DelayBegun {
                scope,
                epoch,
                delay,
            } => {
                let epoch = shown(*epoch);
                format!("delay begun: {scope} {epoch} for {}", seconds(delay.ms()))
            }
            StateEvent::DelayEnded { scope } => format!("delay ended: {scope}"),
        }
    }
}

fn id(request_id: Option<RequestId>) -> String {
    request_id.map_or(String::new(), |id| format!(" id={id}"))
}

fn at(position: &Position) -> String {
    format!("{}.{}", position.index, position.offset)
}

fn with(terms: &GrantTerms) -> String {
    let mut text = String::new();
    if !terms.lock_delay.is_zero() {
        text += &format!(", delay {}", seconds(terms.lock_delay.ms()));
    }
    if !terms.metadata.as_str().is_empty() {
        text += &format!(", {:?}", terms.metadata.as_str());
    }
    text
}

fn once(what: &str, new: bool) -> String {
    format!("{what}{}", if new { "" } else { " before" })
}

fn done(what: &str, done: bool) -> String {
    if done {
        what.to_owned()
    } else {
        format!("not {what}")
    }
}

pub(super) fn seconds(ms: u64) -> String {
    if ms.is_multiple_of(1_000) {
        format!("{}s", ms / 1_000)
    } else {
        format!("{ms}ms")
    }
}

pub(super) fn refusal(refusal: &CommandError) -> String {
    let detail: &str = match refusal {
        CommandError::ScopeHeld { epoch }
        | CommandError::AlreadyHeld { epoch }
        | CommandError::LockDelayed { epoch } => &format!("at {}", shown(*epoch)),
        CommandError::Superseded { epoch: Some(epoch) } => &format!("by {}", shown(*epoch)),
        CommandError::NotTheHolder { epoch } => {
            &format!("{} is another session's grant", shown(*epoch))
        }
        CommandError::EpochUnknown { epoch } => &format!("{} was never granted", shown(*epoch)),
        CommandError::RevisionMismatch { revision } => &format!("it is {}", stamp(*revision)),
        CommandError::RequestIdTooOld { forgotten } => &format!("up to {forgotten} are forgotten"),
        CommandError::WriteOvertaken { highest, forgotten } => {
            &format!("the highest is {highest}, and up to {forgotten} are forgotten")
        }
        CommandError::StepOver => "the step is over",
        CommandError::StepRetried { .. } => "the step was retried",
        CommandError::StepLimit => "too many steps",
        CommandError::SessionShared => "the session has other grants",
        CommandError::TargetIsSelf => "to the session itself",
        CommandError::RequestIdsOver => "ids end at 2^53",
        CommandError::OpenIdReused => "an open id",
        CommandError::KeyLimit => "too many keys of the node",
        CommandError::BundleInvalid => "the bundle",
        CommandError::BundleLimit => "too many bundles",
        CommandError::OfferInvalid => "the offer",
        CommandError::OfferLimit => "too many offers",
        CommandError::NodeUnknown => "no such node",
        CommandError::NodeLimit => "too many nodes",
        CommandError::KeyUnknown => "no such key",
        CommandError::LastKey => "too few nodes could sign",
        CommandError::StatementInvalid => "the statement",
        CommandError::StatementOlder => "a newer statement is kept",
        CommandError::FormatNotNext { format } => &format!("it is at format {format}"),
        CommandError::FirstOperator => "the first must be to operate",
        CommandError::LastOperator => "it is the last to operate",
        CommandError::PermissionLimit => "too many permissions",
        CommandError::TokenLimit => "too many tokens",
        CommandError::LimitsLimit => "too many limits",
        CommandError::TokenReused => "a token",
        CommandError::PrincipalTaskLimit { tasks_max } => &format!("{tasks_max} retried tasks"),
        CommandError::PrincipalSessionLimit
        | CommandError::PrincipalGrantLimit
        | CommandError::PrincipalRecordLimit { .. }
        | CommandError::PrincipalWaitLimit => "of the principal",
        _ => "",
    };
    let colon = if detail.is_empty() { "" } else { ": " };
    format!("refused {}{colon}{detail}", refusal.reason())
}

fn shown(epoch: Epoch) -> String {
    stamp(epoch.get())
}

/// Formats an epoch or a revision as its millisecond and its count within that millisecond, such as
/// `1000+1`.
pub(super) fn stamp(number: u64) -> String {
    match number {
        0 => "0".to_owned(),
        _ => format!("{}+{}", number >> 10, number & 1_023),
    }
}

pub(super) fn stall(limit: Option<Ttl>) -> String {
    limit.map_or(String::new(), |limit| {
        format!(", may stall {}", seconds(limit.ms()))
    })
}

fn logged(leaf: &epochd_history::Leaf<'_>) -> String {
    use epochd_history::Leaf::{Begun, Ended, Granted};
    let (what, by, grant) = match leaf {
        Begun { time_ms, .. } => return format!("begun at {time_ms}"),
        Granted { grant, .. } => ("granted", "", grant),
        Ended(ended) => (ended.cause.as_str(), &*ended.by, &ended.grant),
    };
    let ms = grant.epoch >> 10;
    let count = grant.epoch & 1_023;
    let at = grant.position;
    let mut text = format!(
        "{what} at {}: {} {ms}+{count} of {}.{}",
        leaf.time_ms(),
        grant.scope,
        at.index,
        at.offset
    );
    let names = ["holder", "principal", "metadata", "by"];
    for (name, value) in names
        .iter()
        .zip([&*grant.holder, &grant.principal, &grant.metadata, by])
    {
        if !value.is_empty() {
            text += &format!(" {name}={value}");
        }
    }
    text
}
