//! Estimates real time from this node's clock and the other voters'.
//!
//! Invariant: the time is *known* only after this clock has agreed with a majority of the voters. The
//! known time is then the lower of this clock and the median of the voters' clocks. While no majority
//! agrees, the time is extrapolated with the boot clock.
//!
//! Epochs are computed from this time, and replicated time never goes back. If a leader trusted its own
//! clock, a clock that is ahead would move all epochs into the future, and a clock that is behind could
//! repeat an epoch after a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::NodeId;

use crate::clock::{self, Reading};
use crate::protocol::voters::Voters;
use crate::timing::{CLOCKS_APART_MAX, JUMP_MIN, READING_VALID_FOR, ROUND_TRIP_MAX};

/// Upper bound on gradual clock correction (slewing), in parts per million.
const SLEW_PPM: i128 = 1_000;

/// How this node's clock compares with the other voters', from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClockAgreement {
    /// This node's clock agrees with a majority of the voters.
    #[default]
    Agrees,
    /// No agreeing majority is known.
    Disagrees,
    /// A majority agrees, and this clock is not part of it: this node must not lead.
    Off,
}

/// This node's estimate of real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeEstimate {
    /// How this clock compares with the others.
    pub agreement: ClockAgreement,
    /// Real time according to the agreeing majority, or extrapolated by the boot clock from the
    /// last agreement. `None` if there was no agreement since the process started or its clock
    /// jumped.
    pub known: Option<Duration>,
    /// The best guess at the real time. It is available even when the time is not known.
    pub likely: Duration,
}

impl TimeEstimate {
    /// Returns [`Self::known`] in milliseconds since 1970. A batch is stamped with this time.
    pub fn known_ms(self) -> Option<u64> {
        self.known.map(clock::ms)
    }
}

/// The clocks as this node knows them.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    me: NodeId,
    /// Wall clock minus boot clock in microseconds, and the boot time of that measurement.
    offset: Option<(i128, Duration)>,
    /// Each peer's wall clock, paired with this node's boot clock.
    peers: BTreeMap<NodeId, Reading>,
    /// The last time that a majority agreed on.
    known: Option<Reading>,
}

/// Real time at `boot`, extrapolated from an earlier reading.
fn extrapolated(earlier: Reading, boot: Duration) -> Duration {
    let since = boot.saturating_sub(earlier.boot);
    earlier.wall.saturating_add(since)
}

fn micros(time: Duration) -> i128 {
    // The conversion cannot fail: 2^64 seconds in microseconds are far below 2^127.
    i128::try_from(time.as_micros()).unwrap_or(i128::MAX)
}

