//! The pin: a resource's trust anchor.

use std::fmt;
use std::str::FromStr;

use crate::id::ClusterId;
use crate::json;
use crate::keys::VerifyingKey;
use crate::text::{canonical, trimmed};

const PREFIX: &str = "epochd-root:";

/// The cluster that a resource trusts, and that cluster's root key. The text form is
/// `epochd-root:<cluster id>:<root key as base64url>`. It is not secret, but it must come from the
/// operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    /// The cluster.
    pub cluster: ClusterId,
    /// The key whose signature begins a chain of bundles.
    pub root: VerifyingKey,
}

/// Text that is not a pin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not of the form epochd-root:<cluster id>:<root key as base64url>; \
     ask the cluster's operator for it"
)]
pub struct PinError {
    /// The input, cut to 64 characters.
    pub text: String,
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}:{}", self.cluster, self.root.to_base64url())
    }
}

impl FromStr for Pin {
    type Err = PinError;
    fn from_str(text: &str) -> Result<Self, PinError> {
        let text = trimmed(text);
        let parse = || {
            let (cluster, root) = text.strip_prefix(PREFIX)?.split_once(':')?;
            let cluster = cluster.parse().ok()?;
            let root = root.parse().ok()?;
            canonical(Self { cluster, root }, text)
        };
        parse().ok_or_else(|| PinError {
            text: json::excerpt(text),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_pin_has_one_spelling() {
        let pin = testing::pin();
        let text = pin.to_string();
        assert!(text.starts_with("epochd-root:018f4d1c-0000-7000-8000-00000000000a:"));
        for read in ["T", "T\n", "\u{feff}T\r\n"] {
            assert_eq!(read.replace('T', &text).parse(), Ok(pin.clone()));
        }
        for bad in [
            String::new(),
            text.to_uppercase(),
            text.replace("018f", "018F"),
            format!("{text}="),
            text.replace("epochd-root", "epochd"),
            text.replace(":018f", ":"),
            text.get(..text.len() - 1).unwrap().to_owned(),
        ] {
            assert!(bad.parse::<Pin>().is_err(), "{bad}");
        }
    }
}
