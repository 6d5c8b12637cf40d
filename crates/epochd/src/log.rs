//! The node's log: text on a terminal, JSON lines elsewhere, always on standard error.

mod queue;

use std::io::{IsTerminal as _, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};

use self::queue::LineQueue;

/// How long an exit waits for the last lines to be written.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// Set once the log has started.
static QUEUE: OnceLock<LineQueue> = OnceLock::new();

/// Why the log cannot start.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum LogStartError {
    #[error("--log {given:?} is not a level (error, warn, info, debug, trace) or a tracing filter")]
    Filter { given: String, source: ParseError },
    #[error("the log's thread cannot be started")]
    Thread(#[source] std::io::Error),
}

/// Starts the log. `given` is a level, or a `tracing` filter.
///
/// # Errors
/// Fails if `given` is neither a level nor a filter, or if no thread can be spawned.
pub fn start(given: &str) -> Result<(), LogStartError> {
    let filter = EnvFilter::try_new(directives(given)).map_err(|source| LogStartError::Filter {
        given: given.to_owned(),
        source,
    })?;
    let queue = QUEUE.get_or_init(LineQueue::default);
    let writer = std::thread::Builder::new().name("stderr".to_owned());
    writer
        .spawn(|| write_lines(queue))
        .map_err(LogStartError::Thread)?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Turn off the subscriber's own error messages, which would bypass the queue and go
        // straight to standard error.
        .log_internal_errors(false)
        .with_writer(move || queue);
    if std::io::stderr().is_terminal() {
        log.init();
    } else {
        log.json().flatten_event(true).init();
    }
    Ok(())
}

/// Writes the queued lines, and reports dropped ones whenever it has caught up. Never returns.
fn write_lines(queue: &LineQueue) {
    let mut reported = 0;
    loop {
        let has_caught_up = queue.write_next(&mut std::io::stderr());
        if has_caught_up && queue.dropped() > reported {
            let lines = queue.dropped() - reported;
            reported += lines;
            tracing::warn!(
                lines,
                "log lines were dropped: standard error was not read, or was full"
            );
        }
    }
}

/// Writes plain text to standard error, after the lines that were logged before it.
pub fn write_plain(text: &str) {
    let line = format!("{text}\n");
    // Ignore a failed write: nobody may be reading standard error.
    let _written = match QUEUE.get() {
        Some(mut queue) => queue.write_all(line.as_bytes()),
        None => std::io::stderr().write_all(line.as_bytes()),
    };
}

/// Waits until the queued lines are written. Call it before the process exits. Gives up if standard
/// error is not being read.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.wait_until_written(FLUSH_WITHIN);
    }
}

/// How many log lines this process could not write.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, LineQueue::dropped)
}

/// Normalises the level names in a filter, and adds the defaults.
///
/// `tracing` reads any unknown word as a module's name, and then logs nothing of the other modules.
/// So a filter without a level gets `warn`: a typing error must not hide errors.
fn directives(given: &str) -> String {
    let parts = given
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty());
    let mut parts: Vec<_> = parts
        .map(|part| match part.rsplit_once('=') {
            Some((module, name)) => format!("{module}={}", level(name)),
            None => level(part).to_owned(),
        })
        .collect();
    if !parts.iter().any(|part| part.parse::<LevelFilter>().is_ok()) {
        parts.push(if parts.is_empty() { "info" } else { "warn" }.to_owned());
    }
    // Turn openraft off unless the filter names it: it logs each unanswered message as an error,
    // many times a second.
    if !given.contains("openraft") {
        parts.push("openraft=off".to_owned());
    }
    parts.join(",")
}

/// Translates the level names of syslog and Python, and leaves other words unchanged.
fn level(name: &str) -> &str {
    match name.to_ascii_lowercase().as_str() {
        "warning" => "warn",
        "err" | "crit" | "critical" | "fatal" => "error",
        "notice" => "info",
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_a_filter_hides_errors() {
        for (given, filter) in [
            ("", "info,openraft=off"),
            ("WARNING", "warn,openraft=off"),
            ("err", "error,openraft=off"),
            ("wran", "wran,warn,openraft=off"),
            ("epochd=debug", "epochd=debug,warn,openraft=off"),
            ("info, openraft=warning", "info,openraft=warn"),
            ("off", "off,openraft=off"),
        ] {
            assert_eq!(directives(given), filter);
        }
    }
}
