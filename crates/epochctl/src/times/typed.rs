//! Times as people type them, or paste them from a log. What a text leaves open lies in the past.

use std::ops::RangeInclusive;

use epoch_proto::duration;
use jiff::civil::{Date, Time};
use jiff::fmt::strtime::{self, BrokenDownTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ToSpan as _, ZonedDateTime};

const HELP: &str = "write a time as in 03:12, 'yesterday 3:12pm', '2026-01-31 03:12 UTC', \
                    2026-01-31T03:12:00+01:00 or '2h ago'. Give another zone than yours as an offset, \
                    or as in Europe/Berlin";
const CLOCKS: [&str; 5] = ["%T%.f", "%R", "%I:%M:%S%.f%p", "%I:%M%p", "%I%p"];
/// Not 01/02/2026, which has two readings.
const DATES: &str = "|%F|%Y/%m/%d|%b %d|%B %d|%d %b|%d %B|%b %d %Y|%B %d %Y|%d %b %Y|%d %B %Y";
/// Of nginx and HAProxy, and the basic form of ISO 8601.
const COMPACT: [&str; 2] = ["%d/%b/%Y:%T", "%Y%m%dT%H%M%S"];

/// The milliseconds since 1970 that a text covers: 03:12 is a whole minute.
/// A text without a zone is in that of `now`.
pub(super) fn parse(text: &str, now: &ZonedDateTime) -> Result<RangeInclusive<u64>, String> {
    // `moment` prints the distance in brackets.
    let text = epoch_core::trimmed(match text.split_once('(') {
        Some((time, rest)) if rest.contains("ago)") || rest.starts_with("in ") => time,
        _ => text,
    });
    let time = unix(text).or_else(|| Some((ago(text, now.timestamp())?, 1)));
    let (time, length_ms) = time.map_or_else(|| on_calendar(text, now), Ok)?;
    let ms = |later: i64| u64::try_from(time.as_millisecond() + later).unwrap_or(0);
    Ok(ms(0)..=ms(length_ms - 1))
}

/// A start, and a length in milliseconds.
type Period = (Timestamp, i64);

/// Numbers of other lengths are more likely a date, a time of day or an epoch.
fn unix(text: &str) -> Option<Period> {
    let text = text.trim_start_matches('@');
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let (number, _) = (whole.parse::<u64>().ok()?, fraction.parse::<u64>().ok()?);
    let ms = match whole.len() {
        10 => format!("{number}{fraction:0<3.3}"),
        13 | 19 => format!("{whole:.13}"),
        _ => return None,
    };
    let time = Timestamp::from_millisecond(ms.parse().ok()?).ok()?;
    Some((time, if text.len() == 10 { 1_000 } else { 1 }))
}

fn ago(text: &str, now: Timestamp) -> Option<Timestamp> {
    if text.eq_ignore_ascii_case("now") {
        return Some(now);
    }
    let text = text.trim_start_matches("now-").trim_start_matches('-');
    // A bare 0 may mean 1970, and a plus means the future.
    let text = Some(text.trim_end_matches("ago")).filter(|it| *it != "0" && !it.contains('+'))?;
    now.checked_sub(duration::parse(text).ok()?).ok()
}

fn on_calendar(text: &str, now: &ZonedDateTime) -> Result<Period, String> {
    let compact = COMPACT.iter().find_map(|format| {
        let (time, length) = BrokenDownTime::parse_prefix(format, text).ok()?;
        Some(format!(
            "{}{}",
            time.to_datetime().ok()?,
            text.get(length..)?
        ))
    });
    let mut words = words(compact.as_deref().unwrap_or(text));
    // Go prints the zone's abbreviation after its offset.
    if matches!(&words[..], [_date, _time, offset, name] if offset.starts_with(['+', '-'])
        && name.len() <= 4 && name.ends_with(['t', 'c']))
    {
        words.pop();
    }
    let zone = take(&mut words, |word| zone(word, now));
    let zone = zone.unwrap_or_else(|| now.time_zone().clone());
    let (clock, length_ms) = take(&mut words, clock).unzip();
    if clock.is_none() && words.is_empty() {
        return Err(HELP.to_owned());
    }
    let today = zone.to_datetime(now.timestamp()).date();
    let days = days(&words.join(" "), today).ok_or(HELP)?;
    let on = |day: &Date| zone.to_ambiguous_timestamp(day.to_datetime(clock.unwrap_or_default()));
    let period = |start: Timestamp| {
        // A day has 23 to 25 hours.
        let next = start.to_zoned_datetime(zone.clone()).tomorrow();
        let day_ms = next.map_or(1, |it| {
            it.timestamp().as_millisecond() - start.as_millisecond()
        });
        (start, length_ms.unwrap_or(day_ms))
    };
    if let [day] = &days[..] {
        if clock.is_some() && on(day).is_ambiguous() {
            return Err("a change of the clocks skips or repeats it: add its offset".to_owned());
        }
        // Only the last hours of the year 9999 are out of range.
        return Ok(period(on(day).compatible().unwrap_or(Timestamp::MAX)));
    }
    days.iter()
        .map(on)
        .filter(|it| !matches!(it.offset(), AmbiguousOffset::Gap { .. }))
        .flat_map(|it| [it.later(), it.earlier()])
        .flatten()
        .find(|time| *time <= now.timestamp())
        .map(period)
        .ok_or_else(|| HELP.to_owned())
}

