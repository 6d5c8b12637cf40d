//! Value parsers that several commands share. Their errors are strings, which clap prints.

use std::time::Duration;

use epoch_proto::duration;

/// The longest TTL, stall limit, wait or lock delay.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Parses a duration above zero.
pub(crate) fn positive(text: &str) -> Result<Duration, String> {
    let duration = duration::parse(text).map_err(|error| error.to_string())?;
    require(duration, !duration.is_zero(), "it must be more than zero")
}

/// Parses a TTL or a stall limit.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = positive(text)?;
    let is_valid = (Duration::from_secs(1)..=TTL_MAX).contains(&ttl);
    require(ttl, is_valid, "it must be from 1s to 24h")
}

/// Parses the duration of a wait or a lock delay.
pub(crate) fn up_to_a_day(text: &str) -> Result<Duration, String> {
    let duration = positive(text)?;
    require(duration, duration <= TTL_MAX, "it must be at most 24h")
}

/// Performs the last check of a value parser. Returns `value` if it is valid, and otherwise `rule`
/// as the error.
pub(crate) fn require<T>(value: T, is_valid: bool, rule: &str) -> Result<T, String> {
    is_valid.then_some(value).ok_or_else(|| rule.to_owned())
}
