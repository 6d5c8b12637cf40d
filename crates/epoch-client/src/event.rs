//! The events that a watch delivers.

use std::fmt;

use epoch_core::{AttemptNumber, Cursor, Epoch, Holder, Scope, SessionHash};
use epoch_proto::v1;

use crate::wire::{WireError, epoch, parse};

/// What happened to a scope.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// What happened.
    pub kind: EventKind,
    /// The scope that it happened to.
    pub scope: Scope,
    /// For a grant or a transfer, the new holder's epoch. For a revoke, the epoch that it used up.
    /// For a release or an expiry, the epoch that ended.
    pub epoch: Epoch,
    /// The epoch that this event ended, if any.
    pub ended: Option<Epoch>,
    /// For a grant or a transfer, the new holder; otherwise the holder that lost the scope. `None`
    /// if a free scope was revoked.
    pub holder: Option<Holder>,
    /// The session of `holder`.
    pub session: Option<SessionHash>,
    /// The event's position in the log. A watch after this cursor starts with the next event.
    pub cursor: Cursor,
    /// The cluster's time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The metadata of the grant of `holder`.
    pub metadata: Option<String>,
    /// When that grant was made, by the cluster's clock, in milliseconds since 1970.
    pub granted_ms: Option<u64>,
    /// Why the epoch `ended` has ended, such as `ttl`, `stall_limit` or `replaced`.
    pub cause: Option<String>,
    /// For the cause `replaced`, the attempt that replaced the holder.
    pub replaced_by: Option<AttemptNumber>,
}

/// The kinds of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventKind {
    /// A session was granted the scope.
    Granted,
    /// The holder released the scope, or closed its session.
    Released,
    /// The holder's session expired.
    Expired,
    /// An operator ended the grant.
    Revoked,
    /// The holder transferred the grant to another session.
    Transferred,
}

impl EventKind {
    const ALL: [Self; 5] = [
        Self::Granted,
        Self::Released,
        Self::Expired,
        Self::Revoked,
        Self::Transferred,
    ];

    /// The name, as on the wire.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Granted => "granted",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::Transferred => "transferred",
        }
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Event {
    pub(crate) fn from_wire(event: v1::Event) -> Result<Self, WireError> {
        let mut kinds = EventKind::ALL.into_iter();
        let kind = kinds.find(|kind| kind.as_str() == event.kind);
        Ok(Self {
            kind: kind.ok_or(WireError::EventKind(event.kind))?,
            scope: parse(&event.scope)?,
            epoch: epoch(event.epoch)?,
            ended: event.ended.map(epoch).transpose()?,
            holder: event.holder.as_deref().map(parse).transpose()?,
            session: event.session.as_deref().map(parse).transpose()?,
            cursor: parse(&event.cursor)?,
            time_ms: event.time_ms,
            metadata: event.metadata,
            granted_ms: event.granted_ms,
            cause: event.cause,
            replaced_by: event.replaced_by.map(AttemptNumber::new).transpose()?,
        })
    }
}

impl From<Event> for v1::Event {
    fn from(event: Event) -> Self {
        Self {
            kind: event.kind.as_str().to_owned(),
            scope: event.scope.as_str().to_owned(),
            epoch: event.epoch.get(),
            ended: event.ended.map(Epoch::get),
            holder: event.holder.map(|holder| holder.as_str().to_owned()),
            session: event.session.map(|session| session.to_string()),
            cursor: event.cursor.to_string(),
            time_ms: event.time_ms,
            cause: event.cause,
            replaced_by: event.replaced_by.map(u64::from),
            metadata: event.metadata,
            granted_ms: event.granted_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(kind: &str) -> v1::Event {
        v1::Event {
            kind: kind.to_owned(),
            scope: "s".to_owned(),
            epoch: 42,
            cursor: "7.1".to_owned(),
            time_ms: 9,
            metadata: Some("10.0.0.7:80".to_owned()),
            granted_ms: Some(8),
            cause: Some("replaced".to_owned()),
            replaced_by: Some(2),
            ..v1::Event::default()
        }
    }

    #[test]
    fn every_kind_survives_a_round_trip() {
        for kind in EventKind::ALL {
            let event = Event::from_wire(wire(kind.as_str())).unwrap();
            assert_eq!(event.kind, kind);
            assert_eq!(v1::Event::from(event), wire(kind.as_str()));
        }
    }

    #[test]
    fn a_malformed_event_is_refused() {
        assert!(Event::from_wire(wire("eaten")).is_err());
        let spoils: [fn(&mut v1::Event); 5] = [
            |event| event.scope.clear(),
            |event| event.epoch = 0,
            |event| event.ended = Some(0),
            |event| event.cursor = "7".to_owned(),
            |event| event.session = Some("x".to_owned()),
        ];
        for spoil in spoils {
            let mut event = wire("granted");
            spoil(&mut event);
            assert!(Event::from_wire(event.clone()).is_err(), "{event:?}");
        }
    }
}
