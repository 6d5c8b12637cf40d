//! Every time-out of consensus, and the inequalities between them.
//!
//! Invariant: whatever relied on a rolled-back node's forgotten vote or acknowledgement has expired
//! before that node's quiet second ends. Otherwise two leaders could issue the same epoch. The
//! assertions below check this at compile time.
//!
//! No time-out here waits for a disk, unless it is *stretched*: then it grows with the measured
//! round trip and flush. See `COMMITS_ALLOWED`.

use std::time::Duration;

use epoch_proto::health::{CLOCKS_APART_MS_MAX, ROUND_TRIP_MS_MAX};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

// Time-outs for safety after a rolled-back disk. The model in `epochd-machine` shows what fails
// without each of them.

/// For this long after its start or a wall-clock jump, a process does not grant, campaign, vote or
/// acknowledge appends.
pub const QUIET: Duration = ms(1_000);
/// A leadership ends once no quorum has acknowledged a message that it sent within this time. A
/// vote counts as the first acknowledgement. Answers that arrive after the end do not count.
pub const SILENCE_AFTER: Duration = ms(900);
/// Each vote of an election must have been requested, or requested again, at most this long before the
/// last vote arrived. A node that voted earlier than that may have been rolled back since. Meanwhile
/// the old leader may still have had a quorum, made of that node and the voters that had not voted yet.
pub(crate) const VOTES_APART_MAX: Duration = ms(80);
/// A vote counts for this long after it was requested. A vote that took longer to arrive is
/// requested again.
pub(crate) const VOTE_COUNTS_FOR: Duration = ms(500);

const _: () = assert!(
    SILENCE_AFTER.as_millis() + VOTES_APART_MAX.as_millis() < QUIET.as_millis(),
    "a leader that relied on a node's lost acknowledgement must end within that node's quiet second"
);
const _: () = assert!(
    VOTE_COUNTS_FOR.as_millis() + ROUND_TRIP_MAX.as_millis() <= SILENCE_AFTER.as_millis(),
    "a new leader must have time for its first heartbeat"
);

// Slow links and disks.

/// The longest supported round trip between voters. A peer's clock can be read only to within half
/// a round trip.
pub(crate) const ROUND_TRIP_MAX: Duration = ms(ROUND_TRIP_MS_MAX);
/// A stretched time-out grows by the time of this many commits, each a round trip and a flush. That
/// is enough for the longest operation with such a time-out, a leader transfer.
pub(crate) const COMMITS_ALLOWED: u32 = 6;
/// Caps the commit time by which time-outs are stretched, so that a disk that hangs does not stop
/// all timers.
pub(crate) const COMMIT_TIME_MAX: Duration = ms(4_000);
/// Once the log has been idle this long, its old flush times are ignored and only probes count,
/// because the disk may have recovered.
pub(crate) const FLUSH_COUNTS_FOR: Duration = ms(5_000);
/// A fast disk is probed at the first tick after it has gone this long without a flush. As a result it
/// is probed every 5 s.
pub(crate) const PROBE_DISK_AFTER: Duration = ms(4_000);
/// A flush that has run for this long is shown to operators at once.
pub(crate) const FLUSH_SHOWN_AFTER: Duration = ms(1_000);
/// A disk *hangs* if a flush has run for this long. Candidates then expect no vote from its node.
pub(crate) const FLUSH_HANGS_AFTER: Duration = ms(epoch_proto::health::FLUSH_HANGS_MS);
/// A voter's disk is slow if its flush time exceeds the sum of three terms: this factor times the flush
/// time of a majority without that voter, [`SLOW_DISK_MARGIN`], and a round trip. Such a voter does not
/// campaign, and resigns as leader.
pub(crate) const SLOW_DISK_FACTOR: u32 = 4;
/// A margin in the test for a slow disk, so that differences between fast disks do not move the
/// leadership.
pub(crate) const SLOW_DISK_MARGIN: Duration = ms(500);

// Clocks.

