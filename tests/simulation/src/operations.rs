//! These types describe calls and their results, so that the tenants, the log and the model can be
//! compared.

use epoch_core::{OpenId, Scope, ScopeSet, SessionHash, SessionId};
use uuid::Uuid;

use crate::Millis;

/// The tenants' scopes begin with this.
pub(crate) const PREFIX: &str = "api/";
/// The upper 64 bits of the tenants' open ids, by which the ledger recognises their sessions.
pub(crate) const TENANT_MARK: u64 = 7;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Operation {
    Read(Read),
    Write(Write),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Read {
    Scope(Scope),
    /// The list of all held scopes.
    Held,
    Session(SessionId),
    KeepAlive(SessionId),
    Certify(SessionId, Scope, u64),
    Record(Scope),
    Backup,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    Open {
        open_id: OpenId,
        tenant: String,
        has_key: bool,
    },
    Close(SessionId),
    Acquire {
        session: SessionId,
        request: u64,
        wanted: Wanted,
        lock_delay: Millis,
        waits: bool,
        reissues: bool,
    },
    AcquireMany {
        session: SessionId,
        request: u64,
        scopes: Vec<Scope>,
    },
    /// It names no scope if its acquire is for a set.
    CancelWait(SessionId, u64, Option<Scope>),
    Release(SessionId, Scope, u64),
    Transfer(SessionId, Scope, u64, SessionHash),
    /// A revoke by this tenant. If an epoch is given, the revoke applies only to that epoch.
    Revoke(String, Scope, Option<u64>),
    /// A put, or a delete if there is no value. The intent is named after the value.
    Record {
        session: SessionId,
        scope: Scope,
        epoch: u64,
        value: Option<Value>,
        expected: Option<u64>,
        /// Only a write with a request id can have an intent.
        has_intent: bool,
        request: Option<u64>,
    },
    /// A token's label is its tenant, a dash and a number. The label also serves as the token's
    /// secret.
    AddToken(String),
    RemoveToken(String),
    Permit(String),
    Forbid(String),
    // The leader's timers make the following writes.
    Expire(SessionId),
    EndWait(SessionId, u64),
    EndDelay(Scope, u64),
}

/// What an acquire asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Wanted {
    One(Scope),
    Any(ScopeSet),
}

impl Wanted {
    /// The scopes that would do, in byte order.
    pub(crate) fn scopes(&self) -> &[Scope] {
        match self {
            Self::One(scope) => std::slice::from_ref(scope),
            Self::Any(set) => set.scopes(),
        }
    }

    pub(crate) fn one(&self) -> Option<&Scope> {
        match self {
            Self::One(scope) => Some(scope),
            Self::Any(_) => None,
        }
    }

    pub(crate) fn set(&self) -> Option<&ScopeSet> {
        match self {
            Self::One(_) => None,
            Self::Any(set) => Some(set),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Whether anything changed.
    Done(bool),
    Opened(SessionId),
    /// The granted scopes with their epochs, and whether the certificates name the holder's key.
    Granted {
        grants: Vec<(Scope, u64)>,
        has_key: bool,
    },
    /// The acquire is queued. Only the model gives this answer.
    Waiting,
    Epoch(u64),
    ScopeAndEpoch(Scope, u64),
    Written(u64),
    Replayed(u64),
    Scope {
        held: Option<(u64, SessionHash)>,
        is_delayed: bool,
        queue: Vec<SessionHash>,
    },
    /// The held scopes with their epochs, and the first scope that each wait wants.
    Grants(Vec<(Scope, u64)>, Vec<Scope>),
    Record(Option<(Value, u64)>),
    Backup(Vec<(Scope, u64)>, Vec<(Scope, Value)>),
}

/// An event of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) kind: String,
    pub(crate) scope: Scope,
    pub(crate) epoch: u64,
    pub(crate) session: Option<SessionHash>,
}

/// A record's bytes: a number, padded with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) number: u64,
    pub(crate) size: usize,
}

impl Value {
    pub(crate) fn bytes(self) -> Vec<u8> {
        let mut bytes = self.number.to_le_bytes().to_vec();
        bytes.resize(self.size, 0);
        bytes
    }

    pub(crate) fn of(bytes: &[u8]) -> Self {
        let number = u64::from_le_bytes(*bytes.first_chunk().unwrap());
        let size = bytes.len();
        Self { number, size }
    }
}

pub(crate) fn open_id(number: u64) -> OpenId {
    OpenId(Uuid::from_u64_pair(TENANT_MARK, number))
}

pub(crate) fn tenant_of_token(label: &str) -> &str {
    label.split_once('-').map_or(label, |(tenant, _)| tenant)
}

impl Operation {
    /// The session in which this operation acts.
    pub(crate) fn session(&self) -> Option<SessionId> {
        match self {
            Self::Read(Read::Session(id) | Read::KeepAlive(id) | Read::Certify(id, ..))
            | Self::Write(
                Write::Close(id)
                | Write::Acquire { session: id, .. }
                | Write::AcquireMany { session: id, .. }
                | Write::CancelWait(id, ..)
                | Write::Release(id, ..)
                | Write::Transfer(id, ..)
                | Write::Record { session: id, .. },
            ) => Some(*id),
            _ => None,
        }
    }
}

/// The name of a variant.
pub(crate) fn name(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}
