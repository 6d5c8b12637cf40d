//! A bounded ring of the latest grant events, and its readers. Every node has one, because every
//! node applies the log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{AttemptNumber, Cursor, Epoch, Holder, Scope, SessionId};
use epochd_consensus::clock;
use epochd_history::Cause;
use epochd_machine::{GrantEvent, GrantEventKind, Metadata};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::bounds;
use crate::pacer::{PAUSE_MAX, Pacer};

/// The ring's capacity. It takes 9 to 16 MB, not counting names and metadata, and holds a few seconds of events
/// on the busiest cluster.
fn events_max() -> usize {
    if bounds::are_tiny() { 8 } else { 100_000 }
}

/// The most events that a search looks at. The search holds the ring's lock, which blocks applying
/// entries.
const SEARCHED_MAX: usize = 10_000;
/// The most events in one batch.
const BATCH_MAX: usize = 512;
/// The most bytes of names and metadata in one batch. The limit matters because a few batches stay in the node's
/// memory for each client that has stopped reading.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// A reader with more unread events than this must take turns with other such readers.
const UNREAD_WITHOUT_TURN_MAX: usize = 64;
/// If the node's readers, taken together, wake more often than once in this interval, each of them
/// pauses between its reads. Many watches of a busy prefix would otherwise saturate the node.
const READ_INTERVAL: Duration = Duration::from_micros(50);

/// What the ring keeps of a [`GrantEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchEvent {
    /// The event's position in the log.
    pub cursor: Cursor,
    /// The cluster's time, in milliseconds since 1970.
    pub time_ms: u64,
    /// What happened.
    pub kind: GrantEventKind,
    /// The scope that the event concerns.
    pub scope: Scope,
    /// See [`GrantEvent::epoch`].
    pub epoch: Epoch,
    /// The epoch of the grant that the event ended, if any.
    pub ended: Option<Epoch>,
    /// Why the grant in `ended` ended.
    pub cause: Option<Cause>,
    /// If a higher attempt of the holder's task ended the grant, the number of that attempt.
    pub replaced_by: Option<AttemptNumber>,
    /// See [`GrantEvent::who`].
    pub who: Option<Arc<(Holder, SessionId)>>,
    /// The metadata of the grant of `who`.
    pub metadata: Metadata,
}

impl WatchEvent {
    /// Converts an event. To save memory, consecutive events of one session share one copy of its
    /// holder and id.
    pub fn new(event: GrantEvent, previous: Option<&Self>) -> Self {
        let previous = previous.and_then(|previous| previous.who.as_ref());
        Self {
            cursor: event.cursor,
            time_ms: event.time_ms,
            kind: event.kind,
            scope: event.scope,
            epoch: event.epoch,
            ended: event.ended,
            cause: event.cause,
            replaced_by: event.replaced_by,
            metadata: event.metadata,
            who: event.who.map(|who| match previous {
                // A resume can give the same session another holder.
                Some(same) if **same == who => Arc::clone(same),
                _ => Arc::new(who),
            }),
        }
    }
}

/// The scopes that a watch covers.
#[derive(Debug, Clone)]
pub enum WatchFilter {
    /// Exactly this scope.
    Scope(Scope),
    /// Every scope with this prefix. The empty prefix covers all scopes.
    Prefix(String),
}

impl WatchFilter {
    fn matches(&self, event: &WatchEvent) -> bool {
        match self {
            Self::Scope(scope) => event.scope == *scope,
            Self::Prefix(prefix) => event.scope.as_str().starts_with(prefix.as_str()),
        }
    }
}

/// The events after a cursor were dropped, or were never known on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the events after this cursor are gone: the oldest known event comes after {oldest}")]
pub struct EventsDropped {
    oldest: Cursor,
}

/// The writing side of the ring.
#[derive(Debug, Clone, Default)]
pub struct Watches {
    ring: Arc<Mutex<EventRing>>,
    /// The cursor of the latest event, or of the end of a skipped range.
    latest: watch::Sender<Cursor>,
}

#[derive(Debug, Default)]
struct EventRing {
    /// The events, sorted by cursor.
    events: VecDeque<WatchEvent>,
    /// The ring has every event after this cursor.
    before: Cursor,
    /// The last log index that was published or skipped.
    applied: u64,
    reads: Pacer,
    turns: Arc<tokio::sync::Mutex<()>>,
}

