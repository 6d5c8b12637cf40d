//! Outcomes and events as a script shows them.

use epoch_core::{Epoch, Position, RequestId};

use super::language::SessionNames;
use crate::{Event, Grant, GrantEvent, Outcome, Refusal, Terms, Ttl, WaitEnd};

impl SessionNames {
    pub(super) fn grant(&self, grant: &Grant) -> String {
        let (scope, session) = (&grant.scope, self.name((&grant.session).into()));
        let (epoch, id) = (shown(grant.epoch), id(grant.request_id));
        let (position, terms) = (at(&grant.position), with(&grant.terms));
        format!("{scope} {epoch} {session}{id} at {position}{terms}")
    }

    fn grant_event(&self, event: &GrantEvent) -> String {
        let (kind, epoch) = (event.kind.as_str(), shown(event.epoch));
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
                let (ttl, stall) = (seconds(ttl.ms()), stall(*stall_limit));
                let opened = if *new { "opened" } else { "open already" };
                let (index, offset) = (session.index, session.offset);
                format!("{opened}: {index}.{offset} for {holder}, ttl {ttl}{stall}")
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
            Outcome::Waiting => "waiting".to_owned(),
            Outcome::GrantedMany { grants, new } => {
                let grants: Vec<_> = grants.iter().map(|grant| self.grant(grant)).collect();
                format!("{}: {}", once("granted", *new), grants.join("; "))
            }
            Outcome::RefusedMany { scope, refusal } => {
                format!("for {scope}: {}", self::refusal(refusal))
            }
            Outcome::WaitCancelled { cancelled, granted } => match granted {
                Some(epoch) => format!("not cancelled: granted at {}", shown(*epoch)),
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
            Outcome::PermissionGranted => "permitted".to_owned(),
            Outcome::PermissionRevoked { revoked } => done("forbidden", *revoked),
            Outcome::TokenAdded { new } => once("added", *new),
            Outcome::TokenRemoved { removed } => done("removed", *removed),
            Outcome::LimitsSet => "limited".to_owned(),
            Outcome::BundlePut => "bundle taken in".to_owned(),
            Outcome::KeyOffered => "offered".to_owned(),
            Outcome::RotationWanted { nodes } => format!("keys wanted: of nodes {nodes:?}"),
            Outcome::KeyRetired { retired } => done("retired", *retired),
            Outcome::StatementPut => "statement kept".to_owned(),
            Outcome::NodeChanged { node } => format!("done: node {node}"),
            Outcome::FormatRaised { raised } => done("raised", *raised),
            Outcome::Refused(refusal) => self::refusal(refusal),
            other => format!("{other:?}"),
        }
    }

    pub(super) fn event(&self, event: &Event) -> String {
        match event {
            Event::SessionOpened { session, ttl, new } => {
                let opened = if *new { "opened" } else { "opened again" };
                format!(
                    "{} {opened}, ttl {}",
                    self.name(*session),
                    seconds(ttl.ms())
                )
            }
            Event::SessionEnded { session, expired } => {
                let how = if *expired { "expired" } else { "closed" };
                format!("{} {how}", self.name(*session))
            }
            Event::Grant(event) => self.grant_event(event),
            Event::WaitBegun {
                scope,
                session,
                request_id,
                wait,
            } => format!(
                "wait begun: {scope} {} id={request_id} for {}",
                self.name(*session),
                seconds(wait.ms())
            ),
            Event::WaitEnded {
                scope,
                session,
                request_id,
                end,
            } => {
                let end = match end {
                    WaitEnd::Granted => "granted",
                    WaitEnd::Expired => "expired",
                    WaitEnd::Cancelled => "cancelled",
                    WaitEnd::SessionEnded => "session ended",
                };
                format!(
                    "wait {end}: {scope} {} id={request_id}",
                    self.name(*session)
                )
            }
            Event::DelayBegun {
                scope,
                epoch,
                delay,
            } => {
                let epoch = shown(*epoch);
                format!("delay begun: {scope} {epoch} for {}", seconds(delay.ms()))
            }
            Event::DelayEnded { scope } => format!("delay ended: {scope}"),
        }
    }
}

fn id(request_id: Option<RequestId>) -> String {
    request_id.map_or(String::new(), |id| format!(" id={id}"))
}

fn at(position: &Position) -> String {
    format!("{}.{}", position.index, position.offset)
}

fn with(terms: &Terms) -> String {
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

pub(super) fn refusal(refusal: &Refusal) -> String {
    let detail: &str = match refusal {
        Refusal::ScopeHeld { epoch }
        | Refusal::AlreadyHeld { epoch }
        | Refusal::LockDelayed { epoch } => &format!("at {}", shown(*epoch)),
        Refusal::Superseded { epoch: Some(epoch) } => &format!("by {}", shown(*epoch)),
        Refusal::NotTheHolder { epoch } => &format!("{} is another session's grant", shown(*epoch)),
        Refusal::EpochUnknown { epoch } => &format!("{} was never granted", shown(*epoch)),
        Refusal::RevisionMismatch { revision } => &format!("it is {}", stamp(*revision)),
        Refusal::RequestIdTooOld { forgotten } => &format!("up to {forgotten} are forgotten"),
        Refusal::TargetIsSelf => "to the session itself",
        Refusal::RequestIdsOver => "ids end at 2^53",
        Refusal::OpenIdReused => "an open id",
        Refusal::KeyLimit => "too many keys of the node",
        Refusal::BundleInvalid => "the bundle",
        Refusal::BundleLimit => "too many bundles",
        Refusal::OfferInvalid => "the offer",
        Refusal::OfferLimit => "too many offers",
        Refusal::NodeUnknown => "no such node",
        Refusal::NodeLimit => "too many nodes",
        Refusal::KeyUnknown => "no such key",
        Refusal::LastKey => "too few nodes could sign",
        Refusal::StatementInvalid => "the statement",
        Refusal::StatementOlder => "a newer statement is kept",
        Refusal::FormatNotNext { format } => &format!("it is at format {format}"),
        Refusal::FirstOperator => "the first must be to operate",
        Refusal::LastOperator => "it is the last to operate",
        Refusal::PermissionLimit => "too many permissions",
        Refusal::TokenLimit => "too many tokens",
        Refusal::LimitsLimit => "too many limits",
        Refusal::TokenReused => "a token",
        Refusal::PrincipalSessionLimit
        | Refusal::PrincipalGrantLimit
        | Refusal::PrincipalWaitLimit => "of the principal",
        _ => "",
    };
    let colon = if detail.is_empty() { "" } else { ": " };
    format!("refused {}{colon}{detail}", refusal.reason())
}

fn shown(epoch: Epoch) -> String {
    stamp(epoch.get())
}

/// An epoch or revision as its milliseconds and the count within them: `1000+1`.
pub(super) fn stamp(number: u64) -> String {
    match number {
        0 => "0".to_owned(),
        _ => format!("{}+{}", number >> 10, number & 1_023),
    }
}

pub(super) fn stall(limit: Option<Ttl>) -> String {
    limit.map_or(String::new(), |it| {
        format!(", may stall {}", seconds(it.ms()))
    })
}
