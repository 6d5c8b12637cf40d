//! Parses times as people type them or paste them from a log. If a text omits the day or the year, the
//! latest matching time in the past is meant.
//!
//! jiff reads each part: the date, the time of day and the zone. This file splits the text into those
//! parts, and refuses a text that has two readings, where a general parser of dates would pick one.

use std::ops::RangeInclusive;

use epoch_proto::duration;
use jiff::civil::{Date, Time};
use jiff::fmt::strtime::{self, BrokenDownTime};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ToSpan as _, ZonedDateTime};

const HELP: &str = "write a time as in 03:12, 'yesterday 3:12pm', '2026-01-31 03:12 UTC', \
                    2026-01-31T03:12:00+01:00 or '2h ago'. Give another zone than yours as an offset, \
                    or as in Europe/Berlin. For a period, give --since and --until";
const RANGE_OR_OFFSET: &str = "it could be a period, or a time with an offset from UTC. For a period, \
                               give --since and --until. Write an offset as in '03:12 UTC-05:00'";
const CLOCKS_CHANGE: &str =
    "a change of the clocks skips or repeats it: add its offset, as in UTC+2";
/// How far back to search for a date without a year. February 29 occurs within this many days.
const UNDATED_DAYS_MAX: usize = 8 * 366;
const CLOCKS: [&str; 5] = ["%T%.f", "%R", "%I:%M:%S%.f%p", "%I:%M%p", "%I%p"];
/// The accepted date formats. 01/02/2026 is not among them, because it has two readings.
const DATES: &str = "|%F|%Y/%m/%d|%b %d|%B %d|%d %b|%d %B|%b %d %Y|%B %d %Y|%d %b %Y|%d %B %Y";
/// The log format of nginx and HAProxy.
const ACCESS_LOG: &str = "%d/%b/%Y:%T";

/// Returns the range of milliseconds since 1970 that a text covers. For example, 03:12 covers a whole
/// minute. A text without a zone is read in the zone of `now`.
pub(super) fn parse(text: &str, now: &ZonedDateTime) -> Result<RangeInclusive<u64>, String> {
    // Drop the distance in brackets that `moment` prints, so that its output can be pasted.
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

/// Parses Unix time in seconds, milliseconds or nanoseconds: 10, 13 or 19 digits. A number of another
/// length is more likely a date, a time of day or an epoch.
fn unix(text: &str) -> Option<Period> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let number = whole.parse::<u64>().ok()?;
    fraction.parse::<u64>().ok()?;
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
    let text = text.trim_start_matches('-').trim_end_matches("ago");
    // Refuse a bare 0, because it may mean 1970. Also refuse a plus sign, because it means a time in
    // the future.
    if text.trim() == "0" || text.contains('+') {
        return None;
    }
    now.checked_sub(duration::parse(text).ok()?).ok()
}

/// Rewrites a time from a web server's log, so that its date and time are in ISO 8601.
fn from_access_log(text: &str) -> Option<String> {
    let (time, length) = BrokenDownTime::parse_prefix(ACCESS_LOG, text).ok()?;
    let rest = text.get(length..)?;
    Some(format!("{}{rest}", time.to_datetime().ok()?))
}

fn on_calendar(text: &str, now: &ZonedDateTime) -> Result<Period, String> {
    let rewritten = from_access_log(text);
    let text = rewritten.as_deref().unwrap_or(text);
    let mut words = words(text);
    // Go prints the zone's abbreviation after its offset.
    if matches!(&words[..], [_date, _time, offset, name] if offset.starts_with(['+', '-'])
        && name.len() <= 4 && name.ends_with(['t', 'c']))
    {
        words.pop();
    }
    let (zone, zone_word) =
        take(&mut words, |word| Some((zone(word, now)?, word.to_owned()))).unzip();
    let zone_word = zone_word.unwrap_or_default();
    let zone = zone.unwrap_or_else(|| now.time_zone().clone());
    let (clock, length_ms) = take(&mut words, clock).unzip();
    if clock.is_none() && words.is_empty() {
        return Err(HELP.to_owned());
    }
    let today = zone.to_datetime(now.timestamp()).date();
    let days = days(&words.join(" "), today).ok_or(HELP)?;
    if !is_clearly_zone(&zone_word, text, length_ms) {
        return Err(RANGE_OR_OFFSET.to_owned());
    }
    let start = latest_past(&days, clock, &zone, now.timestamp())?;
    // People write EST in July too, and mean the local time. So refuse an abbreviation that was not in
    // effect at that time.
    let local = now.time_zone().to_offset_info(start);
    if is_abbreviation(&zone_word) && local.offset() != zone.to_offset(start) {
        return Err(format!(
            "the local zone was {} then: leave the zone out, or give an offset, as in UTC+2",
            local.abbreviation()
        ));
    }
    // A day has 23 to 25 hours.
    let next = start.to_zoned_datetime(zone).tomorrow();
    let day_ms = next.map_or(1, |next| {
        next.timestamp().as_millisecond() - start.as_millisecond()
    });
    Ok((start, length_ms.unwrap_or(day_ms)))
}

