//! Names that users choose: scope, holder, principal, intent id and task.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Longest scope, in bytes of UTF-8.
pub const SCOPE_BYTES_MAX: usize = 512;
/// Longest holder, in bytes of UTF-8. With the longest scope, a certificate stays under 2 KiB.
pub const HOLDER_BYTES_MAX: usize = 256;
/// Longest principal, in bytes of UTF-8.
const PRINCIPAL_BYTES_MAX: usize = 256;
/// Longest intent id, in bytes of UTF-8.
const INTENT_ID_BYTES_MAX: usize = 256;
/// Longest task, in bytes of UTF-8.
const TASK_BYTES_MAX: usize = 1_024;

/// Why a name was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name has no bytes.
    #[error("{what} is empty; give it 1 to {max} bytes")]
    Empty {
        /// Which name.
        what: &'static str,
        /// The limit, in bytes.
        max: usize,
    },
    /// The name exceeds the limit.
    #[error("{what} has {len} bytes; at most {max} are allowed")]
    TooLong {
        /// Which name.
        what: &'static str,
        /// The actual length, in bytes.
        len: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The name has a control character, which would be unreadable in logs and headers.
    #[error("{what} has the control character {character:?} at byte {at}; remove it")]
    ControlCharacter {
        /// Which name.
        what: &'static str,
        /// The character found.
        character: char,
        /// The character's offset, in bytes.
        at: usize,
    },
}

fn checked(what: &'static str, max: usize, text: &str) -> Result<Arc<str>, NameError> {
    if text.is_empty() {
        return Err(NameError::Empty { what, max });
    }
    if text.len() > max {
        return Err(NameError::TooLong {
            what,
            len: text.len(),
            max,
        });
    }
    // This loop has no early exit, so that the compiler vectorises it.
    let is_printable_ascii = |all, byte| all & matches!(byte, b' '..=b'~');
    if text.bytes().fold(true, is_printable_ascii) {
        return Ok(Arc::from(text));
    }
    match text.char_indices().find(|(_, c)| c.is_control()) {
        Some((at, character)) => Err(NameError::ControlCharacter {
            what,
            character,
            at,
        }),
        None => Ok(Arc::from(text)),
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $max:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Parses and checks `text`.
            ///
            /// # Errors
            /// The text is empty or too long, or has a control character.
            pub fn parse(text: &str) -> Result<Self, NameError> {
                checked($what, $max, text).map(Self)
            }

            /// The name as it was given, byte by byte.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The text, shared without a copy.
            #[must_use]
            pub fn shared(&self) -> Arc<str> {
                Arc::clone(&self.0)
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(text: String) -> Result<Self, NameError> {
                Self::parse(&text)
            }
        }

        impl std::str::FromStr for $name {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::parse(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.as_ref().to_owned()
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

name!(
    /// The name of a protected resource: UTF-8, 1 to 512 bytes, no control characters, and by
    /// convention separated by `/`. Scopes are compared byte by byte: case and Unicode
    /// normalization matter, and `a/` does not cover `a/b`.
    Scope,
    "scope",
    SCOPE_BYTES_MAX
);
name!(
    /// The identity a session acts for: UTF-8, 1 to 256 bytes, no control characters.
    Holder,
    "holder",
    HOLDER_BYTES_MAX
);
name!(
    /// An identity that has permissions: UTF-8, 1 to 256 bytes, no control characters.
    Principal,
    "principal",
    PRINCIPAL_BYTES_MAX
);
name!(
    /// The caller's name for one business action: UTF-8, 1 to 256 bytes, no control characters. A
    /// retry of the action carries the same id.
    IntentId,
    "intent id",
    INTENT_ID_BYTES_MAX
);
name!(
    /// The name that all attempts of one job share: UTF-8, 1 to 1,024 bytes, no control characters.
    /// Each principal has its own tasks.
    Task,
    "task",
    TASK_BYTES_MAX
);

impl Principal {
    /// Whether the holder's name equals the principal's name, or begins with that name followed by
    /// `/`.
    #[must_use]
    pub fn owns(&self, holder: &Holder) -> bool {
        let rest = holder.as_str().strip_prefix(self.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_err;

    #[test]
    fn a_scope_has_1_to_512_bytes_and_no_control_character() {
        let of_len = |len| Scope::parse(&"a".repeat(len));
        assert!(of_len(512).is_ok());
        let what = "scope";
        let len = 513;
        let max = 512;
        assert_eq!(of_len(len), Err(NameError::TooLong { what, len, max }));
        assert_eq!(of_len(0), Err(NameError::Empty { what, max }));
        for bad in ["a\0", "a\nb", "\u{7f}", "\u{85}"] {
            assert_err!(Scope::parse(bad), NameError::ControlCharacter { .. });
        }
    }

    #[test]
    fn a_principal_owns_the_holders_that_are_named_after_it() {
        let principal = Principal::parse("team/a").unwrap();
        let owns = |holder| principal.owns(&Holder::parse(holder).unwrap());
        for holder in ["team/a", "team/a/", "team/a/worker-7"] {
            assert!(owns(holder), "{holder}");
        }
        for holder in ["team/ab", "team/a-7", "team", "TEAM/a", "x/team/a"] {
            assert!(!owns(holder), "{holder}");
        }
    }

    #[test]
    fn case_and_unicode_form_make_different_scopes() {
        let parse = |text| Scope::parse(text).unwrap();
        assert_ne!(parse("a"), parse("A"));
        assert_ne!(parse("\u{e9}"), parse("e\u{301}"));
    }
}