/// In lower case. The time of day and the zone become one word each.
fn words(text: &str) -> Vec<String> {
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let letters = Vec::from_iter(format!(" {text} ").to_lowercase().chars());
    let (mut spaced, mut in_clock) = (String::new(), false);
    for &[before, letter, after] in letters.array_windows() {
        let in_number = before.is_ascii_digit() && after.is_ascii_digit();
        in_clock = letter == ':' || (in_clock && letter != ' ');
        match letter {
            't' if in_number => spaced.push(' '),
            '(' | ')' => spaced.push(' '),
            ',' => spaced.push(if in_clock && in_number { '.' } else { ' ' }),
            '+' | '-' | 'z' | 'u' if in_clock => spaced.extend([' ', letter]),
            _ => spaced.push(letter),
        }
    }
    let spaced = (spaced + " ").replace(" am ", "am ").replace(" pm ", "pm ");
    let words = spaced
        .split_whitespace()
        .filter(|word| !["at", "@"].contains(word));
    words.map(str::to_owned).collect()
}

/// Removes the first word that `read` understands.
fn take<T>(words: &mut Vec<String>, read: impl Fn(&str) -> Option<T>) -> Option<T> {
    let at = words.iter().position(|word| read(word).is_some())?;
    read(&words.remove(at))
}

/// A time of day, and its precision in milliseconds.
fn clock(word: &str) -> Option<(Time, i64)> {
    // RFC 3339 allows any number of fractional digits, and jiff reads nine.
    let word = match word.split_at_checked("00:00:00.123456789".len()) {
        Some((kept, rest)) if rest.bytes().all(|it| it.is_ascii_digit()) => kept,
        _ => word,
    };
    let time = CLOCKS.iter().find_map(|it| Time::strptime(it, word).ok())?;
    match word.matches([':', '.']).count() {
        0 | 1 => Some((time, 60_000)),
        2 => Some((time, 1_000)),
        _ => Some((time, 1)),
    }
}

fn zone(word: &str, now: &ZonedDateTime) -> Option<TimeZone> {
    let offset = word.trim_start_matches("utc").trim_start_matches("gmt");
    if matches!(offset, "" | "z") {
        return Some(TimeZone::UTC);
    }
    if word.contains('/') {
        return TimeZone::get(word).ok();
    }
    // An abbreviation such as CST names several zones, so only the local ones count.
    let seasons = now.timestamp().series((-90 * 24).hours()).take(4);
    let local = seasons
        .map(|time| now.time_zone().to_offset_info(time))
        .find(|it| it.abbreviation().eq_ignore_ascii_case(word));
    let read = |format| strtime::parse(format, offset).ok()?.offset();
    let hours = offset
        .parse()
        .ok()
        .filter(|_| offset.starts_with(['+', '-']));
    let hours = hours.and_then(|hours| Offset::from_hours(hours).ok());
    let offset = read("%z").or_else(|| read("%:::z")).or(hours);
    offset.or(local.map(|it| it.offset())).map(TimeZone::fixed)
}