impl Clocks {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            ..Self::default()
        }
    }

    /// Whether the wall clock has jumped since the last call. A jump discards the known time.
    pub(crate) fn has_jumped(&mut self, now: Reading) -> bool {
        let offset = micros(now.wall) - micros(now.boot);
        let Some((before, at)) = self.offset else {
            self.offset = Some((offset, now.boot));
            return false;
        };
        let moved = offset - before;
        if moved.abs() > micros(JUMP_MIN) {
            self.offset = Some((offset, now.boot));
            self.forget();
            return true;
        }
        let slewed = micros(now.boot.saturating_sub(at)) * SLEW_PPM / 1_000_000;
        // `slewed` is how far gradual clock correction may have moved the offset since its last update.
        // Between two calls in quick succession it rounds to zero. Skip the update then, so that the
        // elapsed time adds up.
        if slewed > 0 {
            self.offset = Some((before + moved.clamp(-slewed, slewed), now.boot));
        }
        false
    }

    /// Discards the known time and the peers' readings: after a rollback of the machine they may be
    /// arbitrarily old.
    pub(crate) fn forget(&mut self) {
        self.known = None;
        self.peers.clear();
    }

    /// Records a peer's clock from a ping that was sent and answered at these boot times.
    pub(crate) fn record(
        &mut self,
        peer: NodeId,
        wall: Duration,
        sent: Duration,
        answered: Duration,
    ) {
        let round_trip = answered.saturating_sub(sent);
        if round_trip <= ROUND_TRIP_MAX {
            let boot = sent + round_trip / 2;
            self.peers.insert(peer, Reading { boot, wall });
        }
    }

    /// Returns how far each peer's clock is ahead of this node's, for peers with a valid reading.
    pub(crate) fn ahead_ms(&self, now: Reading) -> BTreeMap<NodeId, i64> {
        let ahead = self.walls(now).map(|(peer, wall)| {
            let ahead_ms = i64::try_from((micros(wall) - micros(now.wall)) / 1_000);
            (peer, ahead_ms.unwrap_or(i64::MAX))
        });
        ahead.collect()
    }

    /// Returns what each peer's clock shows now, for peers with a valid reading.
    fn walls(&self, now: Reading) -> impl Iterator<Item = (NodeId, Duration)> {
        let is_valid =
            move |reading: &Reading| now.boot.saturating_sub(reading.boot) <= READING_VALID_FOR;
        let valid = self
            .peers
            .iter()
            .filter(move |(_, reading)| is_valid(reading));
        valid.map(move |(peer, reading)| (*peer, extrapolated(*reading, now.boot)))
    }

    /// Estimates the time, and remembers it if this clock agrees with a majority.
    pub(crate) fn time(&mut self, now: Reading, voters: &Voters) -> TimeEstimate {
        // During a membership change both voter sets count: take the worse agreement and the lower
        // median.
        let per_set = voters.sets().iter().map(|set| self.compare_with(now, set));
        let worst = per_set.reduce(|(agreement, median), (other_agreement, other_median)| {
            (agreement.max(other_agreement), median.min(other_median))
        });
        let (agreement, median) = worst.unwrap_or((ClockAgreement::Disagrees, now.wall));
        if agreement == ClockAgreement::Agrees {
            let wall = median.min(now.wall);
            let boot = now.boot;
            self.known = Some(Reading { boot, wall });
        }
        let known = self.known.map(|known| extrapolated(known, now.boot));
        let likely = match agreement {
            ClockAgreement::Agrees | ClockAgreement::Disagrees => known.unwrap_or(now.wall),
            ClockAgreement::Off => median,
        };
        TimeEstimate {
            agreement,
            known,
            likely,
        }
    }

    /// Returns this clock's agreement with one set of voters, and the median of their clocks.
    fn compare_with(&self, now: Reading, voters: &BTreeSet<NodeId>) -> (ClockAgreement, Duration) {
        let peers = self.walls(now).filter(|(peer, _)| voters.contains(peer));
        let mut walls: Vec<_> = peers.map(|(_, wall)| wall).chain([now.wall]).collect();
        walls.sort_unstable();
        let voters = voters.len() + usize::from(!voters.contains(&self.me));
        let agreement = agreement(&walls, voters / 2 + 1, now.wall);
        // Take the lower median. If a majority agrees, the median is one of its clocks, so a clock
        // that is far ahead or far behind cannot move the time.
        let median = walls.get((walls.len() - 1) / 2).copied();
        (agreement, median.unwrap_or(now.wall))
    }
}

