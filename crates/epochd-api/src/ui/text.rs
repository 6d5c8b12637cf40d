//! Names, numbers and times as the page shows them. The templates do the HTML escaping.

use std::time::{Duration, UNIX_EPOCH};

use epoch_proto::{duration, v1};
use epochd_machine::Ttl;

/// The most characters shown of a name. Together with the limits on rows, this keeps a page under
/// 200 KB whatever the names are.
const NAME_LETTERS_MAX: usize = 128;

/// A user's text in full, for display. Control characters, and those that would reorder the text
/// around them, become escapes.
pub(crate) fn whole(given: &str) -> String {
    let mut text = String::new();
    for letter in given.chars() {
        let reorders = matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match reorders || letter.is_control() {
            true => text.extend(letter.escape_default()),
            false => text.push(letter),
        }
    }
    text
}

/// Like [`whole`], but the middle of a long text is left out.
pub(crate) fn name(given: &str) -> String {
    let mut letters: Vec<_> = whole(given).chars().collect();
    if letters.len() > NAME_LETTERS_MAX {
        let kept = NAME_LETTERS_MAX / 2;
        letters.splice(kept..=letters.len() - kept, ['…']);
    }
    letters.into_iter().collect()
}

/// How long ago `then_ms` was. The cluster's time may be ahead of this node's, so a time in the
/// future counts as now.
pub(crate) fn age(then_ms: u64, now_ms: u64) -> String {
    duration::rough(now_ms.saturating_sub(then_ms) / 1_000)
}

/// Formats a time like `2026-12-30 03:12:45`, in UTC.
pub(crate) fn time(ms: u64) -> String {
    // Cap the time, because the formatter fails after the year 9999.
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(253_402_300_799_000));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    text.trim_end_matches('Z').replace('T', " ")
}

/// When a grant was held. The end is shown with a date only if that differs from the start's date.
pub(crate) fn period(grant: &v1::HistoryGrant) -> String {
    let start = time(grant.start_ms);
    let Some(end) = grant.end_ms.map(time) else {
        return format!("since {start} UTC");
    };
    match end.split_once(' ') {
        Some((date, end)) if start.starts_with(date) => format!("{start} to {end} UTC"),
        _ => format!("{start} to {end} UTC"),
    }
}

/// How long a grant was held, or has been.
pub(crate) fn lasted(grant: &v1::HistoryGrant, now_ms: u64) -> String {
    match grant
        .end_ms
        .unwrap_or(now_ms)
        .saturating_sub(grant.start_ms)
    {
        ms @ ..1_000 => format!("{ms}ms"),
        ms => age(0, ms),
    }
}

/// Formats a TTL or stall limit without rounding.
pub(crate) fn term(ttl: Ttl) -> String {
    duration::exact(Duration::from_millis(ttl.ms()))
}

/// Returns a label for the cause of a grant's end, and an explanation if the label is not clear by
/// itself.
pub(crate) fn cause(cause: &str) -> (&str, &'static str) {
    match cause {
        "released" => (cause, "by its holder"),
        "closed" => ("session closed", "by its holder"),
        "ttl" => ("TTL ran out", "because no keepalive arrived in time"),
        "stall_limit" => ("stalled", "with no progress within its stall limit"),
        "transferred" => (cause, "by its holder to another session"),
        "restore" => (
            "ended",
            "by a restore at the latest; who held it since the backup is unknown",
        ),
        "reissued" => (cause, "to the same session, under a new epoch"),
        "unclaimed" => (cause, "because the waiting caller did not come back"),
        _ => (cause, ""),
    }
}

/// Formats a size, rounded up to a whole unit.
pub(crate) fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", count(bytes.div_ceil(1 << 10))),
        _ => format!("{} MiB", count(bytes.div_ceil(1 << 20))),
    }
}

/// Formats a number with commas between the thousands.
pub(crate) fn count(number: impl ToString) -> String {
    let mut text = number.to_string();
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Splits a text at its backticks. Returns each part, and whether that part was between backticks.
pub(crate) fn with_commands(text: &str) -> impl Iterator<Item = (&str, bool)> {
    text.split('`').zip([false, true].into_iter().cycle())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_reorder_or_flood_the_page() {
        assert_eq!(name("a é\u{202e}b"), r"a é\u{202e}b");
        assert_eq!(name(&"é".repeat(128)), "é".repeat(128));
        let long = name(&format!("a{}z", "\u{202e}".repeat(170)));
        assert_eq!(long.chars().count(), NAME_LETTERS_MAX);
        assert!(long.starts_with('a') && long.contains('…') && long.ends_with('z'));
    }

    #[test]
    fn a_period_repeats_the_date_only_after_midnight() {
        let until = |end_ms| {
            period(&v1::HistoryGrant {
                end_ms,
                ..v1::HistoryGrant::default()
            })
        };
        assert_eq!(until(None), "since 1970-01-01 00:00:00 UTC");
        assert_eq!(
            until(Some(86_399_999)),
            "1970-01-01 00:00:00 to 23:59:59 UTC"
        );
        assert!(until(Some(86_400_000)).ends_with("to 1970-01-02 00:00:00 UTC"));
        assert_eq!(time(u64::MAX), "9999-12-31 23:59:59");
    }

    #[test]
    fn thousands_are_separated() {
        let texts = [0, 999, 1_000, 123_456, 4_000_000].map(count);
        assert_eq!(texts, ["0", "999", "1,000", "123,456", "4,000,000"]);
    }
}