/// Finds the first of `days` on which the time of day `clock` has already passed, and returns that
/// moment. If there is no such day, the last of `days` is used.
fn latest_past(
    days: &[Date],
    clock: Option<Time>,
    zone: &TimeZone,
    now: Timestamp,
) -> Result<Timestamp, &'static str> {
    let on = |day: &Date| zone.to_ambiguous_timestamp(day.to_datetime(clock.unwrap_or_default()));
    let has_passed = |day: &&Date| on(day).compatible().is_ok_and(|time| time <= now);
    let time = on(days.iter().find(has_passed).or(days.last()).ok_or(HELP)?);
    if clock.is_some() && time.is_ambiguous() {
        return Err(CLOCKS_CHANGE);
    }
    // Only the last hours of the year 9999 are out of range.
    Ok(time.compatible().unwrap_or(Timestamp::MAX))
}

/// Whether `word` is certainly a zone. A signed number may be something else, as in `03:00-03:30`,
/// `3pm -4` or `today -1`. A minus begins an offset only in the forms that programs print. `clock_ms`
/// is the precision of the time of day, if `text` has one.
fn is_clearly_zone(word: &str, text: &str, clock_ms: Option<i64>) -> bool {
    let Some(digits) = word.strip_prefix(['+', '-']) else {
        return true;
    };
    let has_minutes = digits.len() > 2;
    if word.starts_with('+') {
        // No zone is 15 hours ahead, so `03:00+15` means minutes.
        let is_hours = digits.parse::<u8>().is_ok_and(|hours| hours < 15);
        return has_minutes || (is_hours && clock_ms.is_some());
    }
    let mut numbers = text.split(|letter: char| !letter.is_ascii_digit());
    let has_year = numbers.any(|number| number.len() == 4 && number >= "1970" && number != digits);
    let has_seconds = clock_ms.is_some_and(|ms| ms <= 1_000);
    let is_iso = ["%FT", "%Ft"]
        .iter()
        .any(|start| BrokenDownTime::parse_prefix(start, text).is_ok());
    let stands_alone = text.split_whitespace().any(|typed| typed == word);
    match digits.matches(':').count() {
        // No zone has had seconds in its offset since 1972.
        2.. => false,
        // A separate offset such as -0500 is the form of mail headers and of web servers' logs.
        0 if stands_alone && has_minutes => true,
        _ if stands_alone => has_year && (has_seconds || has_minutes),
        _ => has_year && (has_seconds || is_iso) && text.ends_with(word),
    }
}

/// Whether a word that [`zone`] has understood is an abbreviation of the local zone.
fn is_abbreviation(word: &str) -> bool {
    word.chars().all(char::is_alphabetic) && !matches!(word, "" | "z" | "utc" | "gmt")
}

/// Splits the text into lower-case words. The time of day and the zone become one word each.
fn words(text: &str) -> Vec<String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let letters: Vec<_> = format!(" {text} ").to_lowercase().chars().collect();
    let mut spaced = String::new();
    let mut in_clock = false;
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
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Removes the first word that `read` understands.
fn take<T>(words: &mut Vec<String>, read: impl Fn(&str) -> Option<T>) -> Option<T> {
    let at = words.iter().position(|word| read(word).is_some())?;
    read(&words.remove(at))
}

/// Parses a time of day. Also returns its precision in milliseconds.
fn clock(word: &str) -> Option<(Time, i64)> {
    // RFC 3339 allows any number of fractional digits, and jiff reads nine.
    let word = match word.split_at_checked("00:00:00.123456789".len()) {
        Some((kept, rest)) if rest.bytes().all(|byte| byte.is_ascii_digit()) => kept,
        _ => word,
    };
    let time = CLOCKS
        .iter()
        .find_map(|format| Time::strptime(format, word).ok())?;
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
    // An abbreviation such as CST names several zones, so only the local zone's abbreviations are
    // accepted.
    let seasons = now.timestamp().series((-90 * 24).hours()).take(4);
    let local = seasons
        .map(|time| now.time_zone().to_offset_info(time))
        .find(|info| info.abbreviation().eq_ignore_ascii_case(word));
    let read = |format| strtime::parse(format, offset).ok()?.offset();
    let hours = offset
        .parse()
        .ok()
        .filter(|_| offset.starts_with(['+', '-']));
    let hours = hours.and_then(|hours| Offset::from_hours(hours).ok());
    let offset = read("%z").or_else(|| read("%:::z")).or(hours);
    offset
        .or(local.map(|info| info.offset()))
        .map(TimeZone::fixed)
}