/// Clocks agree if they differ by no more than this.
pub(crate) const CLOCKS_APART_MAX: Duration = ms(CLOCKS_APART_MS_MAX);
/// How long a reading of a peer's clock stays valid.
pub(crate) const READING_VALID_FOR: Duration = ms(5_000);
/// The wall clock has jumped if it moves by more than this against the boot clock.
pub(crate) const JUMP_MIN: Duration = ms(500);
/// A node that does not know the time waits this long before it campaigns, so that a node that does
/// know the time can be elected first. If the waiting node becomes leader anyway, it leads for at least
/// this long, so that the other node can catch up with its log.
pub(crate) const DEFER_FOR: Duration = ms(3_000);

const _: () = assert!(
    CLOCKS_APART_MAX.as_millis() + ROUND_TRIP_MAX.as_millis() / 2 < QUIET.as_millis(),
    "after the quiet second, every agreeing clock must be past the time of a lost batch"
);

// Pings and elections.

pub(crate) const PING_INTERVAL: Duration = ms(100);
/// A log is idle after this time without a write. By then, pings have spread its position.
pub(crate) const LOG_IDLE_AFTER: Duration = ms(1_000);
/// An idle cluster skips a ping if the last one was sent less than this long ago, so it skips every
/// other ping.
pub(crate) const IDLE_PING_AFTER: Duration = ms(150);
/// A ping that takes longer counts as failed. This is above [`ROUND_TRIP_MAX`], so that the status
/// can report a peer that is too far away.
pub(crate) const PING_WITHIN: Duration = ms(900);
/// If the gap between two checks of the election timer is longer than this, this process was paused.
pub(crate) const PAUSE_MIN: Duration = ms(250);
/// How long a peer's answer to a ping stays valid.
pub(crate) const ANSWER_VALID_FOR: Duration = ms(500);
/// A verified process counts as ended after this many handshakes to it went unanswered. This node sends
/// the peer two handshakes in each [`PING_INTERVAL`]: one in its own ping, and one in its answer to the
/// ping of the peer's new process.
pub(crate) const ENDED_AFTER_HANDSHAKES: u32 = 8;
/// A follower reports a live leader for this long after accepting a message from it. A leader that
/// is found down is replaced after this time.
pub(crate) const LEADER_LIVE_FOR: Duration = ms(300);
/// Callers are directed to a leader for this long after its last accepted message.
pub(crate) const LEADER_NAMED_FOR: Duration = ms(1_000);
/// How long a candidate waits for the other voters' leases to end. A voter may have received the
/// leader's last message up to a heartbeat later, so its lease ends later. Waiting longer is
/// needless, because a refused vote request is retried anyway.
pub(crate) const LEASES_APART: Duration = ms(60);
/// The time between one voter's turn to campaign and the next voter's turn. The time of two commits is
/// added to it: one for the candidate's flush, and one for the voters' flushes.
pub(crate) const TURN: Duration = ms(100);
/// The election time-out doubles with each failed campaign, up to this many times.
pub(crate) const DOUBLINGS_MAX: u32 = 3;
/// The pause between rounds of polling the peers' statuses before a campaign.
pub(crate) const STATUS_POLL_INTERVAL: Duration = ms(10);
/// The pause before a request for a vote is repeated.
pub(crate) const VOTE_RETRY_AFTER: Duration = ms(20);

const _: () = assert!(
    PING_INTERVAL.as_millis() + ROUND_TRIP_MAX.as_millis() <= ANSWER_VALID_FOR.as_millis(),
    "a peer that answers every ping in time must stay reachable"
);

/// The settings for heartbeats and elections, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The time between two heartbeats.
    pub heartbeat_ms: u64,
    /// How long an election may take before the next one begins. Slow disks and links extend it.
    pub election_min_ms: u64,
    /// The leader's lease at its followers, on top of a round trip.
    pub election_max_ms: u64,
}

impl Timing {
    /// The default of [`Self::heartbeat_ms`].
    pub const HEARTBEAT_MS: u64 = 100;
    /// The default of [`Self::election_min_ms`].
    pub const ELECTION_MS: u64 = 300;

