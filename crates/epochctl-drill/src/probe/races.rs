//! Are compare and write one step? A replaced holder A and its successor B write at the same time.
//!
//! Whatever the order, B's value must remain. A wrong resource fails only if A compares before B's
//! commit and commits after it. To hit that moment, the drill shifts B's start after each race:
//! earlier if A got through, and later if not. So the races stay near a tie.
//!
//! A lock in the service's process hides such a gap, so A's requests go to a second instance. A
//! lock between processes can leave a gap between threads. So in every third race, all requests
//! wait for the paused first instance, which then gets them at once.

use std::time::Duration;

use anyhow::Result;
use epoch_lab::{Mistake, Question};
use fastrand::Rng;
use futures::future::try_join_all;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::checked::{Checked, Miss};
use super::commands::Reply;
use super::examiner::{Examiner, refusal_of};
use super::instances::Instance;
use super::stored::Spread;
use crate::caller::HeldGrant;
use crate::settings::Settings;

const QUESTION: Question = Question::OneStep;
/// The number of A's writes in one race. Those that wait for a lock widen a wrong resource's gap.
const LATE_WRITES: u32 = 3;
/// The most races of one kind in one round.
const RACES_MAX: u32 = 200;
/// If the winner has changed less often, the races were not close, and show nothing.
const TURNS_MIN: u32 = 10;
/// The longest pause of the service. After a second, a verifier takes its process for frozen.
const PAUSE_MAX: Duration = Duration::from_millis(500);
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

    /// The fewest races in one round. On a busy machine, about one race in ten hits the gap
    /// between two commands to Valkey.
    fn races_min(self) -> u32 {
        if self == Self::Barriers { 30 } else { 60 }
    }

    /// How long the races of one round run, within the two bounds on their count.
    fn time(self) -> Duration {
        Duration::from_secs(match self {
            Self::Fenced => 12,
            Self::First => 8,
            Self::Barriers => 5,
        })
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
    /// The races that began at a paused service.
    paused: u32,
    /// Of the others, those in which B's command succeeded while one of A's ran, and the winner was
    /// not that of the last such race.
    turns: u32,
    was_a_first: Option<bool>,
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
    spread: &'a Spread,
    random: Rng,
    /// How long one write takes alone.
    write_time: Duration,
    /// How many shifts B starts after A.
    shifts: i32,
    tally: Tally,
}

pub(super) async fn ask(
    examiner: &Examiner<'_>,
    spread: &Spread,
    settings: &Settings,
) -> Result<()> {
    let races = |seed: u64| Races {
        examiner,
        spread,
        random: Rng::with_seed(settings.seed ^ seed),
        write_time: Duration::ZERO,
        shifts: 0,
        tally: Tally::default(),
    };
    let is_failed = |checked: &Checked| {
        matches!(
            checked,
            Err(Miss::Wrong(..) | Miss::Refused(_) | Miss::Error(_))
        )
    };
    let mut fenced = races(0).run(Kind::Fenced, settings.rounds).await;
    let barriers = examiner
        .commands
        .resource
        .barrier
        .as_ref()
        .map(|_| Kind::Barriers);
    let mut others = Vec::new();
    for kind in [Kind::First].into_iter().chain(barriers) {
        let mut checked = match is_failed(&fenced) {
            true => Err(Miss::spoiled()),
            false => races(0).run(kind, settings.rounds).await,
        };
        match &mut checked {
            Err(Miss::Error(_)) => {
                others.push((kind, checked));
                break;
            }
            // A narrow gap in every write may show only now. Look again before blaming this kind.
            Err(Miss::Wrong(mistake, _)) if *mistake == kind.mistake() => {
                let again = races(1).run(Kind::Fenced, settings.rounds).await;
                if let Err(Miss::Wrong(cause, _)) = &again {
                    *mistake = *cause;
                }
                if is_failed(&again) {
                    fenced = again;
                }
            }
            _ => {}
        }
        others.push((kind, checked));
    }
    for (kind, checked) in [(Kind::Fenced, fenced)].into_iter().chain(others) {
        examiner.note(QUESTION, kind.what(), checked)?;
    }
    Ok(())
}

