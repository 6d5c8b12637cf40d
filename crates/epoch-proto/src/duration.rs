//! Converts durations, which are text such as `"10s"` in JSON, and whole milliseconds internally.

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::{Designator, SpanParser, SpanPrinter};
use prost_types::Duration;
use serde::{Deserialize, Deserializer, Serializer, de};

/// Longest accepted duration, in milliseconds: a year. Every field has a tighter limit.
const DURATION_MS_MAX: u64 = 366 * 24 * 3_600 * 1_000;

const DAY_S: u64 = 86_400;

/// Why a text is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// `M` means minutes to some and months to others.
    #[error("the unit M is ambiguous: write m for minutes, or d for days")]
    AmbiguousUnit,
    /// The duration is negative, or too long to represent.
    #[error("it is negative or too long")]
    OutOfRange,
    /// The text is not a duration.
    #[error("write a number and a unit (ms, s, m, h or d), as in 10s, 4.5s or 1m 30s")]
    Malformed,
}

/// Reads a duration as people and programs write it: `10s`, `4.98s`, `1m 30s`, `2 Hours`, `1e-05s`.
/// Every flag and every JSON field goes through here. A day has 24 hours.
///
/// # Errors
/// The text is not a duration, or its unit has no fixed length, as with months and years.
pub fn parse(text: &str) -> Result<std::time::Duration, ParseError> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if text == "0" {
        return Ok(std::time::Duration::ZERO);
    }
    // Programs print a float, with any number of digits or an exponent.
    for (unit, unit_ms) in [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)] {
        if let Some(Ok(number)) = text.strip_suffix(unit).map(str::parse) {
            // Scale the duration, not the float, so that whole numbers stay exact.
            let as_seconds = std::time::Duration::try_from_secs_f64(number).ok();
            let scaled = as_seconds.and_then(|duration| duration.checked_mul(unit_ms));
            return Ok(scaled.ok_or(ParseError::OutOfRange)? / 1_000);
        }
    }
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    if units.any(|unit| unit == "M") {
        return Err(ParseError::AmbiguousUnit);
    }
    // jiff would read `1,500ms` as 1.5 ms, and a time of day as a duration.
    if text.contains([',', ':']) {
        return Err(ParseError::Malformed);
    }
    let span = SpanParser::new().parse_span(text.to_lowercase());
    let signed = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    let signed = signed.or(Err(ParseError::Malformed))?;
    signed.try_into().or(Err(ParseError::OutOfRange))
}

/// Formats a duration for people, so that [`parse`] reads it back exactly: `1m 30s`, `90d`,
/// `1d 12h`.
#[must_use]
pub fn exact(duration: std::time::Duration) -> String {
    let days = duration.as_secs() / DAY_S;
    let rest = std::time::Duration::new(duration.as_secs() % DAY_S, duration.subsec_nanos());
    // These designators are ASCII: `us`, where the default is `µs`.
    let printer = SpanPrinter::new().designator(Designator::HumanTime);
    let rest_text = printer.unsigned_duration_to_string(&rest);
    match days {
        0 => rest_text,
        _ if rest.is_zero() => format!("{days}d"),
        _ => format!("{days}d {rest_text}"),
    }
}

/// Converts to milliseconds, rounded up, so that a wait never becomes zero and a lease never gets
/// shorter.
#[must_use]
pub fn ceil_ms(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Converts to milliseconds, rounded up. `None` if the duration is negative or longer than a year.
#[must_use]
pub fn to_ms(duration: &Duration) -> Option<u64> {
    let seconds = u64::try_from(duration.seconds).ok()?;
    let nanos = u32::try_from(duration.nanos)
        .ok()
        .filter(|nanos| *nanos < 1_000_000_000)?;
    let ms = ceil_ms(std::time::Duration::new(seconds, nanos));
    (ms <= DURATION_MS_MAX).then_some(ms)
}

/// Converts from milliseconds. The result is capped at a year.
#[must_use]
pub fn from_ms(ms: u64) -> Duration {
    let ms = ms.min(DURATION_MS_MAX);
    Duration {
        seconds: i64::try_from(ms / 1_000).unwrap_or(i64::MAX),
        nanos: i32::try_from(ms % 1_000 * 1_000_000).unwrap_or(0),
    }
}

/// Formats a number of seconds for people, in at most two units and rounded down: `42s`, `3m 5s`,
/// `2d 7h`.
#[must_use]
pub fn rough(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / DAY_S;
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3_600 => format!("{minutes}m {}s", seconds % 60),
        3_600..86_400 => format!("{hours}h {}m", minutes % 60),
        86_400.. => format!("{days}d {}h", hours % 24),
    }
}

