//! Watching scopes: each event once and in order, across reconnects and failovers.

mod compaction;
mod follow;

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use backon::ExponentialBackoff;
use epoch_core::{Cursor, Reason, Scope};
use epoch_proto::v1;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use tokio::time::{Instant, timeout_at};
use tonic::{Status, Streaming};

use self::compaction::CompactionCheck;
pub use self::follow::{CurrentHolder, Follow};
use crate::client::Client;
use crate::error::Error;
use crate::event::Event;
use crate::transport::channel::Channel;
use crate::transport::pool::RemoteNode;
use crate::transport::retry::{TryOutcome, backoff};
use crate::transport::status::{describe, to_error, within};
use crate::wire::{self, WireError};

/// A node reports its log position about once a second. After this much silence it counts as cut
/// off or stopped, and the watch moves to the next node.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// What is watched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Watched {
    /// Every scope.
    All,
    /// This scope only.
    Scope(Scope),
    /// Scopes that begin with this text, byte by byte.
    Prefix(String),
}

/// The events after a cursor, each once and in log order, across failures of nodes and connections.
///
/// A watch reads at most one answer ahead. A slow reader falls behind on the node, and gets
/// `WATCH_COMPACTED` once the node has dropped the events that follow.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    watched: Watched,
    /// The cursor up to which everything has been received.
    after: Option<Cursor>,
    /// Whether a stream without a cursor begins with the scope's current state.
    wants_current: bool,
    /// The unread events of the latest answer.
    received: VecDeque<Event>,
    stream: Option<(Arc<RemoteNode>, OpenWatchStream)>,
    opening: Option<(Arc<RemoteNode>, OpeningStream)>,
    /// When the wait for the stream's next answer began.
    waiting_since: Option<Instant>,
    compaction: CompactionCheck,
}

impl Client {
    /// Watches scopes, starting right after the cursor of an event or a list. Without a cursor, the
    /// watch sees everything that happens after this call returns, and no write that was
    /// acknowledged before it began.
    pub async fn watch(&self, watched: Watched, after: Option<Cursor>) -> Result<Watch, Error> {
        let mut watch = Watch::new(self.clone(), watched, after);
        if after.is_none() {
            // Wait for the first answer: until that gives a cursor, a reconnect could not resume.
            watch.receive().await?;
        }
        Ok(watch)
    }
}

impl Watch {
    fn new(client: Client, watched: Watched, after: Option<Cursor>) -> Self {
        Self {
            client,
            watched,
            after,
            wants_current: false,
            received: VecDeque::new(),
            stream: None,
            opening: None,
            waiting_since: None,
            compaction: CompactionCheck::default(),
        }
    }

