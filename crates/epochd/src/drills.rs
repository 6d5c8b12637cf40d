//! Hidden switches for drills and tests, which must act inside the server process: a skewed wall
//! clock, and a made-up next format. Never use them on a cluster that matters.

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use epoch_machine::Format;

/// Added to the wall clock.
static CLOCK_OFFSET_MS: AtomicI64 = AtomicI64::new(0);
/// How often the file of `--bend-clock` is read.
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
    /// Also read the format after the newest, so that a cluster can be raised to it.
    #[arg(long, env = "EPOCHD_NEXT_FORMAT", global = true, hide = true)]
    next_format: bool,
}

impl DrillArgs {
    /// Turns on what the flags ask for, for the whole process.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn apply(self) -> std::io::Result<()> {
        if self.next_format {
            epoch_store::read_drill_format();
        }
        if let Some(file) = self.bend_clock {
            tracing::error!(
                file = %file.display(),
                "the wall clock of this process is BENT by the offset in a file: for drills only, \
                 never for a cluster that matters"
            );
            let thread = std::thread::Builder::new().name("bent clock".to_owned());
            thread.spawn(move || follow_clock_offset(&file))?;
        }
        Ok(())
    }
}

/// Keeps the last offset while the file has no number.
fn follow_clock_offset(file: &std::path::Path) {
    loop {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        if let Ok(ms) = text.trim().parse()
            && CLOCK_OFFSET_MS.swap(ms, Ordering::Relaxed) != ms
        {
            tracing::error!(ms, "the wall clock of this process is bent");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Applies the offset of `--bend-clock` to a reading of the wall clock.
pub(crate) fn bend(wall: Duration) -> Duration {
    let ms = CLOCK_OFFSET_MS.load(Ordering::Relaxed);
    let offset = Duration::from_millis(ms.unsigned_abs());
    match ms < 0 {
        true => wall.saturating_sub(offset),
        false => wall.saturating_add(offset),
    }
}

/// The extra field of a principal's limits in the made-up format, so that drills write data that
/// an older node cannot read.
pub(crate) fn limits_marker(format: Format) -> Option<u32> {
    (format >= Format::DRILL).then_some(format.0.into())
}
