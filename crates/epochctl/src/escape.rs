//! Escapes untrusted text, so that a terminal or a shell cannot interpret it.

/// Whether a character must be escaped. Control characters can command a terminal, and bidirectional
/// marks reorder the text that it shows.
pub(crate) fn is_unsafe(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes for one line: a line break becomes `\n`, and ESC becomes `\u{1b}`.
pub(crate) fn line(text: &str) -> String {
    escaped(text, &[], |letter| letter.escape_default().collect())
}

/// Escapes like [`line`], but keeps line breaks and tabs.
pub(crate) fn lines(text: &str) -> String {
    escaped(text, &['\n', '\t'], |letter| {
        letter.escape_default().collect()
    })
}

fn escaped(text: &str, kept: &[char], escape: fn(char) -> String) -> String {
    let mut safe = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_unsafe(letter) && !kept.contains(&letter) {
            safe += &escape(letter);
        } else {
            safe.push(letter);
        }
    }
    safe
}

/// Escapes compact JSON without changing its value. JSON itself escapes only up to U+001F.
pub(crate) fn json(compact: &str) -> String {
    escaped(compact, &[], |letter| {
        format!("\\u{:04x}", u32::from(letter))
    })
}

/// Quotes one word of a command that the user may paste into a shell.
pub(crate) fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "é\u{1b}[2J\u{9b}\u{202e}\r\n";

    #[test]
    fn control_characters_are_shown_as_escapes() {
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
