//! The bounded values that an open or an acquire asks for.

use std::fmt;
use std::sync::Arc;

use crate::{DecodeError, RowHasher, Stored, field, invalid, proto, stored_value};

/// Longest metadata, in bytes of UTF-8.
pub const METADATA_BYTES_MAX: usize = 1_024;
/// Longest wait and longest lock delay, in milliseconds: a day.
pub const WAIT_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// Shortest session TTL, in milliseconds.
pub const TTL_MS_MIN: u64 = 1_000;
/// Longest session TTL, in milliseconds: a day.
pub const TTL_MS_MAX: u64 = 24 * 3_600 * 1_000;

/// What an acquire asks for beside the scope. A retry must ask for the same.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GrantTerms {
    /// How long nobody can acquire the scope after this grant has expired.
    pub lock_delay: LockDelay,
    /// Text that is shown with the grant.
    pub metadata: Metadata,
}

impl GrantTerms {
    pub(crate) fn hash(&self, hasher: &mut RowHasher) {
        hasher
            .u64(self.lock_delay.ms())
            .text(self.metadata.as_str());
    }
}

/// Default terms are always stored as an absent message, never as an empty one.
impl Stored<Option<proto::Terms>> for GrantTerms {
    fn store(&self) -> Option<proto::Terms> {
        (*self != Self::default()).then(|| proto::Terms {
            lock_delay_ms: self.lock_delay.ms(),
            metadata: self.metadata.store(),
        })
    }

    fn parse_stored(stored: Option<proto::Terms>) -> Result<Self, DecodeError> {
        match stored {
            None => Ok(Self::default()),
            Some(terms) if terms == proto::Terms::default() => Err(invalid("explicit defaults")),
            Some(terms) => Ok(Self {
                lock_delay: field!(terms.lock_delay_ms),
                metadata: field!(terms.metadata),
            }),
        }
    }
}

/// A TTL out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ttl is {0} ms; it must be from 1 s to 24 h")]
pub struct TtlError(pub u64);

/// A wait or lock delay out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is {0} ms; it must be at most 24 h")]
pub struct WaitError(pub u64);

/// A duration in whole milliseconds within a range. It takes 32 bits, to keep rows small.
macro_rules! milliseconds {
    ($(#[$attribute:meta])* $name:ident, $range:expr, $error:ident) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub struct $name(u32);

        impl $name {
            /// Checks the range.
            ///
            /// # Errors
            /// Fails if the value is out of range.
            pub fn from_ms(ms: u64) -> Result<Self, $error> {
                let short = u32::try_from(ms).ok().filter(|_| $range.contains(&ms));
                short.map(Self).ok_or($error(ms))
            }

            /// The duration in milliseconds.
            #[must_use]
            pub fn ms(self) -> u64 {
                self.0.into()
            }

            /// Whether the duration is 0.
            #[must_use]
            pub fn is_zero(self) -> bool {
                self.0 == 0
            }
        }

        stored_value!($name as u64, |time| time.ms(), |ms| Self::from_ms(ms));
    };
}

milliseconds! {
    /// A session's time to live, or its stall limit: from 1 s to 24 h.
    Ttl, TTL_MS_MIN..=TTL_MS_MAX, TtlError
}
milliseconds! {
    /// How long nobody can acquire a scope after its grant has expired: up to 24 h.
    #[derive(Default)]
    LockDelay, 0..=WAIT_MS_MAX, WaitError
}
milliseconds! {
    /// How long an acquire may wait in the queue: up to 24 h. With 0, the acquire does not queue.
    #[derive(Default)]
    Wait, 0..=WAIT_MS_MAX, WaitError
}

impl LockDelay {
    /// While no epoch can be issued, a lock delay of this length reserves a free scope for its
    /// waiters. The delay is repeated until a grant is possible.
    pub(crate) const FOR_WAITERS: Self = Self(1_000);
}

/// Text that is shown with a grant: UTF-8, at most 1 KiB, any characters.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Metadata(
    /// `None` if the text is empty, as it usually is, so that it needs no allocation and no
    /// reference count.
    Option<Arc<str>>,
);

/// Metadata out of bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it has {0} bytes; at most {METADATA_BYTES_MAX}")]
pub struct MetadataError(pub usize);

impl Metadata {
    /// Checks the length.
    ///
    /// # Errors
    /// Fails if the text is longer than 1 KiB.
    pub fn new(text: &str) -> Result<Self, MetadataError> {
        if text.len() > METADATA_BYTES_MAX {
            return Err(MetadataError(text.len()));
        }
        Ok(Self((!text.is_empty()).then(|| text.into())))
    }

    /// The text as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

stored_value!(Metadata as String, |text| text.as_str().into(), |text| {
    Self::new(&text)
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::assert_invalid;

    #[test]
    fn stored_values_out_of_bounds_are_refused() {
        assert_invalid::<Ttl, _>([0, TTL_MS_MIN - 1, TTL_MS_MAX + 1]);
        assert_invalid::<Wait, _>([WAIT_MS_MAX + 1, (1 << 32) + 1, u64::MAX]);
        let terms = |lock_delay_ms, bytes| {
            let metadata = "m".repeat(bytes);
            Some(proto::Terms {
                lock_delay_ms,
                metadata,
            })
        };
        let too_long = terms(0, METADATA_BYTES_MAX + 1);
        assert_invalid::<GrantTerms, _>([terms(0, 0), terms(WAIT_MS_MAX + 1, 0), too_long]);
    }
}