/// Writes a whole number of seconds as in `"300s"`, which is valid in protobuf's JSON too. Other
/// durations are written as in `"4s 980ms"`, because a parser that expects only whole numbers with
/// units would misread `"4.980s"`.
///
/// # Errors
/// The serializer fails.
pub fn serialize<S: Serializer>(
    duration: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match duration {
        None => serializer.serialize_none(),
        Some(Duration { seconds, nanos: 0 }) => {
            serializer.collect_str(&format_args!("{}s", seconds.max(&0)))
        }
        Some(duration) => {
            let seconds = u64::try_from(duration.seconds).unwrap_or(0);
            let nanos = u32::try_from(duration.nanos).unwrap_or(0).min(999_999_999);
            let duration = std::time::Duration::new(seconds, nanos);
            serializer.serialize_str(&exact(duration))
        }
    }
}

/// Reads the spellings that [`parse`] accepts.
///
/// # Errors
/// The text is not a duration.
pub fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Duration>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else {
        return Ok(None);
    };
    let parsed = parse(&text)
        .map_err(|error| de::Error::custom(format!("{text:?} is not a duration: {error}")))?;
    Ok(Some(Duration {
        seconds: i64::try_from(parsed.as_secs()).map_err(de::Error::custom)?,
        nanos: i32::try_from(parsed.subsec_nanos()).map_err(de::Error::custom)?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rough_duration_has_its_two_largest_units() {
        let texts = [59, 61, 3_719, 180_000].map(rough);
        assert_eq!(texts, ["59s", "1m 1s", "1h 1m", "2d 2h"]);
    }

    #[test]
    fn milliseconds_round_trip() {
        for ms in [0, 1, 999, 1_000, 86_400_000] {
            assert_eq!(to_ms(&from_ms(ms)), Some(ms));
        }
    }

    #[test]
    fn parts_of_a_millisecond_are_rounded_up_and_what_is_out_of_range_is_refused() {
        for (seconds, nanos, ms) in [
            (1, 1, Some(1_001)),
            (0, 400_000, Some(1)),
            (-1, 0, None),
            (1, -1, None),
            (i64::MAX, 0, None),
        ] {
            assert_eq!(to_ms(&Duration { seconds, nanos }), ms);
        }
    }

    #[test]
    fn ordinary_spellings_are_read() {
        for (text, micros) in [
            ("0", 0),
            ("10s", 10_000_000),
            (" 10 Seconds\n", 10_000_000),
            ("4.98s", 4_980_000),
            ("4.983721971511841s", 4_983_721),
            ("1e-05s", 10),
            ("250µs", 250),
            (".5h", 1_800_000_000),
            ("1e3ms", 1_000_000),
            ("4999.999046325684ms", 4_999_999),
            ("5\u{a0}s", 5_000_000),
            ("1m 30s", 90_000_000),
            ("1h30m", 5_400_000_000),
            ("1.1H", 3_960_000_000),
            ("86400000ms", 86_400_000_000),
            ("90days", 7_776_000_000_000),
        ] {
            assert_eq!(parse(text).unwrap().as_micros(), micros, "{text}");
        }
    }

    #[test]
    fn what_is_no_duration_is_refused_with_its_cause() {
        for (text, error) in [
            ("5M", ParseError::AmbiguousUnit),
            ("1h 30M", ParseError::AmbiguousUnit),
            ("-1s", ParseError::OutOfRange),
            ("1e400s", ParseError::OutOfRange),
            ("-1m", ParseError::OutOfRange),
            ("infs", ParseError::OutOfRange),
            ("18446744073709551615s 1000ms", ParseError::Malformed),
            ("", ParseError::Malformed),
            ("10", ParseError::Malformed),
            ("1m30", ParseError::Malformed),
            ("s", ParseError::Malformed),
            ("1 30m", ParseError::Malformed),
            ("1,500ms", ParseError::Malformed),
            ("03:12:00", ParseError::Malformed),
            ("1month", ParseError::Malformed),
            ("1y", ParseError::Malformed),
            ("10 parsecs", ParseError::Malformed),
        ] {
            assert_eq!(parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn an_exact_duration_is_read_back() {
        for text in ["0s", "250us", "1m 30s", "1d 12h 5ms", "90d", "400d"] {
            assert_eq!(exact(parse(text).unwrap()), text);
        }
    }

    #[test]
    fn json_has_only_whole_numbers_with_units() {
        for (ms, text) in [(0, "0s"), (300_000, "300s"), (4_980, "4s 980ms")] {
            let written = serialize(&Some(from_ms(ms)), serde_json::value::Serializer);
            assert_eq!(written.unwrap(), text);
        }
    }
}