    /// # Errors
    /// Fails, with an explanation, if the times do not fit together.
    pub fn new(heartbeat_ms: u64, election_ms: u64) -> Result<Self, String> {
        if !(10..=200).contains(&heartbeat_ms) {
            return Err(format!(
                "heartbeat_ms is {heartbeat_ms}; it must be from 10 to 200, so that a leader is \
                 acknowledged several times before it falls silent at {} ms",
                SILENCE_AFTER.as_millis()
            ));
        }
        if !(heartbeat_ms * 3..=60_000).contains(&election_ms) {
            return Err(format!(
                "election_ms is {election_ms}; it must be at least three heartbeats \
                 ({heartbeat_ms} ms each), and at most a minute"
            ));
        }
        Ok(Self {
            heartbeat_ms,
            election_min_ms: election_ms,
            election_max_ms: election_ms * 2,
        })
    }

    pub(crate) fn heartbeat(self) -> Duration {
        ms(self.heartbeat_ms)
    }

    pub(crate) fn election(self) -> Duration {
        ms(self.election_min_ms)
    }

    /// How long voters refuse other candidates after a leader's last message.
    pub(crate) fn lease(self) -> Duration {
        ms(self.election_max_ms)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: Self::HEARTBEAT_MS,
            election_min_ms: Self::ELECTION_MS,
            election_max_ms: Self::ELECTION_MS * 2,
        }
    }
}

// Leader transfer.

/// How long the leader waits for the statuses of possible successors, on top of a round trip.
pub(crate) const STATUS_WITHIN: Duration = ms(300);
/// How long the successor has to catch up while writes continue. Slow disks and links extend it.
pub(crate) const CATCH_UP_WITHIN: Duration = ms(2_000);
/// The longest time for which a leader transfer holds writes back. Slow disks and links extend it.
pub(crate) const HOLD_BACK_MAX: Duration = ms(1_000);
/// The successor campaigns within this time, or else an ordinary election follows. It is well below
/// the election time-out. Slow disks and links extend it.
pub(crate) const CAMPAIGN_WITHIN: Duration = ms(200);

// Replication.

/// If a proposal or a leadership check takes longer than this, its outcome is unknown. On a deposed
/// leader, either can hang forever. Slow disks and links extend this time.
pub const OUTCOME_WITHIN: Duration = ms(5_000);
/// openraft gives up an append or a request for a vote after this time. It is the only timer of
/// openraft's that is in use.
pub(crate) const CALL_WITHIN: Duration = ms(30_000);
/// A leader is stuck if its entries or lease renewals reach no majority for this long, although its
/// heartbeats do. After resigning, the node waits the same time before it campaigns again. Slow disks
/// and links extend this time. The time until a leader resigns doubles with each of its failed
/// leaderships in a row, because a link that is merely slow looks the same as one that is blocked.
pub(crate) const STUCK_AFTER: Duration = ms(3_000);
/// The apply loop yields to other tasks after this time.
pub(crate) const APPLY_SLICE: Duration = ms(2);
/// How often a read checks whether the state has reached the commit index. It rarely has to wait.
pub(crate) const APPLIED_POLL: Duration = ms(1);
/// How long the announcement of a new commit index is delayed, in case new entries follow and carry
/// it anyway.
pub(crate) const COMMIT_NOTICE_AFTER: Duration = ms(3);
/// The pause before a failed append or snapshot chunk is sent again.
pub(crate) const RESEND_AFTER: Duration = ms(60);
/// How long an interrupted snapshot transfer is retried. After that openraft restarts it with the
/// newest snapshot.
pub(crate) const RESUME_WITHIN: Duration = ms(10_000);
/// While a follower installs a snapshot, progress is recorded for it at this interval.
pub(crate) const INSTALL_PROGRESS_INTERVAL: Duration = ms(1_000);
/// A follower that is behind or out of reach, and accepts nothing for this long, is reported as
/// stalled.
pub(crate) const STALLED_AFTER: Duration = ms(10_000);
/// The first pause between rounds of requesting a snapshot from the peers. It doubles each round.
pub(crate) const FETCH_PAUSE_MIN: Duration = ms(250);
pub(crate) const FETCH_PAUSE_MAX: Duration = ms(5_000);

// Catching up.

