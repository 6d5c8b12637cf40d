//! The terms in which tenants, the log and the model are compared.

use epoch_core::{OpenId, Scope, SessionHash, SessionId};
use epoch_machine::{Command, SessionKey};
use uuid::Uuid;

use crate::Millis;
use crate::model::Model;

/// The tenants' scopes begin with this.
pub(crate) const PREFIX: &str = "api/";
/// The first half of the tenants' open ids.
const TENANT_MARK: u64 = 7;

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
        scope: Scope,
        lock_delay: Millis,
        waits: bool,
        reissues: bool,
    },
    AcquireMany {
        session: SessionId,
        request: u64,
        scopes: Vec<Scope>,
    },
    CancelWait(SessionId, u64, Scope),
    Release(SessionId, Scope, u64),
    Transfer(SessionId, Scope, u64, SessionHash),
    /// By this tenant, and only at this epoch.
    Revoke(String, Scope, Option<u64>),
    /// Without a value, a delete. The intent is named after the value.
    Record {
        session: SessionId,
        scope: Scope,
        epoch: u64,
        value: Option<Value>,
        expected: Option<u64>,
        has_intent: bool,
    },
    /// A token's label is its tenant, a dash and a number. It is also its secret.
    AddToken(String),
    RemoveToken(String),
    Permit(String),
    Forbid(String),
    // The leader's timers.
    Expire(SessionId),
    EndWait(SessionId, u64),
    EndDelay(Scope, u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Whether anything changed.
    Done(bool),
    Opened(SessionId),
    /// With whether the certificates name the holder's key.
    Granted {
        epochs: Vec<u64>,
        has_key: bool,
    },
    /// Only the model answers this.
    Waiting,
    Epoch(u64),
    Written(u64),
    Replayed(u64),
    Scope {
        held: Option<(u64, SessionHash)>,
        is_delayed: bool,
        queue: Vec<SessionHash>,
    },
    /// Held scopes with their epochs, and those that are waited for.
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
    /// The session that it acts in.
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

impl Write {
    /// What a command in the log asks for, if it concerns the tenants.
    pub(crate) fn of(command: Command, model: &Model) -> Option<Self> {
        let is_theirs = |id: &OpenId| id.0.as_u64_pair().0 == TENANT_MARK;
        let session = |key: SessionKey| model.session_at(key.index, key.offset);
        let write = match command {
            Command::Open(command) if is_theirs(&command.open_id) => Self::Open {
                open_id: command.open_id,
                tenant: command.principal?.to_string(),
                has_key: command.holder_key.is_some(),
            },
            Command::Close(command) => Self::Close(command.session),
            Command::Acquire(command) => Self::Acquire {
                session: command.session,
                request: command.request_id.get(),
                scope: command.scope,
                lock_delay: command.terms.lock_delay.ms(),
                waits: !command.wait.is_zero(),
                reissues: command.reissue,
            },
            Command::AcquireMany(command) => Self::AcquireMany {
                session: command.session,
                request: command.request_id.get(),
                scopes: command.scopes.iter().cloned().collect(),
            },
            Command::CancelWait(command) => {
                Self::CancelWait(command.session, command.request_id.get(), command.scope)
            }
            Command::Release(command) => {
                Self::Release(command.session, command.scope, command.epoch.get())
            }
            Command::Transfer(command) => Self::Transfer(
                command.session,
                command.scope,
                command.epoch.get(),
                command.to,
            ),
            Command::Revoke(command) => Self::Revoke(
                command.by?.to_string(),
                command.scope,
                command.epoch.map(u64::from),
            ),
            Command::WriteRecord(command) => Self::Record {
                session: command.session,
                scope: command.scope,
                epoch: command.epoch.get(),
                value: command.value.map(|value| Value::of(value.as_bytes())),
                expected: command.expected_revision,
                has_intent: command.intent.is_some(),
            },
            Command::AddToken(command) if command.by.is_some() => {
                Self::AddToken(command.label.to_string())
            }
            Command::RemoveToken(command) => Self::RemoveToken(command.label.to_string()),
            Command::GrantPermission(command)
                if command.permission.prefix.to_string() == PREFIX =>
            {
                Self::Permit(command.permission.principal.to_string())
            }
            Command::RevokePermission(command) => Self::Forbid(command.principal.to_string()),
            Command::Expire(command) => Self::Expire(session(command.session)?),
            Command::EndWait(command) => {
                Self::EndWait(session(command.session)?, command.request_id.get())
            }
            Command::EndDelay(command) if command.scope.as_str().starts_with(PREFIX) => {
                Self::EndDelay(command.scope, command.epoch.get())
            }
            _ => return None,
        };
        let acts_in = Operation::Write(write.clone()).session();
        acts_in
            .is_none_or(|id| is_theirs(&id.open_id))
            .then_some(write)
    }
}

/// The name of a variant.
pub(crate) fn name(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}
