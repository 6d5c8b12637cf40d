//! A format is a version of all replicated and stored data.
//!
//! A cluster is at one format at a time, which is part of its state. Commands, their effects, the state
//! hash and stored files follow that format, so nodes of different versions stay equal until it
//! is raised. `rules.rs` lists what each format has added.
//!
//! A format only adds to the previous one: fields or kinds of rows and commands, audit actions,
//! reasons, or higher bounds. So raising the format changes no existing byte or hash. An addition
//! is proposed only once the state's format includes it. The `format` method of its row or command
//! makes the decoder refuse the addition in data of a lower format. [`Format::DRILL`] is the
//! worked example.

use std::error::Error;
use std::fmt;

/// A version of all replicated and stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Format(pub u8);

impl Format {
    /// The format of a state before its first command.
    pub const FIRST: Self = Self(1);
    /// Format 2.
    pub const SECOND: Self = Self(2);
    /// Format 3.
    pub const THIRD: Self = Self(3);
    /// Format 4.
    pub const FOURTH: Self = Self(4);
    /// Format 5, which version 0.2.0 stores.
    pub const FIFTH: Self = Self(5);
    /// Format 6, which version 0.3.0 stores.
    pub const SIXTH: Self = Self(6);
    /// The lowest format at which this version serves. A leader first raises a lower format to this
    /// one, and a node accepts only peers that can read it.
    pub const LOWEST_SERVED: Self = Self::FIFTH;
    /// The highest format that this version reads.
    pub const NEWEST: Self = Self::SIXTH;
    /// The format after the newest. It exists only for drills, to show that a cluster can be
    /// raised. It adds [`Limits::drill`](crate::Limits::drill), in commands and in rows.
    pub const DRILL: Self = Self(Self::NEWEST.0 + 1);

    /// Returns this format if `uses` is true, and otherwise the first format. `uses` says whether a
    /// value needs a feature that this format added.
    pub(crate) fn if_used(self, uses: bool) -> Self {
        if uses { self } else { Self::FIRST }
    }

    /// The next higher format.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The formats that a node can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Readable {
    /// The lowest readable format.
    pub lowest: Format,
    /// The highest readable format.
    pub highest: Format,
}

impl Readable {
    /// Checks that `format` is readable.
    ///
    /// # Errors
    /// Fails if the format is outside the readable range.
    pub fn check(self, format: Format) -> Result<(), Unreadable> {
        if (self.lowest..=self.highest).contains(&format) {
            Ok(())
        } else {
            let readable = self;
            Err(Unreadable { format, readable })
        }
    }
}

impl fmt::Display for Readable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.lowest, self.highest)
    }
}

/// Data in a format that this version cannot read. This does not mean that the data is corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this cluster is at format {format}, this version reads {readable}: use {} one",
    if *.format > .readable.highest { "a newer" } else { "an earlier" }
)]
pub struct Unreadable {
    /// The data's format.
    pub format: Format,
    /// The formats that this version reads.
    pub readable: Readable,
}

impl Unreadable {
    /// Searches the source chain of `error` for an error of this type.
    #[must_use]
    pub fn behind(error: &(dyn Error + 'static)) -> Option<Self> {
        match error.downcast_ref() {
            Some(unreadable) => Some(*unreadable),
            None => error.source().and_then(Self::behind),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_read_says_what_to_use() {
        let readable = Readable {
            lowest: Format(2),
            highest: Format(3),
        };
        for (format, one) in [(1, "an earlier"), (4, "a newer")] {
            let refused = readable.check(Format(format)).unwrap_err();
            let said = format!(
                "this cluster is at format {format}, this version reads 2 to 3: use {one} one"
            );
            assert_eq!(refused.to_string(), said);
        }
        assert_eq!(
            [2, 3].map(|format| readable.check(Format(format))),
            [Ok(()); 2]
        );
    }
}