    /// The next event. Cancel-safe: dropping the future loses nothing.
    ///
    /// # Errors
    /// `WATCH_COMPACTED` if no reachable node has the following events: list the scopes, and watch
    /// after that list's cursor. Unavailable if no node answered within a call's deadline: calling
    /// again resumes the watch. Any other refusal.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.received.pop_front() {
                return Ok(event);
            }
            self.receive().await?;
        }
    }

    /// Returns the log position up to which everything has been received, including events of other
    /// scopes. To resume in another process, use the cursor of the last event that you processed.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.after
    }

    /// Receives one answer, and queues its events.
    async fn receive(&mut self) -> Result<(), Error> {
        let answer = self.next_answer().await?;
        self.accept(answer).map_err(|fault| {
            // After a malformed answer, a new stream requests its events again.
            self.stream = None;
            Error::malformed("Watch", fault)
        })
    }

    /// The next answer, over a new stream if need be.
    async fn next_answer(&mut self) -> Result<v1::WatchResponse, Error> {
        let deadline = Instant::now() + self.client.transport().options.deadline + SILENCE_MAX;
        let mut pauses = backoff();
        loop {
            let (node, status) = match self.try_once().await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };
            self.stream = None;
            self.failed(&node, status, deadline, &mut pauses).await?;
        }
    }

    /// Handles a failed try, and pauses before the next one. An error ends the call.
    // Takes `&mut self` because a watch is not `Sync`, and this future must be `Send`.
    async fn failed(
        &mut self,
        node: &Arc<RemoteNode>,
        status: Status,
        deadline: Instant,
        pauses: &mut ExponentialBackoff,
    ) -> Result<(), Error> {
        let pool = self.client.transport().pool();
        let outcome = pool.failed(node, &status);
        if epoch_proto::reason_of(&status) == Some(Reason::WatchCompacted) {
            self.compaction.compacted(node, status.clone());
        } else {
            self.compaction.unserved(node);
            if matches!(outcome, TryOutcome::Refused | TryOutcome::Failed) {
                return Err(to_error(&status));
            }
        }
        let pause = pauses.next().unwrap_or_default();
        let is_late = Instant::now() + pause >= deadline;
        if let Some(compacted) = self.compaction.last()
            && (is_late || self.compaction.next(pool.known()).is_none())
        {
            let error = to_error(compacted);
            self.compaction = CompactionCheck::default();
            return Err(error);
        }
        if is_late {
            let nodes = pool.authorities();
            let message = format!("no node of {nodes} serves the watch: {}", describe(&status));
            return Err(Error::unavailable(epoch_proto::reason_of(&status), message));
        }
        tracing::debug!(node = %node.endpoint, error = status.message(), "resuming the watch");
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// The stream's next answer. Opens a stream if there is none.
    async fn try_once(&mut self) -> Result<v1::WatchResponse, (Arc<RemoteNode>, Status)> {
        let (node, stream) = match &mut self.stream {
            Some(open) => open,
            None => {
                // The opening future is stored in `self`, so that a caller who polls with short
                // time-outs makes progress.
                let (node, opening) = self.opening.get_or_insert_with(|| {
                    let pool = self.client.transport().pool();
                    let next = self.compaction.next(pool.known());
                    let node = next.unwrap_or_else(|| pool.pick());
                    let request = request(&self.watched, self.after, self.wants_current);
                    let opening = open(self.client.clone(), request, Arc::clone(&node));
                    (node, OpeningStream(Box::pin(opening)))
                });
                let node = Arc::clone(node);
                let opened = opening.0.as_mut().await;
                self.opening = None;
                match opened {
                    Ok(stream) => self.stream.insert((node, stream)),
                    Err(status) => return Err((node, status)),
                }
            }
        };
        // The silence is measured across cancelled calls, so that a caller who polls with short
        // time-outs also leaves a silent node.
        let waiting_since = *self.waiting_since.get_or_insert_with(Instant::now);
        let answer = timeout_at(waiting_since + SILENCE_MAX, stream.answers.message()).await;
        self.waiting_since = None;
        let answer = match answer {
            Ok(Ok(Some(answer))) => return Ok(answer),
            Ok(Ok(None)) => Status::unavailable("the node ended the watch"),
            Ok(Err(status)) => status,
            Err(_elapsed) => Status::deadline_exceeded("the node stopped sending"),
        };
        Err((Arc::clone(node), answer))
    }

    /// Queues an answer's new events. A lagging node never moves the cursor back.
    fn accept(&mut self, answer: v1::WatchResponse) -> Result<(), WireError> {
        let events = answer.events.into_iter().map(Event::from_wire);
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let cursor: Cursor = wire::parse(&answer.cursor)?;
        let before = self.after;
        for event in events {
            if self.after < Some(event.cursor) {
                self.after = Some(event.cursor);
                self.received.push_back(event);
            }
        }
        self.after = self.after.max(Some(cursor));
        // Reset the compaction check only if the cursor has advanced. An empty answer proves
        // nothing: a node whose log never reaches the cursor sends empty answers for a while before
        // it refuses.
        if self.after > before {
            self.compaction = CompactionCheck::default();
        }
        Ok(())
    }
}

fn request(watched: &Watched, after: Option<Cursor>, wants_current: bool) -> v1::WatchRequest {
    let (scope, prefix) = match watched {
        Watched::All => ("", ""),
        Watched::Scope(scope) => (scope.as_str(), ""),
        Watched::Prefix(prefix) => ("", prefix.as_str()),
    };
    v1::WatchRequest {
        scope: scope.to_owned(),
        prefix: prefix.to_owned(),
        after: after.map(|cursor| cursor.to_string()),
        current: wants_current && after.is_none(),
    }
}

async fn open(
    client: Client,
    request: v1::WatchRequest,
    node: Arc<RemoteNode>,
) -> Result<OpenWatchStream, Status> {
    let transport = client.transport();
    let looked_up = client.look_up_endpoints().await;
    looked_up.map_err(|error| Status::unavailable(error.to_string()))?;
    let channel = node.long_call_channel();
    let mut service = EpochServiceClient::new(Channel::clone(&channel));
    let response = within(transport.options.attempt_timeout, service.watch(request)).await?;
    transport.pool().answered(&node, response.metadata());
    Ok(OpenWatchStream {
        answers: response.into_inner(),
        _channel: channel,
    })
}

#[derive(Debug)]
struct OpenWatchStream {
    answers: Streaming<v1::WatchResponse>,
    _channel: Arc<Channel>,
}

struct OpeningStream(Pin<Box<dyn Future<Output = Result<OpenWatchStream, Status>> + Send>>);

impl fmt::Debug for OpeningStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpeningStream")
    }
}