/// The day that a text names, or the latest three that it fits.
fn days(text: &str, today: Date) -> Option<Vec<Date>> {
    let formats = DATES.split('|');
    let mut formats = formats.flat_map(|it| ["", "%a ", "%A "].map(|day| format!("{day}{it}")));
    let given = match text {
        "today" => BrokenDownTime::from(today),
        "yesterday" => today.yesterday().ok()?.into(),
        _ => formats.find_map(|format| strtime::parse(format.trim(), text).ok())?,
    };
    if let Some(year) = given.year() {
        return Some(vec![given.to_date().ok().filter(|_| year >= 1_000)?]);
    }
    let past = today.series((-1).days()).take_while(|it| it.year() >= 1970);
    let fitting = past.filter(|day| {
        given.month().is_none_or(|it| it == day.month())
            && given.day().is_none_or(|it| it == day.day())
            && given.weekday().is_none_or(|it| it == day.weekday())
    });
    Some(fitting.take(3).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::times::rfc3339;

    const NOW: &str = "2026-12-30T13:00:00Z";

    fn period(text: &str, now: &str) -> Result<RangeInclusive<u64>, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = now.parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        parse(text, &now)
    }

    fn in_berlin(text: &str, now: &str) -> Result<String, String> {
        period(text, now).map(|ms| rfc3339(*ms.start()))
    }

    #[test]
    fn a_time_covers_as_much_as_it_leaves_open() {
        for (forms, length_ms) in [
            ("now|2h|03:12:00.000|1798596720000", 1),
            ("03:12:00|1798596720|2026-12-30T02:12:00+00:00", 1_000),
            ("03:12|3am|07:42+05:30", 60_000),
            ("yesterday|monday", 24 * 3_600_000),
            ("2026-10-25", 25 * 3_600_000),
        ] {
            for text in forms.split('|') {
                let ms = period(text, NOW).unwrap();
                assert_eq!(ms.end() + 1 - ms.start(), length_ms, "{text}");
            }
        }
    }

    #[test]
    fn one_time_is_read_in_many_forms() {
        let whole = "03:12|3:12|3:12am|3:12 AM|\u{feff} 03:12:00\r\n|today at 03:12|02:12Z|02:12 utc|\
            2026-12-30 03:12|2026/12/30 03:12|2026-12-30T03:12|2026-12-29 21:12:00-05|07:42+05:30|\
            2026-12-30 04:12:00 +0200|Wed Dec 30 03:12:00 CET 2026|Wed Dec 30 02:12:00 AM UTC 2026|\
            Wed, 30 Dec 2026 02:12:00 GMT|Dec 30 03:12:00|December 30, 2026 3:12\u{202f}AM|\
            wednesday 03:12|04:12 CEST|04:12 (UTC+2)|9:12 pm America/New_York|10h48m|-648m|\
            now-648m|10 hours 48 minutes ago|1798596720|@1798596720|1798596720000|\
            30/Dec/2026:02:12:00 +0000|20261230T021200Z|Wed Dec 30 03:12:00 2026";
        let half = "2026-12-30T02:12:00.500Z (10h 47m ago)|2026-12-30 03:12:00.500123+01|\
            2026-12-30 03:12:00,500|1798596720.5|1798596720.500999|1798596720500000000|\
            30/Dec/2026:03:12:00.500|2026-12-30 02:12:00.5 +0000 UTC|Dec 30, 2026 @ 03:12:00.500|\
            2026-12-30T02:12:00.500123456789Z";
        for (forms, time) in [
            (whole, "12-30T02:12:00.000"),
            (half, "12-30T02:12:00.500"),
            ("3:12pm|15:12|yesterday 15:12", "12-29T14:12:00.000"),
            ("today|12am|2026-12-30", "12-29T23:00:00.000"),
            ("now|2pm", "12-30T13:00:00.000"),
            ("2026-07-01 03:12|Jul  1 03:12", "07-01T01:12:00.000"),
        ] {
            for text in forms.split('|') {
                assert_eq!(in_berlin(text, NOW), Ok(format!("2026-{time}Z")), "{text}");
            }
        }
    }

    #[test]
    fn a_time_of_day_is_the_latest_past_one_when_the_clocks_change() {
        for (now, time) in [
            ("2026-10-25T01:00Z", "2026-10-25T00:30:00.000Z"),
            ("2026-10-25T02:00Z", "2026-10-25T01:30:00.000Z"),
            ("2026-03-30T00:00Z", "2026-03-28T01:30:00.000Z"),
        ] {
            assert_eq!(in_berlin("02:30", now).unwrap(), time);
        }
    }

    #[test]
    fn an_unclear_time_is_refused() {
        let unclear = "|utc|0|0312|20261230|1841763041280001|25:00|13:00pm|03:12 04:12|03:12 CST|\
            01/02/2026|26-12-30|2026-02-30|feb 30|Dec 2026|+2h|5M|99999y|é:é|2026-10-25 02:30|\
            2026-03-29 02:30";
        for text in unclear.split('|') {
            assert_eq!(in_berlin(text, NOW).ok(), None, "{text}");
        }
    }
}
