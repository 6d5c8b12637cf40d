//! Hidden switches for drills and tests, which must act inside the server process: a skewed wall
//! clock, a slow disk, and a made-up next format. Never use them on a cluster that matters.

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use epochd_consensus::drills::{CLOCK_OFFSET_MS, FLUSH_DELAY_MS};

/// How often the files of `--bend-clock` and `--slow-disk` are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

// The hidden flags. A doc comment here would become the program's help.
#[expect(missing_docs, reason = "see the comment above")]
#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Add the milliseconds in this file to the wall clock, and follow changes of the file.
    #[arg(
        long,
        env = "EPOCHD_BEND_CLOCK",
        hide = true,
        global = true,
        value_name = "FILE"
    )]
    bend_clock: Option<PathBuf>,
    /// Add the milliseconds in this file to each flush of the log, and follow changes of the file.
    #[arg(
        long,
        env = "EPOCHD_SLOW_DISK",
        hide = true,
        global = true,
        value_name = "FILE"
    )]
    slow_disk: Option<PathBuf>,
    /// Die with the thread that started this process, so that a killed drill leaves no node behind.
    #[arg(long, env = "EPOCHD_DIE_WITH_PARENT", global = true, hide = true)]
    die_with_parent: bool,
    /// Also read the format after the newest, so that a cluster can be raised to it.
    #[arg(long, env = "EPOCHD_NEXT_FORMAT", global = true, hide = true)]
    next_format: bool,
}

impl DrillArgs {
    /// Turns on what the flags ask for, for the whole process.
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub fn apply(self) -> std::io::Result<()> {
        #[cfg(feature = "planted-bugs")]
        announce_planted_bugs();
        if self.die_with_parent {
            crate::platform::die_with_parent()?;
        }
        if self.next_format {
            epochd_store::read_drill_format();
        }
        if let Some(file) = self.bend_clock {
            tracing::error!(
                file = %file.display(),
                "the wall clock of this process is BENT by the offset in a file: for drills only, \
                 never for a cluster that matters"
            );
            follow(
                file,
                &CLOCK_OFFSET_MS,
                "the wall clock of this process is bent",
            )?;
        }
        if let Some(file) = self.slow_disk {
            follow(
                file,
                &FLUSH_DELAY_MS,
                "the flushes of this process are delayed",
            )?;
        }
        Ok(())
    }
}

/// Starts a thread that keeps copying the number in `file` to `value`. While the file has no
/// number, `value` stays unchanged.
fn follow(file: PathBuf, value: &'static AtomicI64, message: &'static str) -> std::io::Result<()> {
    let copy = move || {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        if let Ok(ms) = text.trim().parse()
            && value.swap(ms, Ordering::Relaxed) != ms
        {
            tracing::error!(ms, "{message}");
        }
    };
    // A command may read the clock before the thread has begun.
    copy();
    let poll = move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            copy();
        }
    };
    std::thread::Builder::new()
        .name("drill".to_owned())
        .spawn(poll)
        .map(drop)
}

#[cfg(feature = "planted-bugs")]
fn announce_planted_bugs() {
    use epoch_lab::planted::{Bug, VARIABLE};
    for (_, name) in Bug::NAMED.iter().filter(|(bug, _)| bug.is_planted()) {
        tracing::error!("{VARIABLE} has PLANTED the bug {name}: this node breaks promises");
    }
}
