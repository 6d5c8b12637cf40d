//! What a block asks for, and the session in which it gets that: one scope, any one of a set, or
//! all of a list.

use std::time::Duration;

use epoch_client::{
    Acquire, Error, Grant, NewSession, OpenOptions, PendingGrant, PendingGrants, Scope, ScopeSet,
    Session, Waitable,
};
use epoch_core::{Holder, TaskAttempt};
use pyo3::prelude::*;

use crate::attempt;
use crate::client::duration;
use crate::cluster::SharedNativeClient;
use crate::error::ErrorDetail;

/// A parsed set of scopes. All blocks that wait for it share its names.
#[pyclass(frozen, module = "epochd._native", name = "ScopeSet")]
#[derive(Debug)]
pub(crate) struct NativeScopeSet(ScopeSet);

#[pymethods]
impl NativeScopeSet {
    #[new]
    fn new(names: Vec<String>) -> Result<Self, ErrorDetail> {
        ScopeSet::parse(names).map(Self).map_err(ErrorDetail::usage)
    }

    fn contains(&self, scope: &str) -> bool {
        Scope::parse(scope).is_ok_and(|scope| self.0.contains(&scope))
    }

    /// Names the set briefly, for messages.
    fn title(&self) -> String {
        self.0.to_string()
    }
}

/// The attributes of `epochd._arguments.GrantArguments`; durations in seconds.
#[derive(FromPyObject)]
pub(crate) struct GrantArguments {
    any_of: Option<Py<NativeScopeSet>>,
    ttl: f64,
    wait: f64,
    stall_limit: Option<f64>,
    lock_delay: f64,
    metadata: String,
    audience: Vec<String>,
    signatures: u32,
    task: Option<String>,
    attempt: Option<i128>,
    forget_attempt: bool,
}

#[derive(Debug)]
enum Wanted {
    One(Scope),
    Any(ScopeSet),
    All(Vec<Scope>),
}

#[derive(Debug)]
pub(crate) struct LeaseRequest {
    wanted: Wanted,
    pub(crate) open: OpenOptions,
    attempt: Option<TaskAttempt>,
    forget_attempt: bool,
    wait: Duration,
    lock_delay: Duration,
    metadata: String,
    audience: Vec<String>,
    signatures: u32,
}

impl LeaseRequest {
    /// `scopes` has each lease's scope. It is not read if the arguments have a set.
    pub(crate) fn parse(arguments: GrantArguments, scopes: &[&str]) -> Result<Self, ErrorDetail> {
        let parse = |scope: &&str| Scope::parse(scope).map_err(ErrorDetail::usage);
        let wanted = match (&arguments.any_of, scopes) {
            (Some(set), _) => Wanted::Any(set.get().0.clone()),
            (None, [scope]) => Wanted::One(parse(scope)?),
            (None, _) => Wanted::All(scopes.iter().map(parse).collect::<Result<_, _>>()?),
        };
        let attempt = match (&arguments.task, arguments.attempt) {
            (Some(task), Some(number)) => Some(attempt::parse(task, number)?),
            (None, None) => None,
            _ => return Err(ErrorDetail::usage("give both task and attempt, or neither")),
        };
        let mut open = OpenOptions::new(duration(arguments.ttl)?);
        open.stall_limit = arguments.stall_limit.map(duration).transpose()?;
        let wait = match arguments.wait.is_infinite() {
            true => Duration::MAX,
            false => duration(arguments.wait)?,
        };
        Ok(Self {
            wanted,
            open,
            attempt,
            forget_attempt: arguments.forget_attempt,
            wait,
            lock_delay: duration(arguments.lock_delay)?,
            metadata: arguments.metadata,
            audience: arguments.audience,
            signatures: arguments.signatures,
        })
    }

    /// Opens the session. It never waits in a queue.
    pub(crate) async fn open(&self, shared: &SharedNativeClient) -> Result<Pending, Error> {
        let client = &shared.client;
        let open_as = |holder: Holder| async move {
            let options = self.open.clone();
            match &self.wanted {
                Wanted::One(scope) => self.open_one(client.hold(scope, &holder, options)).await,
                Wanted::Any(set) => self.open_one(client.hold_any(set, &holder, options)).await,
                Wanted::All(scopes) => {
                    let acquire = self.with_terms(client.hold_many(scopes, &holder, options));
                    Ok(Pending::All(Box::new(Box::pin(acquire.open()).await?)))
                }
            }
        };
        shared.holder.open(client, open_as).await
    }

    async fn open_one<Of: Waitable>(
        &self,
        acquire: Acquire<Of, NewSession>,
    ) -> Result<Pending, Error> {
        let opening = self.with_terms(acquire).wait(self.wait).open();
        Ok(Pending::One(Box::new(Box::pin(opening).await?)))
    }

    fn with_terms<Of>(&self, acquire: Acquire<Of, NewSession>) -> Acquire<Of, NewSession> {
        let acquire = acquire
            .lock_delay(self.lock_delay)
            .metadata(self.metadata.as_str())
            .audience(&self.audience)
            .signatures(self.signatures);
        match self.attempt.clone() {
            Some(attempt) => acquire.attempt(attempt).forget_attempt(self.forget_attempt),
            None => acquire,
        }
    }
}

/// An open session whose acquire may not have been answered yet.
#[derive(Debug)]
pub(crate) enum Pending {
    One(Box<PendingGrant>),
    All(Box<PendingGrants>),
}

impl Pending {
    /// The latest session: a wait replaces a session that lapses.
    pub(crate) fn session(&self) -> &Session {
        match self {
            Self::One(pending) => pending.session(),
            Self::All(pending) => pending.session(),
        }
    }

    /// Returns one grant for each lease.
    pub(crate) async fn granted(&mut self) -> Result<Vec<Grant>, Error> {
        match self {
            Self::One(pending) => Ok(vec![pending.granted().await?]),
            Self::All(pending) => pending.granted().await,
        }
    }
}