impl Watches {
    fn ring(&self) -> MutexGuard<'_, EventRing> {
        self.ring.lock()
    }

    /// Adds the events of the log entry at `index`, in order.
    pub fn publish(&self, index: u64, events: Vec<GrantEvent>) {
        let mut ring = self.ring();
        ring.applied = index;
        // Reserve the full capacity at once. That costs nothing, because pages take no memory until
        // they are used, whereas growing in steps would leave the outgrown buffers resident.
        let room = events_max() + 1 - ring.events.len();
        ring.events.reserve_exact(room);
        let latest = events.last().map(|event| event.cursor);
        for event in events {
            let event = WatchEvent::new(event, ring.events.back());
            ring.events.push_back(event);
            if ring.events.len() > events_max()
                && let Some(gone) = ring.events.pop_front()
            {
                ring.before = gone.cursor;
            }
        }
        drop(ring);
        // An entry without events wakes no reader.
        if let Some(latest) = latest {
            self.latest.send_replace(latest);
        }
    }

    /// Declares the events up to `index` unknown, as after a snapshot.
    pub fn skip_to(&self, index: u64) {
        let mut ring = self.ring();
        ring.events.clear();
        ring.before = end_of(index);
        ring.applied = index;
        drop(ring);
        self.latest.send_replace(end_of(index));
    }

    /// Whether the entry at `index` revoked this epoch. False if the ring no longer has its events.
    pub(crate) fn has_revoked(&self, scope: &Scope, epoch: Epoch, index: u64) -> bool {
        let ring = self.ring();
        let from = ring
            .events
            .partition_point(|event| event.cursor.index < index);
        let of_entry = ring.events.range(from..);
        of_entry
            .take_while(|event| event.cursor.index == index)
            .any(|event| {
                event.kind == GrantEventKind::Revoked
                    && event.epoch == epoch
                    && event.scope == *scope
            })
    }

    /// Returns the latest `limit` events up to the entry at `index` that are `wanted`, newest
    /// first. Looks at no more than `SEARCHED_MAX` events.
    pub fn latest(
        &self,
        index: u64,
        limit: usize,
        wanted: impl Fn(&Scope) -> bool,
    ) -> Vec<WatchEvent> {
        let ring = self.ring();
        let searched = ring.events.iter().rev().take(SEARCHED_MAX);
        let found = searched.filter(|event| event.cursor.index <= index && wanted(&event.scope));
        found.take(limit).cloned().collect()
    }

    /// Starts reading just after a cursor, or from now on.
    pub fn watch(&self, filter: WatchFilter, after: Option<Cursor>) -> WatchReader {
        let after = after.unwrap_or_else(|| end_of(self.ring().applied));
        WatchReader {
            watches: self.clone(),
            latest: self.latest.subscribe(),
            filter,
            after,
        }
    }
}

/// The cursor after all events of the entry at `index`.
pub fn end_of(index: u64) -> Cursor {
    Cursor {
        index,
        offset: u32::MAX,
    }
}

/// One watch's position in the ring. A reader stores only its cursor, so a slow reader costs no
/// memory: it either catches up from the ring, or finds that its events were dropped.
#[derive(Debug)]
pub struct WatchReader {
    watches: Watches,
    latest: watch::Receiver<Cursor>,
    /// Which events the reader returns.
    pub filter: WatchFilter,
    after: Cursor,
}

/// The result of one read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchBatch {
    /// The events, in order. Empty if no watched scope has changed.
    pub events: Vec<WatchEvent>,
    /// All events up to here have been read.
    pub cursor: Cursor,
    /// Whether the batch was cut at its size limit.
    pub more: bool,
    /// Whether the reader's cursor is ahead of this node's log.
    pub ahead: bool,
}

impl WatchReader {
    /// Returns the events since the last read, without waiting.
    pub fn read(&mut self) -> Result<WatchBatch, EventsDropped> {
        let ring = self.watches.ring();
        if self.after < ring.before {
            return Err(EventsDropped {
                oldest: ring.before,
            });
        }
        let from = ring
            .events
            .partition_point(|event| event.cursor <= self.after);
        let mut batch = WatchBatch {
            events: Vec::new(),
            // Never move the cursor back: this node may be behind the node that issued it.
            cursor: end_of(ring.applied).max(self.after),
            more: false,
            ahead: self.after.index > ring.applied,
        };
        let mut bytes = 0;
        let mut searched = ring.events.range(from..).take(SEARCHED_MAX);
        if ring.events.len() - from > SEARCHED_MAX {
            batch.cursor = searched
                .clone()
                .next_back()
                .map_or(self.after, |event| event.cursor);
            batch.more = true;
        }
        for event in &mut searched {
            if let Some(last) = batch.events.last()
                && (batch.events.len() == BATCH_MAX || bytes >= BATCH_BYTES_MAX)
            {
                batch.cursor = last.cursor;
                batch.more = true;
                break;
            }
            if self.filter.matches(event) {
                bytes += name_bytes(event);
                batch.events.push(event.clone());
            }
        }
        drop(ring);
        self.after = batch.cursor;
        Ok(batch)
    }

