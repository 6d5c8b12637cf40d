//! The state and the helpers that the cases share: new scopes, requests and comparisons.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use epoch_core::{Epoch, Reason, Scope, error_chain};

use super::issuer::SuiteIssuer;
use super::resource::{Answer, Change, Failure, Request, Resource, State, Write};

/// The longest wait for anything. Reaching it means that something hangs.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// How often the suite polls the resource.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct SuiteRun<'a> {
    pub(super) resource: &'a dyn Resource,
    pub(super) issuer: SuiteIssuer,
    pub(super) interleavings: u64,
    /// How many scopes have been handed out.
    pub(super) scopes: u64,
}

/// A scope and a certificate, from which requests are made.
#[derive(Debug, Clone)]
pub(super) struct ScopeWriter {
    pub(super) scope: Scope,
    pub(super) certificate: Option<String>,
}

impl SuiteRun<'_> {
    /// A scope that nothing has used.
    pub(super) fn scope(&mut self) -> Result<Scope, Failure> {
        self.scopes += 1;
        Ok(Scope::parse(&format!("conformance/{}", self.scopes))?)
    }

    /// Returns a writer for this epoch, whose holder is `worker-<epoch>`.
    pub(super) fn writer(&self, scope: &Scope, epoch: u64) -> Result<ScopeWriter, Failure> {
        let fence = self.issuer.fence(epoch, Some(&format!("worker-{epoch}")))?;
        Ok(ScopeWriter::new(
            scope,
            self.issuer.certificate(scope, fence)?,
        ))
    }

    /// Returns a new scope, and writers that hold its epochs 41 and 42.
    pub(super) fn old_and_new(&mut self) -> Result<(Scope, ScopeWriter, ScopeWriter), Failure> {
        let scope = self.scope()?;
        let old = self.writer(&scope, 41)?;
        let new = self.writer(&scope, 42)?;
        Ok((scope, old, new))
    }

    /// Begins the next incarnation, and makes the resource adopt its bundle.
    pub(super) fn restore(&mut self) -> Result<(), Failure> {
        self.issuer.restore()?;
        self.resource.adopt(self.issuer.bundle())
    }

    /// Sends a request without pauses, and resends it after each conflict.
    pub(super) fn send(&self, request: &Request) -> Result<Answer, Failure> {
        let start = now();
        while start.elapsed() < WAIT_MAX {
            match self.resource.send(request, Arc::new(|| ()))? {
                Answer::Conflict => thread::sleep(POLL_INTERVAL),
                answer => return Ok(answer),
            }
        }
        Err(format!("a request met only conflicts for {WAIT_MAX:?}").into())
    }

    pub(super) fn expect(
        &self,
        what: &str,
        request: &Request,
        expected: &Answer,
    ) -> Result<(), Failure> {
        same(what, &self.send(request).map_err(within(what))?, expected)
    }

    /// Appends a payload, and checks that the write is admitted with this revision.
    pub(super) fn append(
        &self,
        by: &ScopeWriter,
        payload: &str,
        revision: u64,
    ) -> Result<(), Failure> {
        let what = format!("the write of {payload:?}");
        self.expect(&what, &by.append(payload), &admitted(payload, revision))
    }

    /// Builds a `State` whose fence is in the current incarnation.
    pub(super) fn state(
        &self,
        epoch: u64,
        revision: u64,
        entries: &[&str],
    ) -> Result<State, Failure> {
        Ok(State {
            fence: Some((self.issuer.incarnation(), Epoch::new(epoch)?)),
            revision,
            entries: entries.iter().map(|&payload| payload.to_owned()).collect(),
        })
    }

    /// Checks the fence and the entries of a scope that has only been appended to.
    pub(super) fn expect_entries(
        &self,
        scope: &Scope,
        epoch: u64,
        entries: &[&str],
    ) -> Result<(), Failure> {
        let expected = self.state(epoch, u64::try_from(entries.len())?, entries)?;
        same("the state", &self.resource.read(scope)?, &expected)
    }
}

impl ScopeWriter {
    pub(super) fn new(scope: &Scope, certificate: String) -> Self {
        Self {
            scope: scope.clone(),
            certificate: Some(certificate),
        }
    }

    pub(super) fn barrier(&self) -> Request {
        Request {
            scope: self.scope.clone(),
            certificate: self.certificate.clone(),
            write: None,
        }
    }

    /// Appends `payload`, which is also the intent id.
    pub(super) fn append(&self, payload: &str) -> Request {
        self.write(payload, |_| ())
    }

    /// Like [`append`](Self::append), with some fields changed.
    pub(super) fn write(&self, payload: &str, adjust: impl FnOnce(&mut Write)) -> Request {
        let mut write = Write {
            intent_id: Some(payload.to_owned()),
            payload: payload.to_owned(),
            expected_revision: None,
            change: Change::Append,
            outcome: outcome(payload),
        };
        adjust(&mut write);
        Request {
            write: Some(write),
            ..self.barrier()
        }
    }

    /// Sends `payload` again with another outcome, which a replay must not return.
    pub(super) fn retry(&self, payload: &str) -> Request {
        self.write(payload, |write| write.outcome = b"second effect".to_vec())
    }
}

/// Returns the outcome of writing `payload`. It includes a NUL and invalid UTF-8, because a guard
/// must store outcomes as arbitrary bytes.
fn outcome(payload: &str) -> Vec<u8> {
    [b"\0\xff", payload.as_bytes()].concat()
}

pub(super) fn admitted(payload: &str, revision: u64) -> Answer {
    Answer::Admitted {
        revision,
        outcome: outcome(payload),
        replayed: false,
    }
}

pub(super) fn replayed(payload: &str, revision: u64) -> Answer {
    Answer::Admitted {
        revision,
        outcome: outcome(payload),
        replayed: true,
    }
}

pub(super) fn refused(reason: Reason) -> Answer {
    Answer::Refused {
        reason,
        intent_recorded: false,
    }
}

pub(super) fn superseded(intent_recorded: bool) -> Answer {
    Answer::Refused {
        reason: Reason::EpochSuperseded,
        intent_recorded,
    }
}

pub(super) fn same<T: PartialEq + Debug>(
    what: &str,
    found: &T,
    expected: &T,
) -> Result<(), Failure> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{what}: expected {expected:?}, found {found:?}").into())
}

/// Prefixes a failure with where it happened.
pub(super) fn within(place: impl std::fmt::Display) -> impl FnOnce(Failure) -> Failure {
    move |failure| format!("{place}: {}", error_chain(&*failure)).into()
}

pub(super) fn panicked(panic: &(dyn Any + Send)) -> Failure {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panicked: {}", text.unwrap_or("no message")).into()
}

#[expect(clippy::disallowed_methods, reason = "times a test, not a lease")]
pub(super) fn now() -> Instant {
    Instant::now()
}
