//! Names, numbers and times as the page shows them. The templates do the HTML escaping.

use epoch_proto::duration;

/// With the numbers of rows, this keeps a page under 200 KB whatever the names are.
const NAME_LETTERS_MAX: usize = 128;

/// A user's text. Characters that would reorder the text around them become escapes, and a long
/// text loses its middle.
pub(super) fn name(given: &str) -> String {
    let mut letters = Vec::new();
    for letter in given.chars() {
        match letter {
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                letters.extend(letter.escape_default());
            }
            _ => letters.push(letter),
        }
    }
    if letters.len() > NAME_LETTERS_MAX {
        let kept = NAME_LETTERS_MAX / 2;
        letters.splice(kept..=letters.len() - kept, ['…']);
    }
    letters.into_iter().collect()
}

/// How long ago `then_ms` was. The cluster's time may be ahead, which counts as now.
pub(super) fn age(then_ms: u64, now_ms: u64) -> String {
    duration::rough(now_ms.saturating_sub(then_ms) / 1_000)
}

/// With commas between the thousands.
pub(super) fn count(number: impl ToString) -> String {
    let mut text = number.to_string();
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// The parts of a text, and whether each was between backticks.
pub(super) fn with_commands(text: &str) -> impl Iterator<Item = (&str, bool)> {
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
    fn thousands_are_separated() {
        let texts = [0, 999, 1_000, 123_456, 4_000_000].map(count);
        assert_eq!(texts, ["0", "999", "1,000", "123,456", "4,000,000"]);
    }
}
