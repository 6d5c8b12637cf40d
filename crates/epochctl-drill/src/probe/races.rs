//! Are compare and write one step? A replaced holder A and its successor B write at the same time.
//!
//! Whatever the order, B's value must remain. A wrong resource fails only if A compares before B's
//! commit and commits after it. To hit that moment, the drill shifts B's start after each race:
//! earlier if A got through, and later if not. So the races stay near a tie.

use std::time::Duration;

use anyhow::Result;
use epoch_lab::{Mistake, Question};
use fastrand::Rng;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep_until};

use super::commands::Reply;
use super::examiner::{Checked, Examiner, Miss, refusal_of};
use crate::caller::HeldGrant;
use crate::settings::Settings;

const QUESTION: Question = Question::OneStep;
/// The number of A's writes in one race. Those that wait for a lock widen a wrong resource's gap.
const LATE_WRITES: u32 = 3;
/// The most races of one kind in one round.
const RACES_MAX: u32 = 200;
/// With fewer overlapping races, the check counts as not tested.
const OVERLAPS_MIN: u32 = 10;
/// One shift of B's start is the duration of a write, divided by this.
const SHIFTS_PER_WRITE: i32 = 8;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// Writes, on a scope that has a fence.
    Fenced,
    /// Writes, on a scope that has none.
    First,
    /// In turn, A's barriers against B's write, and A's writes against B's barrier.
    Barriers,
}

/// What a holder does in a race.
#[derive(Clone, Copy, PartialEq)]
enum Move {
    Write,
    Barrier,
}

impl Kind {
    fn what(self) -> &'static str {
        match self {
            Self::Fenced => "B's write wins every race against A",
            Self::First => "B's write wins at a scope's first write too",
            Self::Barriers => "B wins if a barrier races a write",
        }
    }

    fn mistake(self) -> Mistake {
        match self {
            Self::Fenced => Mistake::CheckBeforeTransaction,
            Self::First => Mistake::NoLockAtFirstWrite,
            Self::Barriers => Mistake::BarrierNotAtomic,
        }
    }

    /// The fewest races in one round. On a busy machine, about one race in eight hits the gap at a
    /// first write, and one in two hits a check before the transaction.
    fn races_min(self) -> u32 {
        if self == Self::First { 60 } else { 20 }
    }

    /// How long the races of one round run, within the two bounds on their count.
    fn time(self) -> Duration {
        Duration::from_secs(if self == Self::Barriers { 6 } else { 12 })
    }

    /// The moves of A and of B in the race with this number.
    fn moves(self, number: u32) -> (Move, Move) {
        match self {
            Self::Fenced | Self::First => (Move::Write, Move::Write),
            Self::Barriers if number.is_multiple_of(2) => (Move::Barrier, Move::Write),
            Self::Barriers => (Move::Write, Move::Barrier),
        }
    }
}

#[derive(Default)]
struct Tally {
    races: u32,
    /// The races in which B's command ran at the same time as one of A's, and succeeded.
    overlaps: u32,
    /// The overlapping races in which a write of A came first, and those in which B's did.
    a_first: u32,
    b_first: u32,
    /// The races in which B got an error, and had to repeat its write.
    conflicts: u32,
}

/// A move in a race, with the times at which its command began and ended.
struct Runner {
    /// The value that a write has sent.
    value: Option<String>,
    reply: Reply,
    began: Instant,
    ended: Instant,
}

struct Races<'a> {
    examiner: &'a Examiner<'a>,
    random: Rng,
    /// How long one write takes alone.
    write_time: Duration,
    /// How many shifts B starts after A.
    shifts: i32,
    tally: Tally,
}

pub(super) async fn ask(examiner: &Examiner<'_>, settings: &Settings) -> Result<()> {
    let has_barrier = examiner.commands.resource.barrier.is_some();
    let barriers = has_barrier.then_some(Kind::Barriers);
    let causes = [
        Mistake::NoFence,
        Mistake::FalseSuccess,
        Mistake::FalseRefusal,
        Mistake::RoundedEpoch,
        Mistake::EqualEpochsRefused,
        Mistake::RightfulRefused,
        Mistake::CheckBeforeTransaction,
    ];
    for kind in [Kind::Fenced, Kind::First].into_iter().chain(barriers) {
        if causes.iter().any(|cause| examiner.has(*cause))
            || kind == Kind::Barriers && examiner.has(Mistake::BarrierIneffective)
        {
            let why = "another failure would decide these races: mend that one first";
            examiner.skip(QUESTION, kind.what(), why);
            continue;
        }
        let mut races = Races {
            examiner,
            random: Rng::with_seed(settings.seed),
            write_time: Duration::ZERO,
            shifts: 0,
            tally: Tally::default(),
        };
        examiner.note(
            QUESTION,
            kind.what(),
            races.run(kind, settings.rounds).await,
        )?;
    }
    Ok(())
}

