//! This file queues the commands that wait for a log entry, and chooses which of them go into the
//! next entry.
//!
//! Every caller waits for the entry in flight, and then for the whole entry that has its command.
//! To keep entries short and fair, connections fill an entry in turn, each up to a bounded share
//! (its "part"). While a quiet connection is writing, the parts are small. That lowers a busy
//! connection's throughput, because each entry has a fixed cost.
//!
//! Invariant: one connection's commands keep their order, and a command of the node itself
//! overtakes no other command. Otherwise a write could fall behind the removal of its credential
//! (`access/gate.rs`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::{BATCH_BYTES_MAX, BATCH_HEAD_BYTES_MAX, EncodedCommand};
use tokio::time::Instant;

/// Once this many commands are queued, a busy connection's further commands are refused at once,
/// rather than after their callers have given up. At twice this number, all commands are refused.
const QUEUE_MAX: usize = 16_384;
/// The limit on the total [weight](EncodedCommand::weight) of a batch's commands. It keeps the
/// offsets within a batch small, and the time to apply a batch short.
pub(super) const BATCH_WEIGHT_MAX: usize = 4_096;

/// The most scopes that one connection normally adds to an entry. A larger share would hardly raise
/// its throughput.
const USUAL_PART: usize = 128;
/// While a quiet connection is writing, a busy connection's base share of an entry is this many
/// scopes. Processing this many scopes takes about as long as an entry's fixed overhead. A
/// connection counts as busy if it has more commands waiting than this.
const SMALL_PART: usize = 8;
/// A connection still counts as busy for this long after its backlog is gone. Likewise, shares stay
/// small for this long after a quiet connection has written.
const REMEMBERED_FOR: Duration = Duration::from_millis(250);
/// A connection's share of an entry grows with its backlog, so that clearing the backlog takes
/// about this many entries.
const BACKLOG_ENTRIES: usize = 64;
/// Roughly how many microseconds one command adds to its entry's time. On slow disks or links, each
/// connection's share grows by the number of commands that take as long as one commit.
const COMMAND_US: u128 = 100;
/// This much of a measured commit time is not attributed to slow disks or links. It may be time
/// spent waiting for a CPU, and a busy connection causes such waiting itself.
const SCHEDULING: Duration = Duration::from_millis(3);

/// Where a command comes from. Sources take turns to fill an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The node's own commands, and changes of access. They follow all that was queued before them.
    Node,
    /// A client's connection.
    Connection {
        /// The follower that the client is connected to; `None` for this node.
        via: Option<NodeId>,
        /// The connection's number on that node.
        id: u64,
    },
}

/// A command, with the channel to its caller.
#[derive(Debug)]
pub(super) struct Queued<C> {
    pub(super) command: EncodedCommand,
    pub(super) caller: C,
    pub(super) place: QueueSlot,
}

/// A queued command's source and order of arrival.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueSlot {
    source: Source,
    /// The command's arrival number, counted over all sources.
    arrival: u64,
}

#[derive(Debug)]
pub(super) struct Turns<C> {
    /// The waiting commands of each source. Empty queues are removed.
    queues: BTreeMap<Source, VecDeque<Queued<C>>>,
    /// The sources in `queues`, in the order of their next turns.
    order: VecDeque<Source>,
    len: usize,
    arrivals: u64,
    /// When each busy connection last had more than [`SMALL_PART`] commands waiting.
    busy: BTreeMap<Source, Instant>,
    /// When a quiet connection last had a command waiting.
    quiet_seen: Option<Instant>,
}

/// Returns the most scopes that an entry takes from one connection that has no backlog.
pub(super) fn usual_part(commit_time: Duration) -> usize {
    USUAL_PART.saturating_add(hidden_by(commit_time))
}

/// Returns how many commands can be processed in the time that a commit spends waiting for disks
/// and links.
fn hidden_by(commit_time: Duration) -> usize {
    let waited = commit_time.saturating_sub(SCHEDULING);
    usize::try_from(waited.as_micros() / COMMAND_US).unwrap_or(0)
}

