//! Decides when the trust bundles are fetched, and whether callers must wait for that.
//!
//! Invariant: after the start or a freeze, the trust may be of any age. The follower is then
//! *behind* until a majority confirms a fetch that began afterwards, or until the cluster counts as
//! down. One failed fetch does not show that, because the network may wake later than the process.

use std::sync::Mutex;
use std::time::Duration;

use epoch_os::clock::ms;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::sync::lock;

/// A step of the fetch loop that is this late shows that the process was frozen, as by SIGSTOP, a
/// suspended machine or a serverless runtime.
const LATE_MS: u64 = 1_000;
/// The time between two steps during a fetch, and between two fetches while the follower is behind.
const TICK: Duration = Duration::from_millis(500);
/// How long fetches must fail before the cluster counts as down. Callers wait for that long.
const OUTAGE_AFTER_MS: u64 = 10_000;

/// Numbers all fetches, limits those on demand, and notices freezes.
#[derive(Debug)]
pub(super) struct Schedule {
    clock: Clock,
    state: Mutex<ScheduleState>,
    wakeup: Notify,
}

/// One fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Turn {
    pub(super) number: u64,
    pub(super) is_on_demand: bool,
    /// Whether this is the first fetch after the start or a freeze.
    pub(super) is_first_awake: bool,
    /// Whether callers wait for this fetch, because the follower is behind.
    pub(super) is_behind: bool,
}

#[derive(Debug)]
struct ScheduleState {
    /// How many fetches have begun, scheduled or on demand.
    begun: u64,
    /// The number of the last on-demand fetch, and when it was requested.
    demanded: Option<(u64, Instant)>,
    /// When the fetch loop must take its next step.
    due: Moment,
    /// Present while the follower is behind.
    catch_up: Option<CatchUp>,
}

/// A time on two clocks. In a virtual machine that resumes from a snapshot, only the wall clock
/// shows the freeze.
#[derive(Debug, Clone, Copy)]
struct Moment {
    boot_ms: u64,
    wall_ms: u64,
}

impl Moment {
    fn after(pause: Duration, clock: &Clock) -> Self {
        Self {
            boot_ms: clock.now_ms().saturating_add(ms(pause)),
            wall_ms: (clock.wall_us() / 1_000).saturating_add(ms(pause)),
        }
    }

    fn is_missed(self, clock: &Clock) -> bool {
        clock.now_ms().saturating_sub(self.boot_ms) > LATE_MS
            || (clock.wall_us() / 1_000).saturating_sub(self.wall_ms) > LATE_MS
    }
}

#[derive(Debug)]
struct CatchUp {
    /// The number of the first fetch that counts. An earlier one may bring an answer from before
    /// the freeze.
    first: u64,
    /// When the cluster counts as down, on the boot clock.
    outage_ms: u64,
    /// Whether a fetch that counts has tried every node without finding a majority. Until then there
    /// is no outage.
    has_failed: bool,
}

impl CatchUp {
    fn from_fetch(first: u64, clock: &Clock) -> Self {
        Self {
            first,
            outage_ms: clock.now_ms().saturating_add(OUTAGE_AFTER_MS),
            has_failed: false,
        }
    }
}

impl Schedule {
    pub(super) fn new(clock: Clock) -> Self {
        let state = Mutex::new(ScheduleState {
            begun: 0,
            demanded: None,
            due: Moment::after(TICK, &clock),
            catch_up: Some(CatchUp::from_fetch(1, &clock)),
        });
        Self {
            clock,
            state,
            wakeup: Notify::new(),
        }
    }

    /// Requests a fetch, and returns the number of the fetch to wait for. Within `cool_down` after
    /// the last request, it returns that request's number instead. That fetch may have ended.
    pub(super) fn demand(&self, cool_down: Duration) -> u64 {
        let mut state = lock(&self.state);
        match state.demanded {
            Some((number, at)) if at.elapsed() < cool_down => number,
            Some(_) | None => {
                let number = state.begun + 1;
                state.demanded = Some((number, Instant::now()));
                self.wakeup.notify_one();
                number
            }
        }
    }

    /// If the follower is behind, returns how long a caller should wait for it to catch up.
    pub(super) fn behind(&self) -> Option<Duration> {
        let mut state = lock(&self.state);
        self.detect_freeze(&mut state);
        let left_ms = |catch_up: &CatchUp| catch_up.outage_ms.saturating_sub(self.clock.now_ms());
        let is_outage = |catch_up: &mut CatchUp| catch_up.has_failed && left_ms(catch_up) == 0;
        state.catch_up.take_if(is_outage);
        let catch_up = state.catch_up.as_ref()?;
        Some(Duration::from_millis(left_ms(catch_up)))
    }

    /// Counts a new fetch.
    pub(super) fn begin(&self) -> Turn {
        let mut state = lock(&self.state);
        self.detect_freeze(&mut state);
        state.due = Moment::after(TICK, &self.clock);
        state.begun += 1;
        let number = state.begun;
        let first = state.catch_up.as_ref().map(|catch_up| catch_up.first);
        Turn {
            number,
            is_on_demand: state.demanded.is_some_and(|(last, _)| last == number),
            is_first_awake: first == Some(number),
            is_behind: first.is_some(),
        }
    }

    /// Shows that the process runs. Poll it during a fetch.
    pub(super) async fn tick(&self) -> ! {
        loop {
            self.expect_step_within(TICK);
            sleep(TICK).await;
        }
    }

    /// Records the end of a fetch, and whether it has found what callers wait for.
    pub(super) fn end(&self, turn: Turn, ends_wait: bool) {
        let mut state = lock(&self.state);
        self.detect_freeze(&mut state);
        if let Some(catch_up) = &mut state.catch_up
            && turn.number >= catch_up.first
        {
            match ends_wait {
                true => state.catch_up = None,
                false => catch_up.has_failed = true,
            }
        }
    }

    /// Waits until the next fetch is due, which is after `interval` at the latest.
    pub(super) async fn pause(&self, interval: Duration) {
        let pause = self.behind().map_or(interval, |_| interval.min(TICK));
        self.expect_step_within(pause);
        tokio::select! {
            () = sleep(pause) => {}
            () = self.requested() => {}
        }
    }

    fn expect_step_within(&self, limit: Duration) {
        let mut state = lock(&self.state);
        self.detect_freeze(&mut state);
        state.due = Moment::after(limit, &self.clock);
    }

    /// If the fetch loop is late, puts the follower behind and requests a fetch.
    fn detect_freeze(&self, state: &mut ScheduleState) {
        if state.due.is_missed(&self.clock) {
            state.catch_up = Some(CatchUp::from_fetch(state.begun + 1, &self.clock));
            state.due = Moment::after(TICK, &self.clock);
            self.wakeup.notify_one();
        }
    }

    /// Waits until there is a request for a fetch that has not begun yet.
    async fn requested(&self) {
        loop {
            self.wakeup.notified().await;
            let state = lock(&self.state);
            let on_demand = state.demanded.map(|(number, _)| number);
            let catch_up = state.catch_up.as_ref().map(|catch_up| catch_up.first);
            if on_demand.max(catch_up) > Some(state.begun) {
                return;
            }
        }
    }
}
