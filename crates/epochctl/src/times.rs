//! Parsing and printing times and durations.

mod typed;

use std::ops::RangeInclusive;
use std::time::Duration;

use epoch_core::{Epoch, epoch_time};
use epoch_proto::duration;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::output::{or_dash, remark};

/// Formats when an epoch was granted and how long ago that was. Returns a dash if there is no valid
/// epoch.
pub(crate) fn granted(epoch: Option<u64>) -> String {
    let epoch = epoch.and_then(|epoch| Epoch::new(epoch).ok());
    or_dash(&epoch.map(|epoch| moment(epoch_time::ms_of(epoch.get()), epoch_os::clock::unix_ms())))
}

/// Converts a duration for the API, which requires whole milliseconds. It rounds up.
pub(crate) fn to_api(given: Duration) -> prost_types::Duration {
    duration::from_ms(duration::ceil_ms(given))
}

/// Formats a duration from the API, or a dash if there is none.
pub(crate) fn from_api(given: Option<prost_types::Duration>) -> String {
    let ms = given.as_ref().and_then(duration::to_ms);
    or_dash(&ms.map(Duration::from_millis).map(duration::exact))
}

pub(crate) fn human(duration: Duration) -> String {
    duration::exact(duration)
}

pub(crate) fn seconds(seconds: u64) -> String {
    duration::exact(Duration::from_secs(seconds))
}

/// Parses an RFC 3339 time into milliseconds since 1970. A space may replace the `T`. A time without an
/// offset is UTC.
pub(crate) fn parse_ms(text: &str) -> Result<u64, String> {
    let is_dated = jiff::fmt::strtime::BrokenDownTime::parse_prefix("%F", text.trim()).is_ok();
    let time = typed::parse(text, &Timestamp::now().to_zoned_datetime(TimeZone::UTC));
    let time = time.map(|ms| *ms.start());
    time.ok().filter(|_| is_dated).ok_or_else(|| {
        "write a time as in 2026-01-31T12:00:00Z or 2026-01-31T13:00:00+01:00".to_owned()
    })
}

/// Parses a past time as people type it, into the range of milliseconds that it covers. A time without
/// a zone is local.
pub(crate) fn typed_ms(text: &str) -> Result<RangeInclusive<u64>, String> {
    if let Some(name) = std::env::var("TZ")
        .ok()
        .filter(|_| TimeZone::try_system().is_err())
    {
        remark(format!(
            "TZ is {name:?}, which this machine does not know: times are in UTC"
        ));
    }
    typed::parse(text, &ZonedDateTime::now())
}

/// Formats a time as RFC 3339, in this machine's zone.
pub(crate) fn local(ms: u64) -> String {
    match timestamp(ms).map(|time| (time, TimeZone::system().to_offset(time))) {
        Some((time, offset)) if offset.seconds() != 0 => {
            format!("{:.3}", time.display_with_offset(offset))
        }
        _ => rfc3339(ms),
    }
}

pub(crate) fn rfc3339(ms: u64) -> String {
    match timestamp(ms) {
        Some(time) => format!("{time:.3}"),
        None => format!("{ms} ms after 1970"),
    }
}

/// Returns `None` for a time beyond the year 9999, where RFC 3339 ends.
fn timestamp(ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(ms.try_into().ok()?).ok()
}

/// Formats a time in UTC, followed by its distance from `now_ms`.
pub(crate) fn moment(ms: u64, now_ms: u64) -> String {
    with_distance(&rfc3339(ms), ms, now_ms)
}

/// Formats like [`moment`], but in this machine's zone.
pub(crate) fn local_moment(ms: u64, now_ms: u64) -> String {
    with_distance(&local(ms), ms, now_ms)
}

fn with_distance(time: &str, ms: u64, now_ms: u64) -> String {
    let distance = seconds(ms.abs_diff(now_ms) / 1_000);
    match ms <= now_ms {
        true => format!("{time} ({distance} ago)"),
        false => format!("{time} (in {distance})"),
    }
}

/// Formats like [`moment`], but takes the time in seconds.
pub(crate) fn moment_s(seconds: u64, now_ms: u64) -> String {
    moment(seconds.saturating_mul(1_000), now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_in_an_epoch_is_shown_with_its_distance() {
        let ms = epoch_time::ms_of((1_700_000_000_123 << 10) + 7);
        let time = "2023-11-14T22:13:20.123Z";
        assert_eq!(moment(ms, ms + 61_000), format!("{time} (1m 1s ago)"));
        assert_eq!(moment(ms, ms - 2_000), format!("{time} (in 2s)"));
        for beyond_9999 in [1 << 53, u64::MAX] {
            assert!(moment(beyond_9999, 0).contains("after 1970"));
        }
    }

    #[test]
    fn a_time_is_read_with_its_offset() {
        for text in [
            "2023-11-14T22:13:20.5Z",
            "2023-11-14 22:13:20.5",
            "2023-11-14T23:13:20.5+01:00",
            "2023-11-14 17:13:20.500-0500\n",
        ] {
            assert_eq!(parse_ms(text), Ok(1_700_000_000_500), "{text}");
        }
        for text in ["yesterday", "2023-11-14 03:00-03:30"] {
            assert!(parse_ms(text).unwrap_err().contains("write a time"));
        }
    }
}
