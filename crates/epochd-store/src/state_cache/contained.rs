//! Keeps sled from killing or blocking the process. With damaged files, sled panics and sometimes
//! hangs.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use super::error::{OffReason, TableError, Unusable};

/// Name of the threads in which the state cache calls sled.
const THREAD_NAME: &str = "checkpoint";

/// How the names of sled's own threads begin.
const SLED_THREAD_PREFIX: &str = "sled-io-";
/// How often a waiting caller checks whether one of sled's threads has died.
const LOOK: Duration = Duration::from_millis(100);

/// Set once one of sled's threads has died. That thread's pending write never finishes, and whoever
/// waits for it hangs. sled's threads serve all of its tables, so this holds for the whole process.
static SLED_THREAD_DIED: AtomicBool = AtomicBool::new(false);

/// Whether the current panic belongs to the state cache. A panic hook that ends the process must
/// call this first. If it returns `true`, the process must keep running, and the state cache
/// continues without its table.
#[must_use]
pub fn contains_panic() -> bool {
    contains_panic_of(thread::current().name(), &SLED_THREAD_DIED)
}

fn contains_panic_of(thread: Option<&str>, sled_thread_died: &AtomicBool) -> bool {
    match thread {
        Some(THREAD_NAME) => true,
        Some(name) if name.starts_with(SLED_THREAD_PREFIX) => {
            sled_thread_died.store(true, Ordering::SeqCst);
            true
        }
        Some(_) | None => false,
    }
}

/// Says how a piece of work failed. The work runs in its own thread, which isolates sled's panics
/// and hangs.
#[derive(Debug)]
pub(super) enum SledFailure {
    /// The work returned an error.
    Failed(TableError),
    /// The work panicked or hung. Whatever it had open is leaked.
    Gone(OffReason),
}

impl From<SledFailure> for Unusable {
    fn from(failure: SledFailure) -> Self {
        match failure {
            SledFailure::Failed(error) => Self::Table(error),
            SledFailure::Gone(reason) => Self::Gone(reason),
        }
    }
}

/// A handle through which the work in a `contained` thread reports its progress to the caller.
#[derive(Debug)]
pub(super) struct Steps {
    taken: SyncSender<()>,
    go_on: Receiver<()>,
}

impl Steps {
    /// Reports that a step is done, and waits until the caller allows the next one.
    ///
    /// # Errors
    /// Fails if the caller has given up.
    pub(super) fn step(&self) -> Result<(), TableError> {
        self.taken.send(()).map_err(|_gone| TableError::Abandoned)?;
        self.go_on.recv().map_err(|_gone| TableError::Abandoned)
    }
}

/// Runs `work` in its own thread, and calls `pace` on this thread after each of its steps. Gives up
/// if `work` completes no step within `step_time_max`.
pub(super) fn contained<T: Send + 'static>(
    step_time_max: Duration,
    pace: &mut dyn FnMut(),
    work: impl FnOnce(&Steps) -> Result<T, TableError> + Send + 'static,
) -> Result<T, SledFailure> {
    watched(&SLED_THREAD_DIED, step_time_max, pace, work)
}

fn watched<T: Send + 'static>(
    sled_thread_died: &AtomicBool,
    step_time_max: Duration,
    pace: &mut dyn FnMut(),
    work: impl FnOnce(&Steps) -> Result<T, TableError> + Send + 'static,
) -> Result<T, SledFailure> {
    let (taken, steps) = sync_channel(1);
    let (go, go_on) = sync_channel(1);
    let (done, result) = sync_channel(1);
    let run = move || {
        let steps = Steps { taken, go_on };
        let result = catch_unwind(AssertUnwindSafe(|| work(&steps)));
        // Ignore a send error: the caller may have given up.
        drop(done.send(result));
    };
    thread::Builder::new()
        .name(THREAD_NAME.to_owned())
        .spawn(run)
        .map_err(|source| SledFailure::Failed(TableError::Thread(source)))?;
    let mut waited = Duration::ZERO;
    loop {
        match steps.recv_timeout(LOOK) {
            Ok(()) => {
                pace();
                waited = Duration::ZERO;
                // Ignore a send error. It means that the work has panicked, and the loop's next
                // iteration detects that.
                let _ended = go.send(());
            }
            // The channel of steps closes just before the result arrives.
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {
                if sled_thread_died.load(Ordering::SeqCst) {
                    return Err(SledFailure::Gone(OffReason::ThreadDied));
                }
                waited += LOOK;
                if waited > step_time_max {
                    return Err(SledFailure::Gone(OffReason::Stalled(step_time_max)));
                }
            }
        }
    }
    let panicked = |message| SledFailure::Gone(OffReason::Panicked(message));
    match result.recv() {
        Ok(Ok(result)) => result.map_err(SledFailure::Failed),
        Ok(Err(panic)) => Err(panicked(message(panic.as_ref()))),
        Err(_no_result) => Err(panicked(String::from("while ending"))),
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| String::from("no message"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(600);
    const SHORT: Duration = Duration::from_millis(300);

    fn run<T: Send + 'static>(
        died: &AtomicBool,
        step_time_max: Duration,
        work: impl FnOnce(&Steps) -> Result<T, TableError> + Send + 'static,
    ) -> Result<T, SledFailure> {
        watched(died, step_time_max, &mut || (), work)
    }

    #[test]
    fn each_step_waits_for_the_caller() {
        let mut paced = 0;
        let result = contained(LONG, &mut || paced += 1, |steps| {
            for _ in 0..5 {
                steps.step()?;
            }
            Ok("done")
        });
        assert_eq!(result.unwrap(), "done");
        assert_eq!(paced, 5);
    }

    #[test]
    fn a_panic_is_named_and_goes_no_further() {
        let died = AtomicBool::new(false);
        let failure = run::<()>(&died, LONG, |_| panic!("broken")).unwrap_err();
        assert!(
            matches!(&failure, SledFailure::Gone(OffReason::Panicked(why)) if why == "broken"),
            "{failure:?}"
        );
        let failure = run::<()>(&died, LONG, |steps| {
            steps.step()?;
            std::panic::panic_any(7)
        });
        let failure = failure.unwrap_err();
        assert!(
            matches!(&failure, SledFailure::Gone(OffReason::Panicked(_))),
            "{failure:?}"
        );
    }

    #[test]
    fn work_that_hangs_or_has_lost_a_thread_of_sleds_is_left_behind() {
        let died = AtomicBool::new(false);
        // Keep the sender until the test ends, so that the work hangs until then.
        let (_never, wait) = sync_channel::<()>(1);
        let failure = run(&died, SHORT, move |_| Ok(wait.recv().is_ok())).unwrap_err();
        assert!(
            matches!(failure, SledFailure::Gone(OffReason::Stalled(_))),
            "{failure:?}"
        );

        let (_never, wait) = sync_channel::<()>(1);
        assert!(contains_panic_of(Some("sled-io-3"), &died));
        let failure = run(&died, LONG, move |_| Ok(wait.recv().is_ok())).unwrap_err();
        assert!(
            matches!(failure, SledFailure::Gone(OffReason::ThreadDied)),
            "{failure:?}"
        );
    }

    #[test]
    fn panics_of_others_are_not_contained() {
        let died = AtomicBool::new(false);
        assert!(!contains_panic_of(Some("raft"), &died));
        assert!(!contains_panic_of(None, &died));
        assert!(contains_panic_of(Some(THREAD_NAME), &died));
        assert!(!died.load(Ordering::SeqCst));
    }
}
