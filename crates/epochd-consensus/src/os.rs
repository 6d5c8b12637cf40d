//! Threads and randomness, which a simulation replaces together with the clocks.
//!
//! Invariant: a simulated node starts no thread and draws no random number of its own. Otherwise a
//! seed would not reproduce its run.
//!
//! A simulated process has one thread. Work that would block runs in a task there, and sleeps for
//! as long as the disk would take.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, spawn_blocking};

/// The clocks, disk and randomness that a simulated process sees at this moment.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(
    not(feature = "test-util"),
    expect(unreachable_pub, reason = "only for tests")
)]
pub struct Simulated {
    /// The boot clock.
    pub boot: Duration,
    /// The wall clock.
    pub wall: Duration,
    /// How long a flush takes.
    pub flush: Duration,
    /// Whether the disk hangs, so that no flush completes.
    pub disk_hangs: bool,
    /// How long a thread is preempted just before it proposes.
    pub stall: Duration,
    /// The random number that the process gets as its id.
    pub random: u64,
}

#[cfg(feature = "test-util")]
thread_local! {
    static SIMULATED: std::cell::Cell<Option<Simulated>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "test-util")]
impl Simulated {
    /// Makes this thread use the simulated machine instead of the real one.
    pub fn enter(self) {
        SIMULATED.set(Some(self));
    }
}

pub(crate) fn simulated() -> Option<Simulated> {
    #[cfg(feature = "test-util")]
    return SIMULATED.get();
    #[cfg(not(feature = "test-util"))]
    None
}

pub(crate) fn random() -> u64 {
    simulated().map_or_else(rand::random, |machine| machine.random)
}

/// Runs blocking work that includes no disk flush.
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match simulated() {
        Some(_) => tokio::spawn(async { work() }),
        None => spawn_blocking(work),
    }
}

/// Runs blocking work that includes a disk flush.
pub(crate) fn flushing<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match simulated() {
        Some(_) => tokio::spawn(async {
            wait_for_flush().await;
            work()
        }),
        None => spawn_blocking(work),
    }
}

/// In a simulation, waits for as long as a flush takes. A crash during this wait loses the write.
async fn wait_for_flush() {
    if let Some(machine) = simulated() {
        tokio::time::sleep(machine.flush).await;
    }
    while simulated().is_some_and(|machine| machine.disk_hangs) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// In a simulation, stalls as if the thread were preempted. A real thread can be preempted
/// anywhere; a simulated one only here.
pub(crate) async fn preempt() {
    if let Some(machine) = simulated().filter(|machine| !machine.stall.is_zero()) {
        tokio::time::sleep(machine.stall).await;
    }
}

/// Starts a thread for an optimization that correctness does not need. A simulation skips it.
pub(crate) fn spawn_helper(work: impl FnOnce() + Send + 'static) {
    if simulated().is_none() {
        thread::spawn(work);
    }
}

/// Drops a value on another thread, because its drop blocks. In a simulation, or if no thread can
/// be started, the value is dropped on this thread.
pub(crate) fn drop_in_background(value: impl Send + 'static) {
    if simulated().is_none() {
        let _detached = thread::Builder::new().spawn(move || drop(value));
    }
}

type Job<T> = Box<dyn FnOnce(&mut T) + Send>;

/// A thread that owns a `T`, and runs jobs on it in order. The thread ends when its last handle is
/// dropped.
#[derive(Debug)]
pub enum Worker<T> {
    /// A real thread.
    Thread(mpsc::Sender<Job<T>>),
    /// A task that stands in for the thread in a simulation.
    Simulated(UnboundedSender<Job<T>>),
}

impl<T: Send + 'static> Worker<T> {
    /// Starts the worker. `prepare` runs first on a real thread, and is skipped in a simulation.
    pub fn start(mut owned: T, prepare: fn()) -> Self {
        if simulated().is_some() {
            let (jobs, mut queue) = unbounded_channel::<Job<T>>();
            tokio::spawn(async move {
                while let Some(job) = queue.recv().await {
                    wait_for_flush().await;
                    job(&mut owned);
                }
            });
            return Self::Simulated(jobs);
        }
        let (jobs, queue) = mpsc::channel::<Job<T>>();
        thread::spawn(move || {
            prepare();
            queue.iter().for_each(|job| job(&mut owned));
        });
        Self::Thread(jobs)
    }

    /// Queues a job. The job is dropped if the thread has ended.
    pub fn send(&self, job: impl FnOnce(&mut T) + Send + 'static) {
        match self {
            Self::Thread(jobs) => drop(jobs.send(Box::new(job))),
            Self::Simulated(jobs) => drop(jobs.send(Box::new(job))),
        }
    }
}
