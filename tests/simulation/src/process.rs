//! Each simulated process has its own runtime, which runs only while the world advances the process
//! by a step.

use std::cell::{Cell, RefCell};
use std::sync::Once;
use std::time::Duration;

use epochd_machine::StateEvent;
use epochd_node::Program;
use tokio::runtime::{Builder, Runtime};

use crate::{Millis, recording};

/// The prefix of the panic message of a node that stops itself.
pub(crate) const STOPS: &str = "it stops: ";

thread_local! {
    /// Whether a task has run in the current step.
    static HAS_RUN: Cell<bool> = const { Cell::new(false) };
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
    /// The first panic of the current step.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// A simulated node uses this in place of the program `epochd`.
#[derive(Debug)]
pub(crate) struct SimulatedProgram;

impl Program for SimulatedProgram {
    /// A simulated node must not exit the test's process.
    fn stop(&self, why: &str) -> ! {
        panic!("{STOPS}{why}")
    }

    fn dropped_log_lines(&self) -> u64 {
        0
    }

    fn observe(&self, events: &[StateEvent]) {
        recording::observe(events);
    }
}

/// A simulated process. Dropping it simulates a crash: none of its tasks runs again.
pub(crate) struct Process {
    runtime: Runtime,
    /// The time that the process's runtime has reached.
    reached: Millis,
    pub(crate) paused_until: Millis,
    /// Whether data has arrived for the process.
    pub(crate) is_woken: bool,
    /// The process gets its next step this long after its last step, unless it is woken earlier.
    rest: Millis,
}

impl Process {
    pub(crate) fn start(
        seed: u64,
        now: Millis,
        main: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        record_panics();
        let mut builder = Builder::new_current_thread();
        // Without a seed, `select!` and `watch` draw at random, and a run cannot be repeated.
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        #[cfg(tokio_unstable)]
        builder.on_before_task_poll(|_| HAS_RUN.set(true));
        #[cfg(not(tokio_unstable))]
        eprintln!("RUSTFLAGS lacks --cfg tokio_unstable, so process {seed} will not repeat");
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        runtime.spawn(main);
        Self {
            runtime,
            reached: now,
            paused_until: 0,
            is_woken: true,
            rest: 0,
        }
    }

    /// Whether the process needs a step at `now`.
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        now >= self.paused_until && now >= self.reached + if self.is_woken { 0 } else { self.rest }
    }

    /// Runs all tasks that are due at `now`, and returns whether any ran. If a task panics, fails
    /// with the panic's message.
    ///
    /// tokio does not reveal when its next timer fires. So an idle process is stepped at growing
    /// intervals, up to `slack`, and its timers may fire that much too late.
    pub(crate) fn step(&mut self, now: Millis, slack: Millis) -> Result<bool, String> {
        let pause = Duration::from_millis(now - self.reached);
        self.reached = now + 1;
        IS_SIMULATED.set(true);
        self.runtime.block_on(async {
            if !pause.is_zero() {
                tokio::time::advance(pause).await;
            }
            // A paused clock advances only once every task is idle.
            tokio::time::sleep(Duration::from_millis(1)).await;
        });
        IS_SIMULATED.set(false);
        let has_run = HAS_RUN.take() || cfg!(not(tokio_unstable));
        self.rest = if has_run {
            0
        } else {
            slack.min(self.rest * 4 + 2)
        };
        self.is_woken = false;
        PANIC.take().map_or(Ok(has_run), Err)
    }
}

/// Installs a panic hook that records the panics of simulated tasks. Otherwise tokio would catch a
/// task's panic, and the process would continue without that task.
fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| match IS_SIMULATED.get() {
            true => PANIC.set(PANIC.take().or(Some(info.to_string()))),
            false => report(info),
        }));
    });
}