/// A node has caught up once it reaches a commit index soon after the leader announced that index.
/// "Soon" is this time plus the time of [`CAUGHT_UP_COMMITS`] commits. The margin allows for the
/// time between two checks, and for a busy node.
pub(crate) const CAUGHT_UP_WITHIN: Duration = ms(400);
/// How many commit times a caught-up follower may lag by. An entry waits for the running append,
/// for its own append, and for the append that announces its commit.
pub(crate) const CAUGHT_UP_COMMITS: u32 = 3;
/// A node counts as behind again once it has failed to reach a commit index for this long. Slow
/// disks and links extend this time.
pub(crate) const BEHIND_AFTER: Duration = ms(2_000);
/// After a pause or a partition, old heartbeats arrive first. So commit indexes count again only
/// once they have kept arriving for this long.
pub(crate) const OLD_COMMITS_ARRIVE_WITHIN: Duration = ms(150);
/// A node reports a voter as unreached after this time without an answer. This is shorter than the
/// quiet second, so by the time a restarted voter leaves its quiet second, the answers of its previous
/// process no longer count.
pub(crate) const LINK_DOWN_AFTER: Duration = ms(800);

const _: () = assert!(
    CAUGHT_UP_WITHIN.as_millis() * 2 <= BEHIND_AFTER.as_millis()
        && CAUGHT_UP_COMMITS * 2 <= COMMITS_ALLOWED,
    "a lag that hovers around either limit must not make readiness flap"
);

// Connections.

/// The settings of a connection's HTTP/2 pings.
pub(crate) struct Keepalive {
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
}

/// The time-out of a TCP connection to one address, not counting the DNS lookup.
pub const CONNECT_WITHIN: Duration = ms(500);
/// A connection attempt counts as failed after this time, although it keeps running. It may be waiting
/// for a name server that does not answer.
pub(crate) const CONNECT_HANGS_AFTER: Duration = ms(1_000);
/// The result of a connection attempt is used for this long. After that, the peer may have closed the
/// connection. A channel that fails to connect is tried again within this time.
pub(crate) const CONNECT_TRY_COUNTS_FOR: Duration = UPKEEP_INTERVAL;
/// The time-out of the TLS handshake, which takes one round trip and a moment for the signatures.
pub const HANDSHAKE_WITHIN: Duration = ms(2_000);
/// HTTP/2 keepalives. A partition breaks a connection silently, and these detect it. Even an idle
/// node sends other messages more often than this, so it normally sends no keepalives.
pub(crate) const KEEPALIVE: Keepalive = Keepalive {
    interval: ms(250),
    timeout: ms(1_000),
};
/// The HTTP/2 keepalives of connections that carry bulk data or thousands of waits, where an answer
/// takes longer.
pub(crate) const BULK_KEEPALIVE: Keepalive = Keepalive {
    interval: ms(500),
    timeout: ms(2_000),
};
/// An outage of a peer is logged only once it has lasted this long. Short ones are normal: nodes
/// start one after another, and a busy node can miss a ping.
pub(crate) const OUTAGE_LOGGED_AFTER: Duration = ms(1_000);
/// How often a lasting outage is logged again, so that the tail of the log shows it.
pub(crate) const OUTAGE_LOGGED_EVERY: Duration = ms(60_000);

const _: () = assert!(
    ROUND_TRIP_MAX.as_millis() < CONNECT_WITHIN.as_millis()
        && SILENCE_AFTER.as_millis() < KEEPALIVE.timeout.as_millis(),
    "a distance or a pause that a leader survives must not break its connections"
);

// Upkeep.

/// How often the log's growth and the followers' progress are checked, and the log's mark is
/// synced.
pub(crate) const UPKEEP_INTERVAL: Duration = ms(1_000);
/// How often an unreachable peer is tried at its other addresses, and how often changes of
/// addresses are stored.
pub(crate) const SEARCH_INTERVAL: Duration = ms(200);
/// How long one try at another address may take. It allows for two name servers that do not answer,
/// at 5 s each.
pub(crate) const SEARCH_WITHIN: Duration = ms(13_000);

/// How often changes to `peers.json` are written. Changes that are lost in a crash matter only if a
/// peer's disk is rolled back within the same second.
pub(crate) const PEERS_WRITE_INTERVAL: Duration = ms(1_000);
/// The pause before the log tries again to preallocate space on a full disk.
pub(crate) const DISK_FULL_PAUSE: Duration = ms(100);
/// The longest rest of the background thread between two stretches of work.
pub(crate) const REST_MAX: Duration = ms(100);
