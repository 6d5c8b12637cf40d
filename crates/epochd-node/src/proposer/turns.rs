//! The commands that wait for a log entry, and which of them the next one takes.
//!
//! Every caller waits for the entry in flight, and then for all of its own. So connections fill an entry in
//! turn, and each has a bounded part of it. While a quiet connection writes, that part is small. This costs a
//! busy connection rate, because an entry has a fixed cost.
//!
//! Invariant: one connection's commands keep their order, and a command of the node itself overtakes none.
//! Otherwise a write could fall behind the removal of its credential (`access/gate.rs`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use epoch_core::NodeId;
use epochd_machine::{BATCH_BYTES_MAX, BATCH_HEAD_BYTES_MAX, EncodedCommand};
use tokio::time::Instant;

/// Beyond this many commands, a busy connection's are refused at once, rather than after their callers
/// have given up. Beyond twice as many, all are.
const QUEUE_MAX: usize = 16_384;
/// The commands of one batch [weigh](EncodedCommand::weight) at most this: offsets stay small, and applying
/// one batch stays short.
pub(super) const BATCH_WEIGHT_MAX: usize = 4_096;

/// A connection's part of an entry, in scopes. More would hardly raise its rate.
const USUAL_PART: usize = 128;
/// Its part beside a quiet connection. These take about as long as an entry's fixed cost. A connection
/// with more waiting commands is busy.
const SMALL_PART: usize = 8;
/// How long a connection stays busy, and how long parts stay small after a quiet one has written.
const REMEMBERED_FOR: Duration = Duration::from_millis(250);
/// A part grows with its connection's backlog, so that working that off takes about this many entries.
const BACKLOG_ENTRIES: usize = 64;
/// About what a command adds to its entry's time. On slow disks or links, each part grows by as many
/// commands as take one commit's time.
const COMMAND_US: u128 = 100;
/// This much of a measured commit may be the wait for a core, which a busy connection causes itself.
const SCHEDULING: Duration = Duration::from_millis(3);

/// Whose turn a command takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The node's own commands, and changes of access. They follow all that was queued before them.
    Node,
    /// A client's connection.
    Connection {
        /// The follower that has the connection; `None` for this node.
        via: Option<NodeId>,
        /// Its number there.
        id: u64,
    },
}

/// A command, with the channel to its caller.
#[derive(Debug)]
pub(super) struct Queued<C> {
    pub(super) command: EncodedCommand,
    pub(super) caller: C,
    pub(super) place: Place,
}

/// Where a command has waited.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    source: Source,
    /// Counts the commands of all sources.
    arrival: u64,
}

#[derive(Debug)]
pub(super) struct Turns<C> {
    /// No queue is empty.
    queues: BTreeMap<Source, VecDeque<Queued<C>>>,
    /// The sources in `queues`, the next to take a turn first.
    order: VecDeque<Source>,
    len: usize,
    arrivals: u64,
    /// When each busy connection last had more than a small part waiting.
    busy: BTreeMap<Source, Instant>,
    /// When a quiet connection last had a command waiting.
    quiet_seen: Option<Instant>,
}

/// The most that an entry takes from one connection without a backlog.
pub(super) fn usual_part(commit_time: Duration) -> usize {
    USUAL_PART.saturating_add(hidden_by(commit_time))
}

/// How many commands take no longer than the wait for disks and links.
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
            place: Place { source, arrival },
        });
    }

    /// Returns a batch that was void to the front of its queues.
    pub(super) fn put_back(&mut self, batch: Vec<Queued<C>>) {
        for queued in batch.into_iter().rev() {
            self.grow(queued.place.source).push_front(queued);
        }
    }

    /// The queue of `source`, to which the caller must add one command.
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
            // A single command is always far below the bound.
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
        // Those whose turn a full entry has cut short go first in the next.
        for (source, _) in turns.into_iter().rev() {
            if self.queues.contains_key(&source) {
                self.order.push_front(source);
            }
        }
        batch
    }

    /// Each connection's part of the next entry. Beside quiet connections, a busy one gets about as much
    /// as they do together.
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

    fn has_earlier(&self, than: Place) -> bool {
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
