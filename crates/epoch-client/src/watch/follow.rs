//! Following the holder of one scope, such as a leader.
//!
//! Invariant: the scope's state and the cursor of the events after it come in one answer. So no
//! change can fall between the two.

use epoch_core::{Epoch, Holder, Reason, Scope, SessionHash};
use epoch_proto::v1;

use super::{Watch, Watched};
use crate::client::Client;
use crate::error::Error;
use crate::event::{Event, EventKind};
use crate::transport::retry::RESTART_PAUSE;
use crate::wire::{self, WireError};

/// The holder of a scope, as [`Follow`] reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CurrentHolder {
    /// The holder's name.
    pub holder: Holder,
    /// The holder's session.
    pub session: SessionHash,
    /// The grant's epoch.
    pub epoch: Epoch,
    /// The text that the holder gave with the grant, such as its address.
    pub metadata: String,
    /// When the grant was made, by the cluster's clock, in milliseconds since 1970.
    pub granted_ms: u64,
}

/// The holder of one scope, now and after each change. It is a hint: by the time you act on it,
/// the holder may have lost the scope.
#[derive(Debug)]
pub struct Follow {
    watch: Watch,
    /// The state that `next` returned last. `None` until it has returned one.
    reported: Option<Option<CurrentHolder>>,
}

impl Client {
    /// Follows the holder of a scope. Nothing is sent before the first [`Follow::next`].
    #[must_use]
    pub fn follow(&self, scope: &Scope) -> Follow {
        Follow {
            watch: from_current_state(self.clone(), Watched::Scope(scope.clone())),
            reported: None,
        }
    }
}

fn from_current_state(client: Client, watched: Watched) -> Watch {
    let mut watch = Watch::new(client, watched, None);
    watch.wants_current = true;
    watch
}

impl Follow {
    /// Returns the scope's holder, or `None` if it has none. The first call returns the current
    /// state, and each later call waits for a different one. A scope that passes straight to a
    /// waiter does not show as `None` in between.
    ///
    /// If the cluster no longer has the following events, as after a restore, this continues from
    /// the current state. It outlasts outages. Cancel-safe: dropping the future loses nothing.
    ///
    /// # Errors
    /// Unavailable only if this client has never reached the cluster. `UNIMPLEMENTED` if the nodes
    /// are older than version 0.3.0. Any other refusal.
    pub async fn next(&mut self) -> Result<Option<CurrentHolder>, Error> {
        loop {
            let state = match self.watch.cursor() {
                None => self.current_state().await,
                Some(_) => self.next_state().await,
            };
            match state {
                Ok(state) if self.reported.as_ref() == Some(&state) => continue,
                Ok(state) => return Ok(self.reported.insert(state).clone()),
                Err(error) if self.watch.client.is_outage(&error) => {
                    tracing::debug!(%error, "the cluster is unavailable; following goes on");
                }
                Err(error) => {
                    let client = self.watch.client.clone();
                    self.watch = from_current_state(client, self.watch.watched.clone());
                    if error.reason() != Some(Reason::WatchCompacted) {
                        return Err(error);
                    }
                }
            }
            tokio::time::sleep(RESTART_PAUSE).await;
        }
    }

    async fn current_state(&mut self) -> Result<Option<CurrentHolder>, Error> {
        let mut answer = self.watch.next_answer().await?;
        let is_state = |event: &v1::Event| matches!(event.kind.as_str(), "held" | "free");
        if !answer.events.first().is_some_and(is_state) {
            return Err(node_too_old());
        }
        let event = answer.events.remove(0);
        let held = (event.kind == "held").then(|| {
            let kind = EventKind::Granted.as_str().to_owned();
            let event = Event::from_wire(v1::Event { kind, ..event });
            CurrentHolder::granted_by(event.map_err(malformed)?)
        });
        let state = held.transpose()?;
        self.watch.after = Some(wire::parse(&answer.cursor).map_err(malformed)?);
        Ok(state)
    }

    async fn next_state(&mut self) -> Result<Option<CurrentHolder>, Error> {
        loop {
            let event = self.watch.next().await?;
            if matches!(event.kind, EventKind::Granted | EventKind::Transferred) {
                return CurrentHolder::granted_by(event).map(Some);
            }
            // If the same answer has a later event, the scope may never have been free.
            if self.watch.received.is_empty() {
                return Ok(None);
            }
        }
    }
}

impl CurrentHolder {
    fn granted_by(event: Event) -> Result<Self, Error> {
        let grantee = event.holder.zip(event.session);
        let (holder, session) = grantee.ok_or_else(|| malformed(WireError::NoHolder))?;
        // During a rolling upgrade, the watch may have moved to a node that sends no time and no
        // metadata.
        let granted_ms = event.granted_ms.ok_or_else(node_too_old)?;
        Ok(Self {
            holder,
            session,
            epoch: event.epoch,
            metadata: event.metadata.unwrap_or_default(),
            granted_ms,
        })
    }
}

fn node_too_old() -> Error {
    Error::node_too_old("the scope's holder cannot be followed")
}

fn malformed(fault: WireError) -> Error {
    Error::malformed("Watch", fault)
}