/// Returns how `own` compares with the majority of `walls`, which must be sorted.
fn agreement(walls: &[Duration], majority: usize, own: Duration) -> ClockAgreement {
    let mut agreement = ClockAgreement::Disagrees;
    for agreeing in walls.windows(majority) {
        if let [first, .., last] | [first @ last] = agreeing
            && last.saturating_sub(*first) <= CLOCKS_APART_MAX
        {
            agreement = ClockAgreement::Off;
            if (*first..=*last).contains(&own) {
                return ClockAgreement::Agrees;
            }
        }
    }
    agreement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::ms;

    /// What a correct clock shows.
    const NOW_MS: u64 = 1_800_000_000_000;
    const VOTERS: [NodeId; 3] = [1, 2, 3];

    fn at(boot_ms: u64, wall_ms: u64) -> Reading {
        Reading {
            boot: ms(boot_ms),
            wall: ms(wall_ms),
        }
    }

    /// Returns node 1's estimate of the time 10 s after boot. `own_ms` is its own clock, and `peers_ms`
    /// has the clocks of nodes 2, 3 and so on.
    fn time(voters: Voters, own_ms: u64, peers_ms: &[u64]) -> TimeEstimate {
        let mut clocks = Clocks::new(1);
        for (peer, wall_ms) in (2..).zip(peers_ms) {
            clocks.record(peer, ms(*wall_ms), ms(10_000), ms(10_000));
        }
        clocks.time(at(10_000, own_ms), &voters)
    }

    #[test]
    fn the_time_is_the_lower_of_the_own_clock_and_the_median() {
        for (own, peers, known) in [
            (NOW_MS, vec![NOW_MS + 100, NOW_MS + 200], NOW_MS),
            (NOW_MS + 200, vec![NOW_MS, NOW_MS + 100], NOW_MS + 100),
            (NOW_MS + 200, vec![NOW_MS], NOW_MS),
            (NOW_MS, vec![NOW_MS + 200], NOW_MS),
            // An outlier in either direction does not move the time.
            (NOW_MS, vec![0, NOW_MS + 100], NOW_MS),
            (NOW_MS, vec![NOW_MS * 2, NOW_MS + 100], NOW_MS),
            (NOW_MS, vec![u64::MAX, NOW_MS - 500], NOW_MS),
        ] {
            let time = time(VOTERS.into(), own, &peers);
            assert_eq!(time.agreement, ClockAgreement::Agrees, "{own} {peers:?}");
            assert_eq!(time.known, Some(ms(known)), "{own} {peers:?}");
            assert_eq!(time.likely, ms(known));
        }
        let single_voter = time([1].into(), NOW_MS, &[]);
        assert_eq!(single_voter.known, Some(ms(NOW_MS)));
    }

    #[test]
    fn a_clock_that_is_off_takes_the_median_as_its_best_guess() {
        for own in [0, NOW_MS - 700, NOW_MS + 601, NOW_MS * 2] {
            let time = time(VOTERS.into(), own, &[NOW_MS, NOW_MS + 100]);
            assert_eq!((time.agreement, time.known), (ClockAgreement::Off, None));
            assert!((ms(NOW_MS)..=ms(NOW_MS + 100)).contains(&time.likely));
        }
    }

    #[test]
    fn the_time_is_unknown_without_an_agreeing_majority_of_each_voter_set() {
        let joint = || Voters::joint([1, 2, 3], [1, 4, 5]);
        for (voters, peers) in [
            ([1, 2, 3].into(), vec![]),
            ([1, 2, 3].into(), vec![NOW_MS + 501]),
            ([1, 2].into(), vec![]),
            ([1, 2, 3, 4, 5].into(), vec![NOW_MS]),
            ([1, 2, 3, 4, 5].into(), vec![NOW_MS, 0, 1]),
            // A peer that is no voter does not count.
            ([1, 3, 4].into(), vec![NOW_MS]),
            (joint(), vec![NOW_MS, NOW_MS]),
            (joint(), vec![0, 1_000, NOW_MS, NOW_MS]),
        ] {
            let time = time(voters, NOW_MS, &peers);
            assert_eq!(time.agreement, ClockAgreement::Disagrees, "{peers:?}");
            assert_eq!((time.known, time.likely), (None, ms(NOW_MS)));
        }
        let one_of_each = time(joint(), NOW_MS, &[NOW_MS, 0, NOW_MS]);
        assert_eq!(one_of_each.agreement, ClockAgreement::Agrees);
    }

    #[test]
    fn the_known_time_continues_by_the_boot_clock() {
        let mut clocks = Clocks::new(1);
        let voters = VOTERS.into();
        clocks.record(2, ms(NOW_MS), ms(1_000), ms(1_000));
        clocks.time(at(1_000, NOW_MS), &voters);
        // Now the node's own clock is wrong, and the peer no longer answers.
        let alone = clocks.time(at(8_000, 5), &voters);
        assert_eq!(alone.agreement, ClockAgreement::Disagrees);
        assert_eq!(alone.known, Some(ms(NOW_MS + 7_000)));
    }

    #[test]
    fn a_jump_discards_the_known_time_and_slewing_does_not() {
        let mut clocks = Clocks::new(1);
        assert!(!clocks.has_jumped(at(0, NOW_MS)));
        let voters = [1].into();
        clocks.time(at(0, NOW_MS), &voters);
        // The clock is slewed by 450 ppm and read every 10 ms, which adds up to a whole second
        // after 40 minutes.
        for step in 1..=240_000 {
            let slewed_ms = step * 10 * 450 / 1_000_000;
            assert!(!clocks.has_jumped(at(step * 10, NOW_MS + step * 10 + slewed_ms)));
        }
        let boot = 2_400_000;
        let wall = NOW_MS + 2_400_000 + 1_080;
        let voters = VOTERS.into();
        assert!(clocks.time(at(boot, wall), &voters).known.is_some());
        assert!(clocks.has_jumped(at(boot, wall - 501)));
        assert_eq!(clocks.time(at(boot, wall - 501), &voters).known, None);
        assert!(!clocks.has_jumped(at(boot + 10, wall - 491)), "once");
        assert!(clocks.has_jumped(at(boot + 20, wall + 3_600_000)));
    }

    #[test]
    fn a_reading_needs_a_short_round_trip_and_expires() {
        let mut clocks = Clocks::new(1);
        clocks.record(2, ms(NOW_MS), ms(1_000), ms(1_401));
        assert!(clocks.ahead_ms(at(1_401, NOW_MS)).is_empty());
        clocks.record(2, ms(NOW_MS), ms(1_000), ms(1_400));
        let ahead = clocks.ahead_ms(at(1_400, NOW_MS));
        assert_eq!(ahead, [(2, 200)].into(), "it is 200 ms since");
        assert_eq!(clocks.ahead_ms(at(6_200, NOW_MS)), [(2, 5_000)].into());
        assert!(clocks.ahead_ms(at(6_201, NOW_MS)).is_empty());
    }
}
