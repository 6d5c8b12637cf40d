//! Other people's text on its way to a terminal or a shell: it stays text.

use std::fmt::Write as _;

/// Control characters drive a terminal, and the bidirectional ones reorder what it shows.
pub(crate) fn is_unsafe(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Text that stays on its line: a line break becomes `\n`, an escape `\u{1b}`.
pub(crate) fn line(text: &str) -> String {
    escaped(text, &[])
}

/// The same, with line breaks and tabs kept.
pub(crate) fn lines(text: &str) -> String {
    escaped(text, &['\n', '\t'])
}

fn escaped(text: &str, kept: &[char]) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_unsafe(letter) && !kept.contains(&letter) {
            safe.extend(letter.escape_default());
        } else {
            safe.push(letter);
        }
    }
    safe
}

/// Compact JSON with the same value. JSON itself escapes only what is below U+0020.
pub(crate) fn json(compact: &str) -> String {
    let mut safe = String::with_capacity(compact.len());
    for letter in compact.chars() {
        if is_unsafe(letter) {
            // Writing to a string does not fail.
            let _ = write!(safe, "\\u{:04x}", u32::from(letter));
        } else {
            safe.push(letter);
        }
    }
    safe
}

/// One word of a command that the user may paste into a shell.
pub(crate) fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "é\u{1b}[2J\u{9b}\u{202e}\r\n";

    #[test]
    fn what_would_drive_a_terminal_is_shown_instead() {
        assert_eq!(line(TEXT), r"é\u{1b}[2J\u{9b}\u{202e}\r\n");
        assert_eq!(lines("a\tb\r\n"), "a\tb\\r\n");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let safe = json(&serde_json::to_string(TEXT).unwrap());
        assert!(!safe.chars().any(is_unsafe), "{safe:?}");
        assert_eq!(serde_json::from_str::<String>(&safe).unwrap(), TEXT);
    }

    #[test]
    fn a_shell_reads_a_word_back_as_it_was() {
        let text = "it's $(a) `b` \"c\"";
        let script = format!("printf %s {}", shell_word(text));
        let echoed = std::process::Command::new("sh")
            .args(["-c", &script])
            .output();
        assert_eq!(echoed.unwrap().stdout, text.as_bytes());
    }
}
