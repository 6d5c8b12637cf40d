//! The node's log: text on a terminal, JSON lines elsewhere, always on standard error.

use std::io::IsTerminal as _;

use anyhow::Context as _;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Starts the log. `given` is a level, or a `tracing` filter.
///
/// # Errors
/// It is neither.
pub fn start(given: &str) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(directives(given)).with_context(|| {
        format!(
            "--log {given:?} is not a level (error, warn, info, debug, trace) or a tracing filter"
        )
    })?;
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // A log that cannot be written must not end the node.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    if std::io::stderr().is_terminal() {
        log.init();
    } else {
        log.json().flatten_event(true).init();
    }
    Ok(())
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
    // openraft logs each unanswered message as an error, many times a second.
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
