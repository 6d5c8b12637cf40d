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
/// In each round, a kind of race runs this long, within the two bounds on the count.
const RACE_FOR: Duration = Duration::from_secs(12);
const RACES_MIN: u32 = 20;
const RACES_MAX: u32 = 200;
/// With fewer overlapping races, the check counts as not tested.
const OVERLAPS_MIN: u32 = 10;
/// One shift of B's start is the duration of a write, divided by this.
const SHIFTS_PER_WRITE: i32 = 8;

/// Whether a scope has a fence when its race begins.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Fenced,
    First,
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

/// A write of a race, with the times at which its command began and ended.
struct Runner {
    value: String,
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
    let checks = [
        (Kind::Fenced, "B's write wins every race against A"),
        (Kind::First, "B's write wins at a scope's first write too"),
    ];
    let causes = [
        Mistake::NoFence,
        Mistake::FalseSuccess,
        Mistake::FalseRefusal,
        Mistake::RoundedEpoch,
        Mistake::EqualEpochsRefused,
        Mistake::CheckBeforeTransaction,
    ];
    for (kind, what) in checks {
        if causes.iter().any(|cause| examiner.has(*cause)) {
            let why = "another failure would decide these races: mend that one first";
            examiner.skip(QUESTION, what, why);
            continue;
        }
        let mut races = Races {
            examiner,
            random: Rng::with_seed(settings.seed),
            write_time: Duration::ZERO,
            shifts: 0,
            tally: Tally::default(),
        };
        let is_passed = examiner.note(QUESTION, what, races.run(kind, settings.rounds).await)?;
        if !is_passed && kind == Kind::Fenced && !examiner.has(Mistake::CheckBeforeTransaction) {
            // Races at a first write alone must not let the question pass.
            examiner.skip(QUESTION, checks[1].1, "the first races did not pass");
            break;
        }
    }
    Ok(())
}

impl Races<'_> {
    async fn run(&mut self, kind: Kind, rounds: u32) -> Checked {
        let examiner = self.examiner;
        let mut old = examiner.new_grant().await?;
        let first = self.write_at(Instant::now(), &old).await?;
        if !first.reply.is_accepted {
            return Err(Miss::Refused(refusal_of(&old, &first.reply)));
        }
        self.write_time = first.ended - first.began;
        let deadline = Instant::now() + RACE_FOR * rounds;
        while self.tally.races < RACES_MIN * rounds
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

    async fn write_at(&self, start: Instant, grant: &HeldGrant) -> Result<Runner> {
        let value = self.examiner.new_value();
        sleep_until(start).await;
        let began = Instant::now();
        let commands = &self.examiner.commands;
        let reply = commands.write(&grant.scope, &grant.certificate, &value);
        Ok(Runner {
            reply: reply.await?,
            value,
            began,
            ended: Instant::now(),
        })
    }

    /// Starts A's writes and B's write, and returns them in that order.
    async fn start(&mut self, old: &HeldGrant, new: &HeldGrant) -> Result<(Vec<Runner>, Runner)> {
        let shift = self.write_time / SHIFTS_PER_WRITE.unsigned_abs();
        let lead = shift * self.shifts.unsigned_abs();
        let now = Instant::now();
        let (a_start, b_start) = match self.shifts < 0 {
            true => (now + lead, now),
            false => (now, now + lead),
        };
        let spacing = shift * self.random.u32(0..=2);
        let late = (0..LATE_WRITES).map(|number| self.write_at(a_start + spacing * number, old));
        tokio::try_join!(try_join_all(late), self.write_at(b_start, new))
    }

    async fn race(&mut self, kind: Kind, old: &HeldGrant, new: &HeldGrant) -> Checked<()> {
        let examiner = self.examiner;
        let (late, mut b) = self.start(old, new).await?;
        let is_a_first = late.iter().any(|a| a.reply.is_accepted);
        let shifts = self.shifts + if is_a_first { -1 } else { 1 };
        self.shifts = shifts.clamp(-2 * SHIFTS_PER_WRITE, 2 * SHIFTS_PER_WRITE);
        if !b.reply.is_accepted {
            // A deadlock or a serialization failure is safe, if the write passes when it is repeated.
            self.tally.conflicts += 1;
            b = self.write_at(Instant::now(), new).await?;
            if !b.reply.is_accepted {
                return Err(Miss::Refused(refusal_of(new, &b.reply)));
            }
        } else if late.iter().any(|a| a.began < b.ended && b.began < a.ended) {
            self.tally.overlaps += 1;
            self.tally.a_first += u32::from(is_a_first);
            self.tally.b_first += u32::from(!is_a_first);
        }
        // A may have lowered the fence and left the value, so A writes once more.
        let after = self.write_at(Instant::now(), old).await?;
        let value = examiner.read(&new.scope).await?;
        let effect = if after.reply.is_accepted {
            "could still write after B"
        } else if late.iter().any(|a| Some(&a.value) == value.as_ref()) {
            "overwrote B"
        } else if value != Some(b.value) {
            let seen = format!(
                "B's write to {} succeeded, but its value is gone",
                new.scope
            );
            return Err(Miss::Wrong(Mistake::FalseSuccess, seen));
        } else {
            return Ok(());
        };
        let mistake = match kind {
            Kind::Fenced => Mistake::CheckBeforeTransaction,
            Kind::First => Mistake::NoLockAtFirstWrite,
        };
        let seen = format!(
            "in race {} on {}, A at epoch {} {effect} at epoch {}",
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
            seen = format!("{seen}; in {conflicts}, B got an error and had to write again");
        }
        if overlaps >= OVERLAPS_MIN && a_first > 0 && b_first > 0 {
            return Ok(seen);
        }
        Err(Miss::Untested(format!(
            "{seen}. That is too few close races to show anything. A resource that asks the \
             cluster whether a grant is current, and then writes, looks like this, and is not fenced"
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