/// Returns the day that a text names. If the text is ambiguous, such as a date without a year, returns
/// the latest two days that match.
fn days(text: &str, today: Date) -> Option<Vec<Date>> {
    let formats = DATES.split('|');
    let mut formats =
        formats.flat_map(|format| ["", "%a ", "%A "].map(|day| format!("{day}{format}")));
    let given = match text {
        "today" => BrokenDownTime::from(today),
        "yesterday" => today.yesterday().ok()?.into(),
        _ => formats.find_map(|format| strtime::parse(format.trim(), text).ok())?,
    };
    if let Some(year) = given.year() {
        return Some(vec![given.to_date().ok().filter(|_| year >= 1_000)?]);
    }
    let has_weekday = |day: &Date| {
        given
            .weekday()
            .is_none_or(|weekday| weekday == day.weekday())
    };
    let past = today.series((-1).days()).take(UNDATED_DAYS_MAX);
    let Some(date) = given.month().zip(given.day()) else {
        return Some(past.filter(has_weekday).take(2).collect());
    };
    let dated = past.filter(|day| (day.month(), day.day()) == date);
    // A weekday that does not fit the date is a mistake, so do not search earlier years for a match.
    Some(dated.take(2).take_while(has_weekday).collect())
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
        let whole = "03:12|3:12|3:12am|3:12 AM|\u{feff} 03:12:00\r\n|today 03:12|02:12Z|02:12 utc|\
            2026-12-30 03:12|2026/12/30 03:12|2026-12-30T03:12|2026-12-29 21:12:00-05|07:42+05:30|\
            2026-12-30 04:12:00 +0200|Wed Dec 30 03:12:00 CET 2026|Wed Dec 30 02:12:00 AM UTC 2026|\
            Wed, 30 Dec 2026 02:12:00 GMT|Dec 30 03:12:00|December 30, 2026 3:12\u{202f}AM|\
            wednesday 03:12|03:12 CET|04:12 (UTC+2)|9:12 pm America/New_York|10h48m|-648m|\
            10 hours 48 minutes ago|1798596720|1798596720000|\
            30/Dec/2026:02:12:00 +0000|Wed Dec 30 03:12:00 2026|\
            21:12 UTC-05:00|21:12 -0500|2026-12-29T21:12-05:00|2026-12-29 21:12 -05:00|\
            2026-12-29 22:42:00-03:30|2026-12-29 21:12:00 -0500 EST|29/Dec/2026:21:12:00 -0500|\
            Tue Dec 29 23:12:00 -03 2026|Wed Dec 30 03:12";
        let half = "2026-12-30T02:12:00.500Z (10h 47m ago)|2026-12-30 03:12:00.500123+01|\
            2026-12-30 03:12:00,500|1798596720.5|1798596720.500999|1798596720500000000|\
            30/Dec/2026:03:12:00.500|2026-12-30 02:12:00.5 +0000 UTC|\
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
    fn a_time_that_a_change_of_the_clocks_skips_or_repeats_needs_its_offset() {
        for (text, now) in [
            ("02:30", "2026-10-25T02:00Z"),
            ("02:30", "2026-03-30T00:00Z"),
            ("sunday 02:30", "2026-03-31T00:00Z"),
            ("Oct 25 02:30", NOW),
            ("Mar 29 02:30", NOW),
        ] {
            assert_eq!(in_berlin(text, now).unwrap_err(), CLOCKS_CHANGE, "{text}");
        }
        for (zone, hour) in [("CEST", 0), ("UTC+2", 0), ("CET", 1)] {
            let time = in_berlin(&format!("Oct 25 02:30 {zone}"), NOW);
            assert_eq!(time, Ok(format!("2026-10-25T0{hour}:30:00.000Z")));
        }
    }

    #[test]
    fn a_period_is_never_read_as_a_time_with_an_offset() {
        let periods = "03:00-03:30|3:00-3:30|03:00 -03:30|03:00 - 03:30|03:00–03:30|03:00-04|3:00-4|\
            03:00-15|03:00-0330|19:00-2000|23:00-01:00|3pm -4|3:00pm-4|3-4pm|03:00:00-03:30|\
            03:00:00-03:30:00|03:00-03:30 UTC|03:00..03:30|03:00 to 03:30";
        for day in ["", "yesterday ", "Dec 29 "] {
            for text in periods.split('|').map(|times| format!("{day}{times}")) {
                assert!(period(&text, NOW).expect_err(&text).contains("--since"));
            }
        }
        let dated = "2026-12-29 03:00-03:30|2026-12-29 03:00:00-03:30:00|2026-12-29T03:00-03:30 UTC|\
            2026-12-29 -03|Dec 20 -22|today -1|monday +2|03:00+15|2h-1h";
        for text in dated.split('|') {
            assert!(period(text, NOW).expect_err(text).contains("--since"));
        }
    }

    #[test]
    fn an_unclear_time_is_refused() {
        let unclear = "|utc|0|0312|20261230|1841763041280001|25:00|13:00pm|03:12 04:12|03:12 CST|\
            01/02/2026|26-12-30|2026-02-30|feb 30|Dec 2026|+2h|5M|99999y|é:é|2026-10-25 02:30|\
            2026-03-29 02:30|1 30m|Jul 1 03:12 CET|04:12 CEST|Mon Dec 29 03:12|\
            20261230T021200Z|now-2h|@1798596720";
        for text in unclear.split('|') {
            assert_eq!(in_berlin(text, NOW).ok(), None, "{text}");
        }
    }
}
