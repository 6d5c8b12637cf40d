//! The only way to exit when continuing would break a guarantee: log why, and stop. The supervisor
//! restarts the process, and everything that was acknowledged is on disk.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic;

use epochd_node::Program;

/// Exit code after a failure that the process must not survive.
const EXIT_FATAL: i32 = 70;

/// This program, as its nodes see it.
#[derive(Debug)]
pub(crate) struct Epochd;

impl Program for Epochd {
    fn stop(&self, why: &str) -> ! {
        stop(why)
    }

    fn dropped_log_lines(&self) -> u64 {
        crate::log::dropped_lines()
    }
}

/// Logs the reason and exits the process.
fn stop(why: &str) -> ! {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!(why, "stopping: restart the node once the cause is fixed");
    } else {
        crate::log::write_plain(&format!("epochd: stopping: {why}"));
    }
    crate::log::flush();
    #[expect(
        clippy::exit,
        reason = "the one place: a dead core must not answer any more"
    )]
    std::process::exit(EXIT_FATAL)
}

/// Makes every panic end the process: a panic in a replication task would otherwise die silently
/// and leave a node that looks alive.
pub fn stop_on_panic() {
    panic::set_hook(Box::new(|info| {
        if epochd_store::state_cache::contains_panic() {
            // The store reports the failed state cache, and continues without it.
            tracing::warn!(%info, "a panic in the checkpoint's table");
            return;
        }
        // Print the backtrace through the log's queue, because the standard hook would block if
        // nobody reads standard error.
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            crate::log::write_plain(&backtrace.to_string());
        }
        stop(&format!("a bug: {info}"));
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_CHILD: &str = "EPOCHD_TEST_PANICS";

    /// Release binaries have no symbols, so the message is all that a report can quote.
    #[test]
    fn a_panic_names_its_location_and_exits_with_70() {
        if std::env::var_os(IN_CHILD).is_some() {
            stop_on_panic();
            panic!("planted");
        }
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["a_panic_names_its_location", "--nocapture"])
            .env(IN_CHILD, "1")
            .env("RUST_BACKTRACE", "0")
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&child.stderr);
        assert!(
            stderr.contains(&format!("panicked at {}:", file!())),
            "{stderr}"
        );
        assert_eq!(child.status.code(), Some(EXIT_FATAL));
    }
}