impl<C> Turns<C> {
    pub(super) fn new() -> Self {
        Self {
            queues: BTreeMap::new(),
            order: VecDeque::new(),
            len: 0,
            arrivals: 0,
            busy: BTreeMap::new(),
            quiet_seen: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether `source` may queue another command.
    pub(super) fn has_room_for(&self, source: Source) -> bool {
        let own = || self.queues.get(&source).map_or(0, VecDeque::len);
        self.len < QUEUE_MAX || (self.len < 2 * QUEUE_MAX && own() < SMALL_PART)
    }

    pub(super) fn push(&mut self, source: Source, command: EncodedCommand, caller: C) {
        self.arrivals += 1;
        let arrival = self.arrivals;
        self.grow(source).push_back(Queued {
            command,
            caller,
            place: QueueSlot { source, arrival },
        });
    }

    /// Puts the commands of a batch that had no effect back at the front of their queues.
    pub(super) fn put_back(&mut self, batch: Vec<Queued<C>>) {
        for queued in batch.into_iter().rev() {
            self.grow(queued.place.source).push_front(queued);
        }
    }

    /// Returns the queue of `source`. The caller must add exactly one command to it.
    fn grow(&mut self, source: Source) -> &mut VecDeque<Queued<C>> {
        self.len += 1;
        match self.queues.entry(source) {
            Entry::Occupied(queue) => queue.into_mut(),
            Entry::Vacant(place) => {
                self.order.push_back(source);
                place.insert(VecDeque::new())
            }
        }
    }

    /// Takes the commands of the next entry: at least one, if any waits.
    pub(super) fn take_batch(&mut self, now: Instant, commit_time: Duration) -> Vec<Queued<C>> {
        let part = self.part(now, commit_time);
        let mut turns: VecDeque<_> = std::mem::take(&mut self.order)
            .into_iter()
            .map(|source| {
                let backlog = self.queues.get(&source).map_or(0, VecDeque::len);
                (source, part.max(backlog / BACKLOG_ENTRIES))
            })
            .collect();
        let mut batch = Vec::new();
        let mut room = BATCH_BYTES_MAX - BATCH_HEAD_BYTES_MAX;
        let mut weight = 0;
        while weight < BATCH_WEIGHT_MAX
            && let Some((source, part_left)) = turns.pop_front()
        {
            let Some(next) = self.first_of(source) else {
                continue;
            };
            // An empty batch always takes the command: a single command is far below the size
            // limit.
            if next.command.size() > room && !batch.is_empty() {
                turns.push_front((source, part_left));
                break;
            }
            if part_left == 0 || (source == Source::Node && self.has_earlier(next.place)) {
                self.order.push_back(source);
                continue;
            }
            room = room.saturating_sub(next.command.size());
            weight += next.command.weight();
            turns.push_back((source, part_left.saturating_sub(next.command.scope_count())));
            batch.extend(self.pop(source));
        }
        // If the entry filled up before a source had finished its turn, that source goes first in
        // the next entry.
        for (source, _) in turns.into_iter().rev() {
            if self.queues.contains_key(&source) {
                self.order.push_front(source);
            }
        }
        batch
    }

    /// Each connection's share of the next entry. While quiet connections write, a busy connection
    /// gets about as much as all the quiet ones together.
    fn part(&mut self, now: Instant, commit_time: Duration) -> usize {
        let is_recent = |at: Instant| now.duration_since(at) < REMEMBERED_FOR;
        self.busy.retain(|_, at| is_recent(*at));
        let mut quiet_commands = 0;
        for (source, queue) in &self.queues {
            if queue.len() > SMALL_PART {
                self.busy.insert(*source, now);
            } else if *source != Source::Node && !self.busy.contains_key(source) {
                quiet_commands += queue.len();
                self.quiet_seen = Some(now);
            }
        }
        match self.quiet_seen.is_some_and(is_recent) {
            true => USUAL_PART.min(SMALL_PART + quiet_commands) + hidden_by(commit_time),
            false => usual_part(commit_time),
        }
    }

    fn first_of(&self, source: Source) -> Option<&Queued<C>> {
        self.queues.get(&source)?.front()
    }

    fn has_earlier(&self, than: QueueSlot) -> bool {
        let mut firsts = self.queues.values().filter_map(VecDeque::front);
        firsts.any(|first| first.place.arrival < than.arrival)
    }

    fn pop(&mut self, source: Source) -> Option<Queued<C>> {
        let queue = self.queues.get_mut(&source)?;
        let first = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&source);
        }
        self.len -= 1;
        Some(first)
    }
}

#[cfg(test)]
mod tests;
