//! The numbers and identifiers of the protocol, as types whose values are always valid.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::text::canonical;

/// Epochs and request ids are below 2^53, so that they are exact in JSON and Lua.
pub const EPOCH_EXCLUSIVE_MAX: u64 = 1 << 53;

/// Why an identifier was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The number is zero or not below 2^53.
    #[error("{what} is {value}; it must be from 1 to 2^53 - 1")]
    OutOfRange {
        /// Which number.
        what: &'static str,
        /// The actual value.
        value: u64,
    },
    /// The text has the wrong format.
    #[error("{what} {text:?} is not of the form {form}")]
    Malformed {
        /// Which identifier.
        what: &'static str,
        /// The input, cut to 128 characters.
        text: String,
        /// The form expected.
        form: &'static str,
    },
    /// The text has the wrong format. The error omits it, because it may be a bearer secret.
    #[error("{what} is not of the form {form}")]
    MalformedSecret {
        /// Which identifier.
        what: &'static str,
        /// The form expected.
        form: &'static str,
    },
}

impl IdError {
    pub(crate) fn malformed(what: &'static str, text: &str, form: &'static str) -> Self {
        Self::Malformed {
            what,
            text: text.chars().take(128).collect(),
            form,
        }
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "u64", into = "u64")]
        pub struct $name(NonZeroU64);

        impl $name {
            /// Checks the range.
            ///
            /// # Errors
            /// The value is zero, or not below 2^53.
            pub fn new(value: u64) -> Result<Self, IdError> {
                match NonZeroU64::new(value) {
                    Some(number) if value < EPOCH_EXCLUSIVE_MAX => Ok(Self(number)),
                    _ => Err(IdError::OutOfRange { what: $what, value }),
                }
            }

            /// The lowest valid value.
            pub const FIRST: Self = Self(NonZeroU64::MIN);

            /// The number.
            #[must_use]
            pub fn get(self) -> u64 {
                self.0.get()
            }
        }

        impl TryFrom<u64> for $name {
            type Error = IdError;
            fn try_from(value: u64) -> Result<Self, IdError> {
                Self::new(value)
            }
        }

        impl From<$name> for u64 {
            fn from(number: $name) -> u64 {
                number.get()
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                text.parse::<u64>()
                    .map_err(|_not_a_number| {
                        IdError::malformed($what, text, "a whole number from 1 to 2^53 - 1")
                    })
                    .and_then(Self::new)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// The fencing token, from 1 to 2^53 - 1. Each new grant in a scope has a strictly greater one.
    /// If the clocks were correct, it [holds the time](crate::epoch_time) of the grant.
    /// Do not infer anything else from the number.
    Epoch,
    "epoch"
);
number!(
    /// The client's id for one acquire, from 1 to 2^53 - 1 and unique in its session. Requests with
    /// the same id are the same acquire, on whichever node and however often they arrive.
    RequestId,
    "request_id"
);
number!(
    /// Which attempt of a [`Task`](crate::Task) this is, from 1 to 2^53 - 1. A retry has a higher
    /// number, but not necessarily the next one.
    AttemptNumber,
    "attempt"
);
number!(
    /// A step's position in its run, from 1 to 2^53 - 1. A later step has a higher number, but not
    /// necessarily the next one.
    StepNumber,
    "step"
);

/// The id of a voter or learner, from 1. Ids are never reused.
pub type NodeId = u64;

/// Accepts only the hyphenated form of a UUID.
pub(crate) fn hyphenated(text: &str) -> Option<Uuid> {
    Uuid::try_parse(text).ok().filter(|_| text.len() == 36)
}

/// Whether a UUID is uninitialised: all zeros, all ones, or another byte repeated. Programs that
/// forget to generate an id would all send the same such value. A UUID made from a counter is not a
/// placeholder.
#[must_use]
pub fn is_placeholder(id: &Uuid) -> bool {
    let [first, rest @ ..] = id.as_bytes();
    rest.iter().all(|byte| byte == first)
}

macro_rules! uuid {
    ($(#[$doc:meta])* $name:ident $(, $what:literal)?) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Uuid);

        $(impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                let malformed = || IdError::malformed($what, text, "a hyphenated UUID");
                hyphenated(text).map(Self).ok_or_else(malformed)
            }
        })?

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.as_hyphenated().fmt(f)
            }
        }
    };
}

uuid!(
    /// The cluster's permanent id. It is the same in every incarnation.
    ClusterId,
    "cluster_id"
);
uuid!(
    /// Identifies one continuous history of the cluster's state. A restore from backup starts a new
    /// incarnation. It is a UUIDv7, so a later one is higher. Fences compare (incarnation, epoch),
    /// in that order.
    Incarnation,
    "incarnation"
);
uuid!(
    /// The client's id for one Open call. While the session lives, a retry with the same id returns
    /// that session. Parsing refuses a [placeholder](is_placeholder), because two programs would
    /// share a session.
    OpenId
);

impl FromStr for OpenId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let refused = |form| IdError::malformed("open_id", text, form);
        match hyphenated(text) {
            Some(id) if is_placeholder(&id) => Err(refused(
                "a random UUID: this one is a placeholder, which other programs send too; make your own \
                 with uuidgen",
            )),
            Some(id) => Ok(Self(id)),
            None => Err(refused("a hyphenated UUID")),
        }
    }
}

/// A command's position in the log. Each log entry is a batch of commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The Raft group. Always 0.
    pub group: u32,
    /// The Raft term. A term can have several leaders, so it cannot serve as an epoch.
    pub term: u64,
    /// The leader that appended the entry.
    pub leader: NodeId,
    /// The log index, from 0.
    pub index: u64,
    /// The command's offset in the batch, from 0.
    pub offset: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            group,
            term,
            leader,
            index,
            offset,
        } = self;
        write!(f, "{group}/{term}.{leader}/{index}.{offset}")
    }
}

/// An event's position in the log. A watch resumes after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Cursor {
    /// The log index.
    pub index: u64,
    /// The event's number within the entry, from 1. 0 means before the first.
    pub offset: u32,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.offset)
    }
}

impl FromStr for Cursor {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let parse = || {
            let (index, offset) = text.split_once('.')?;
            let index = index.parse().ok()?;
            let offset = offset.parse().ok()?;
            canonical(Self { index, offset }, text)
        };
        parse().ok_or_else(|| IdError::malformed("cursor", text, "<index>.<offset>"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionId;

    #[test]
    fn epochs_are_from_1_to_2_pow_53_minus_1() {
        let numbers = [0, 1, EPOCH_EXCLUSIVE_MAX - 1, EPOCH_EXCLUSIVE_MAX];
        let valid = numbers.map(|number| Epoch::new(number).is_ok());
        assert_eq!(valid, [false, true, true, false]);
    }

    #[test]
    fn a_placeholder_open_id_is_refused_except_in_an_existing_session_id() {
        for digit in ["0", "1", "f"] {
            let placeholder = Uuid::nil().to_string().replace('0', digit);
            let refused = placeholder.parse::<OpenId>().unwrap_err().to_string();
            assert!(refused.contains("uuidgen"), "{refused}");
            let session: SessionId = format!("{placeholder}.17.3").parse().unwrap();
            assert_eq!(session.open_id.to_string(), placeholder);
        }
        let counted = "00000000-0000-0000-0000-000000000001";
        assert_eq!(counted.parse::<OpenId>().unwrap().to_string(), counted);
    }
}