    /// If this reader is far behind, waits until the other readers that are far behind have had
    /// their turns. Thousands of large reads at once would delay the node's heartbeats and
    /// keepalives.
    pub async fn take_turn(&self) {
        let turns = {
            let ring = self.watches.ring();
            let recent = ring.events.iter().nth_back(UNREAD_WITHOUT_TURN_MAX);
            if recent.is_none_or(|event| event.cursor <= self.after) {
                return;
            }
            Arc::clone(&ring.turns)
        };
        // Take the turn in a separate task: a stream that nobody reads is not polled, and would
        // never end its turn.
        let turn = tokio::spawn(async move {
            let _turn = turns.lock().await;
            // Yield, so that the previous reader can run and the sockets are polled.
            tokio::task::yield_now().await;
        });
        drop(turn.await);
    }

    /// Waits until the ring has an event after this reader's cursor. On a busy node, lets events
    /// gather first.
    pub async fn changed(&mut self) {
        let pause = self
            .watches
            .ring()
            .reads
            .count(READ_INTERVAL, clock::boot());
        if !pause.is_zero() {
            tokio::time::sleep(PAUSE_MAX).await;
        }
        let after = self.after;
        // This cannot fail: `self.watches` keeps the sender alive.
        let more = self.latest.wait_for(|latest| *latest > after);
        drop(more.await);
    }
}

fn name_bytes(event: &WatchEvent) -> usize {
    let holder = event
        .who
        .as_deref()
        .map(|(holder, _)| holder.as_str().len());
    event.scope.as_str().len() + holder.unwrap_or_default() + event.metadata.as_str().len()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::events::test_events::grant_event;

    const ALL: WatchFilter = WatchFilter::Prefix(String::new());

    fn read(reader: &mut WatchReader) -> Vec<(u64, u32)> {
        let cursor = |event: &WatchEvent| (event.cursor.index, event.cursor.offset);
        reader.read().unwrap().events.iter().map(cursor).collect()
    }

    #[test]
    fn a_reader_is_woken_and_gets_each_matching_event_after_its_cursor_once() {
        let watches = Watches::default();
        watches.skip_to(3);
        let mut reader = watches.watch(ALL, None);
        assert!(reader.changed().now_or_never().is_none());
        watches.publish(4, vec![grant_event("a", 4, 1), grant_event("a/b", 4, 2)]);
        watches.publish(5, vec![]);
        watches.publish(6, vec![grant_event("b", 6, 1)]);
        assert!(reader.changed().now_or_never().is_some());
        assert_eq!(read(&mut reader), [(4, 1), (4, 2), (6, 1)]);
        assert_eq!(read(&mut reader), []);
        let after = |filter, index, offset| {
            read(&mut watches.watch(filter, Some(Cursor { index, offset })))
        };
        assert_eq!(after(ALL, 4, 1), [(4, 2), (6, 1)]);
        assert_eq!(after(ALL, 4, u32::MAX), [(6, 1)]);
        assert_eq!(after(ALL, 6, 1), []);
        let scope = WatchFilter::Scope(Scope::parse("a").unwrap());
        assert_eq!(after(scope, 4, 0), [(4, 1)]);
        let prefix = WatchFilter::Prefix("a".to_owned());
        assert_eq!(after(prefix, 4, 0), [(4, 1), (4, 2)]);
    }

    #[test]
    fn a_cursor_from_a_node_that_is_further_is_ahead_until_the_log_reaches_it() {
        let watches = Watches::default();
        assert!(!watches.watch(ALL, None).read().unwrap().ahead);
        let mut reader = watches.watch(ALL, Some(grant_event("a", 7, 1).cursor));
        assert!(reader.read().unwrap().ahead);
        watches.publish(7, vec![grant_event("a", 7, 1), grant_event("a", 7, 2)]);
        assert_eq!(read(&mut reader), [(7, 2)]);
        assert!(!reader.read().unwrap().ahead);
    }

    #[test]
    fn a_reader_whose_events_were_dropped_gets_an_error() {
        let watches = Watches::default();
        let mut slow = watches.watch(ALL, None);
        for index in 1..=9 {
            watches.publish(index, vec![grant_event("a", index, 1)]);
        }
        let oldest = grant_event("a", 1, 1).cursor;
        assert_eq!(slow.read(), Err(EventsDropped { oldest }));
        assert_eq!(
            read(&mut watches.watch(ALL, Some(oldest))).len(),
            events_max()
        );
        watches.skip_to(20);
        assert!(watches.watch(ALL, Some(oldest)).read().is_err());
        assert_eq!(read(&mut watches.watch(ALL, Some(end_of(20)))), []);
    }
}
