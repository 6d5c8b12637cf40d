//! Quoting text for the audit log.
//!
//! Audit records are part of the state's hash, so every build must write the same bytes. `{:?}`
//! would not: it follows the Unicode tables of the compiler.

mod escaped;

use std::fmt::{self, Write as _};

/// Shows a text in double quotes, with escapes for what is not visible.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

fn is_escaped(character: char) -> bool {
    escaped::BOUNDS.partition_point(|bound| *bound <= character.into()) % 2 == 1
}

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for character in self.0.chars() {
            match character {
                '\0' => f.write_str("\\0"),
                '\t' => f.write_str("\\t"),
                '\n' => f.write_str("\\n"),
                '\r' => f.write_str("\\r"),
                '"' | '\\' => write!(f, "\\{character}"),
                _ if is_escaped(character) => write!(f, "\\u{{{:x}}}", u32::from(character)),
                _ => f.write_char(character),
            }?;
        }
        f.write_char('"')
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_character_is_quoted_as_in_stored_audit_records() {
        let quoted = Quoted("é'\"\\\u{301}\u{a0}\u{ff9e}😀").to_string();
        assert_eq!(quoted, r#""é'\"\\\u{301}\u{a0}\u{ff9e}😀""#);
        // The expected value is the FNV-1a hash of what Rust 1.95 writes for `{:?}` of the same
        // texts. The releases were built with that compiler.
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for character in char::MIN..=char::MAX {
            let text = format!("{character}a{character}");
            for byte in Quoted(&text).to_string().bytes() {
                hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
            }
        }
        assert_eq!(hash, 0x09bd_3edd_4239_bc27);
    }

    /// Returns the first line of `source` whose behaviour depends on the compiler's version. Tests
    /// and error messages are ignored.
    fn compiler_dependent(source: &str) -> Option<&str> {
        const BANNED: [&str; 11] = [
            "?}",
            "escape_debug",
            "to_lowercase",
            "to_uppercase",
            "is_lowercase",
            "is_uppercase",
            "is_alphabetic",
            "is_alphanumeric",
            "is_numeric",
            "is_whitespace",
            "DefaultHasher",
        ];
        let is_error = |line: &str| line.contains("#[error(") || line.contains("Inconsistent(");
        let lines = source.lines().take_while(|line| *line != "#[cfg(test)]");
        let mut lines = lines.filter(|line| !line.trim_start().starts_with("//"));
        lines.find(|line| !is_error(line) && BANNED.iter().any(|word| line.contains(word)))
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it reads the sources")]
    fn no_command_or_row_uses_debug_output_or_the_compilers_unicode_tables() {
        assert!(compiler_dependent(r#"let target = format!("on {prefix:?}");"#).is_some());
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for folder in ["", "apply", "commands", "rows"] {
            for file in fs::read_dir(source.join(folder)).unwrap() {
                let path = file.unwrap().path();
                if path.is_file() && !path.ends_with("tests.rs") {
                    let text = fs::read_to_string(&path).unwrap();
                    assert_eq!(compiler_dependent(&text), None, "{path:?}");
                }
            }
        }
    }
}