impl Races<'_> {
    async fn run(&mut self, kind: Kind, rounds: u32) -> Checked {
        let examiner = self.examiner;
        let mut old = examiner.new_grant().await?;
        let first = self.move_at(Instant::now(), Move::Write, &old).await?;
        if !first.reply.is_accepted {
            return Err(Miss::Refused(refusal_of(&old, &first.reply)));
        }
        self.write_time = first.ended - first.began;
        let deadline = Instant::now() + kind.time() * rounds;
        while self.tally.races < kind.races_min() * rounds
            || (self.tally.races < RACES_MAX * rounds && Instant::now() < deadline)
        {
            if kind == Kind::First {
                old = examiner.new_grant().await?;
            }
            let new = examiner.holder.acquire(&old.scope).await?;
            self.tally.races += 1;
            examiner.log.step(&format!("race {}", self.tally.races));
            self.race(kind, &old, &new).await?;
            old = new;
        }
        self.tally.judge()
    }

    async fn move_at(&self, start: Instant, kind: Move, grant: &HeldGrant) -> Result<Runner> {
        let value = (kind == Move::Write).then(|| self.examiner.new_value());
        sleep_until(start).await;
        let began = Instant::now();
        let commands = &self.examiner.commands;
        let reply = match &value {
            Some(value) => {
                commands
                    .write(&grant.scope, &grant.certificate, value)
                    .await
            }
            None => commands.barrier(&grant.scope, &grant.certificate).await,
        };
        Ok(Runner {
            reply: reply?,
            value,
            began,
            ended: Instant::now(),
        })
    }

    /// Makes B's move. After a barrier, the runner's value is the one that B reads at once, which
    /// A must not change any more. It is `None` if that read fails.
    async fn move_b(&self, start: Instant, kind: Move, grant: &HeldGrant) -> Result<Runner> {
        let mut b = self.move_at(start, kind, grant).await?;
        if kind == Move::Barrier {
            b.value = self.examiner.try_read(&grant.scope).await?.0;
        }
        Ok(b)
    }

    /// Returns the start of each of A's moves, and of B's move.
    fn starts(&mut self) -> (impl Iterator<Item = Instant> + use<>, Instant) {
        let shift = self.write_time / SHIFTS_PER_WRITE.unsigned_abs();
        let lead = shift * self.shifts.unsigned_abs();
        let now = Instant::now();
        let (a_start, b_start) = match self.shifts < 0 {
            true => (now + lead, now),
            false => (now, now + lead),
        };
        let spacing = shift * self.random.u32(0..=2);
        let a_starts = (0..LATE_WRITES).map(move |number| a_start + spacing * number);
        (a_starts, b_start)
    }

    async fn race(&mut self, kind: Kind, old: &HeldGrant, new: &HeldGrant) -> Checked<()> {
        let (a_move, b_move) = kind.moves(self.tally.races);
        let (a_starts, b_start) = self.starts();
        let late = try_join_all(a_starts.map(|start| self.move_at(start, a_move, old)));
        let (late, mut b) = tokio::try_join!(late, self.move_b(b_start, b_move, new))?;
        let is_a_first = late.iter().any(|a| a.reply.is_accepted);
        let shifts = self.shifts + if is_a_first { -1 } else { 1 };
        self.shifts = shifts.clamp(-2 * SHIFTS_PER_WRITE, 2 * SHIFTS_PER_WRITE);
        if !b.reply.is_accepted {
            // A deadlock or a serialization failure is safe, if the move passes when it is repeated.
            self.tally.conflicts += 1;
            b = self.move_b(Instant::now(), b_move, new).await?;
            if !b.reply.is_accepted {
                return Err(Miss::Refused(refusal_of(new, &b.reply)));
            }
        } else if late.iter().any(|a| a.began < b.ended && b.began < a.ended) {
            self.tally.overlaps += 1;
            self.tally.a_first += u32::from(is_a_first);
            self.tally.b_first += u32::from(!is_a_first);
        }
        // A may have lowered the fence and left the value, so A writes once more.
        let after = self.move_at(Instant::now(), Move::Write, old).await?;
        let value = self.examiner.read(&new.scope).await?;
        let (mistake, effect) = if after.reply.is_accepted {
            (kind.mistake(), "A could still write after B")
        } else if b.value.is_none() || b.value == value {
            return Ok(());
        } else if b_move == Move::Barrier {
            (kind.mistake(), "the value changed after B's barrier")
        } else if value.is_some() && late.iter().any(|a| a.value == value) {
            (kind.mistake(), "A overwrote B")
        } else {
            (
                Mistake::FalseSuccess,
                "B's write succeeded, but its value is gone",
            )
        };
        let seen = format!(
            "in race {} on {}, between A at epoch {} and B at epoch {}, {effect}",
            self.tally.races, new.scope, old.epoch, new.epoch
        );
        Err(Miss::Wrong(mistake, seen))
    }
}

impl Tally {
    /// Passes only if enough races overlapped, and each side came first in some of them.
    fn judge(&self) -> Checked {
        let Self {
            races,
            overlaps,
            a_first,
            b_first,
            conflicts,
        } = *self;
        let mut seen = format!(
            "{overlaps} of {races} races overlapped; A came first in {a_first}, and B in {b_first}"
        );
        if conflicts > 0 {
            seen = format!("{seen}; in {conflicts}, B got an error and had to try again");
        }
        if overlaps >= OVERLAPS_MIN && a_first > 0 && b_first > 0 {
            return Ok(seen);
        }
        Err(Miss::Untested(format!(
            "{seen}. That is too few close races to show anything. A resource that asks the \
             cluster whether a grant is current looks like this. That check is no fence: if the resource has a fence \
             too, turn the check off for the drill"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn races_that_were_never_close_prove_nothing() {
        let passes = |overlaps, a_first| {
            let tally = Tally {
                races: 200,
                overlaps,
                a_first,
                b_first: overlaps - a_first,
                conflicts: 0,
            };
            tally.judge().is_ok()
        };
        assert!(passes(10, 1) && passes(200, 199));
        assert!(!passes(9, 4) && !passes(200, 0) && !passes(200, 200));
    }
}