impl Races<'_> {
    async fn run(mut self, kind: Kind, rounds: u32) -> Checked {
        let examiner = self.examiner;
        examiner.demand_basics()?;
        if examiner.has(Mistake::FenceInMemory)
            || kind == Kind::Barriers && examiner.has(Mistake::BarrierIneffective)
        {
            return Err(Miss::spoiled());
        }
        let (mut a, mut other) = (&examiner.holder, &examiner.stranger);
        let mut old = examiner.new_grant().await?;
        let first = self
            .move_at(Instance::First, Instant::now(), Move::Write, &old)
            .await?;
        if !first.reply.is_accepted {
            return Err(Miss::Refused(refusal_of(&old, &first.reply)));
        }
        self.write_time = first.ended - first.began;
        let deadline = Instant::now() + kind.time() * rounds;
        while self.tally.races < kind.races_min() * rounds
            || (self.tally.races < RACES_MAX * rounds
                && (Instant::now() < deadline || self.tally.turns < TURNS_MIN))
        {
            if kind == Kind::First {
                old = a.acquire(&examiner.new_scope()?).await?;
            }
            // In half of the races, B has another name than A.
            if self.random.bool() {
                a.release(&old).await?;
                (a, other) = (other, a);
            }
            let new = a.acquire(&old.scope).await?;
            self.tally.races += 1;
            examiner.log.step(&format!("race {}", self.tally.races));
            self.race(kind, &old, &new).await?;
            old = new;
        }
        self.tally.judge(self.spread)
    }

    async fn move_at(
        &self,
        instance: Instance,
        start: Instant,
        kind: Move,
        grant: &HeldGrant,
    ) -> Result<Runner> {
        let value = (kind == Move::Write).then(|| self.examiner.new_value());
        sleep_until(start).await;
        let began = Instant::now();
        let commands = &self.examiner.commands;
        let reply = commands
            .send(instance, &grant.scope, &grant.certificate, value.as_deref())
            .await?;
        Ok(Runner {
            reply,
            value,
            began,
            ended: Instant::now(),
        })
    }

    /// Makes B's move. After a barrier, the runner's value is the one that B reads at once, which
    /// A must not change any more. It is `None` if that read fails.
    async fn move_b(&self, start: Instant, kind: Move, grant: &HeldGrant) -> Result<Runner> {
        let mut b = self.move_at(Instance::First, start, kind, grant).await?;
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

    /// Runs the moves of A and B near a tie, and shifts B's start for the next time.
    async fn shifted(
        &mut self,
        (a_move, b_move): (Move, Move),
        old: &HeldGrant,
        new: &HeldGrant,
    ) -> Result<(Vec<Runner>, Runner)> {
        let instance = match self.spread {
            Spread::Instances => Instance::Second,
            Spread::Commands | Spread::Nowhere(_) => Instance::First,
        };
        let (a_starts, b_start) = self.starts();
        let late = try_join_all(a_starts.map(|start| self.move_at(instance, start, a_move, old)));
        let (late, b) = tokio::try_join!(late, self.move_b(b_start, b_move, new))?;
        let is_a_first = late.iter().any(|a| a.reply.is_accepted);
        let shifts = self.shifts + if is_a_first { -1 } else { 1 };
        self.shifts = shifts.clamp(-2 * SHIFTS_PER_WRITE, 2 * SHIFTS_PER_WRITE);
        if b.reply.is_accepted && late.iter().any(|a| a.began < b.ended && b.began < a.ended) {
            let before = self.tally.was_a_first.replace(is_a_first);
            self.tally.turns += u32::from(before == Some(!is_a_first));
        }
        Ok((late, b))
    }

    /// Pauses the first instance, until the moves of A and B have had the time to reach it.
    async fn paused(
        &mut self,
        (a_move, b_move): (Move, Move),
        old: &HeldGrant,
        new: &HeldGrant,
    ) -> Result<(Vec<Runner>, Runner)> {
        self.tally.paused += 1;
        let instances = &self.examiner.commands.instances;
        instances.signal(Signal::STOP);
        let a_start = Instant::now() + self.write_time / 4;
        let b_start = Instant::now() + self.write_time / 4 * self.random.u32(0..=2);
        let late = (0..LATE_WRITES).map(|_| self.move_at(Instance::First, a_start, a_move, old));
        let resume = async {
            sleep((self.write_time * 3).min(PAUSE_MAX)).await;
            instances.signal(Signal::CONT);
        };
        let (late, b, ()) = tokio::join!(
            try_join_all(late),
            self.move_b(b_start, b_move, new),
            resume
        );
        Ok((late?, b?))
    }

    async fn race(&mut self, kind: Kind, old: &HeldGrant, new: &HeldGrant) -> Checked<()> {
        let moves @ (_, b_move) = kind.moves(self.tally.races);
        let can_pause = self.examiner.commands.instances.is_running(Instance::First);
        let (late, mut b) = match can_pause && self.tally.races.is_multiple_of(3) {
            true => self.paused(moves, old, new).await?,
            false => self.shifted(moves, old, new).await?,
        };
        if !b.reply.is_accepted {
            // A deadlock or a serialization failure is safe, if the move passes when it is repeated.
            self.tally.conflicts += 1;
            b = self.move_b(Instant::now(), b_move, new).await?;
            if !b.reply.is_accepted {
                return Err(Miss::Refused(refusal_of(new, &b.reply)));
            }
        }
        // A may have lowered the fence and left the value, so A writes once more.
        let after = self
            .move_at(Instance::First, Instant::now(), Move::Write, old)
            .await?;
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
    /// Passes only if the races were close, and A and B shared nothing but the store.
    fn judge(&self, spread: &Spread) -> Checked {
        let Self {
            races,
            paused,
            turns,
            conflicts,
            ..
        } = *self;
        let place = match spread {
            Spread::Commands => "between the commands",
            Spread::Instances => "between two instances",
            Spread::Nowhere(_) => "at one address",
        };
        let shifted = races - paused;
        let mut seen =
            format!("in {shifted} races {place}, the side that came first changed {turns} times");
        if paused > 0 {
            seen = format!("{seen}; {paused} more began at a paused instance");
        }
        if conflicts > 0 {
            seen = format!("{seen}; in {conflicts}, B got an error and had to try again");
        }
        match spread {
            _ if turns < TURNS_MIN => Err(Miss::Untested(format!(
                "{seen}. That is too few close races to show anything. A resource that asks the \
                 cluster whether a grant is current looks like this. That check is no fence: if the \
                 resource has a fence too, turn the check off for the drill"
            ))),
            Spread::Nowhere(why) => Err(Miss::Untested(format!(
                "{seen}. But one process can hide a race, and {why}"
            ))),
            Spread::Commands | Spread::Instances => Ok(seen),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn races_prove_nothing_if_they_were_not_close_or_had_one_process() {
        let passes = |turns, spread| {
            let tally = Tally {
                races: 200,
                turns,
                ..Tally::default()
            };
            tally.judge(&spread).is_ok()
        };
        assert!(passes(10, Spread::Instances) && passes(10, Spread::Commands));
        assert!(!passes(9, Spread::Instances) && !passes(9, Spread::Commands));
        assert!(!passes(199, Spread::Nowhere(String::new())));
    }
}
