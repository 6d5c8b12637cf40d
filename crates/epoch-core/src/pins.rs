//! The pins that a resource accepts while the cluster's root key is replaced.
//!
//! Invariant: the list is ordered from the oldest root key to the newest, and only the resource's
//! owner extends it. No signature can tell which of two keys is the newer one, because the earlier
//! key may be lost or stolen.

use std::fmt;
use std::iter::once;
use std::str::FromStr;

use crate::id::ClusterId;
use crate::keys::VerifyingKey;
use crate::pin::{Pin, PinError};
use crate::text::trimmed;

/// The most pins in a list. An auditor lists every root key that the archives were signed under.
pub const PINS_MAX: usize = 64;

/// One or more pins of one cluster, oldest first. The text form is the pins, joined by commas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pins {
    first: Pin,
    later: Vec<Pin>,
}

/// Text that is not a list of pins.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PinsError {
    /// An item is not a pin.
    #[error(transparent)]
    Pin(#[from] PinError),
    /// The pins belong to different clusters.
    #[error("the pins are of the clusters {0} and {1}; list only one cluster's pins")]
    TwoClusters(ClusterId, ClusterId),
    /// A pin is repeated, so its place in the order is unclear.
    #[error("a pin is listed twice; list each pin once, the oldest first")]
    Repeated,
    /// The list exceeds [`PINS_MAX`].
    #[error("there are more than {PINS_MAX} pins; leave out the oldest")]
    TooMany,
}

impl Pins {
    /// The oldest pin.
    #[must_use]
    pub fn first(&self) -> &Pin {
        &self.first
    }

    /// The cluster that all the pins name.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.first.cluster
    }

    /// The pins, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Pin> {
        once(&self.first).chain(&self.later)
    }

    /// Appends the pin of a newer root key.
    ///
    /// # Errors
    /// The pin is of another cluster or is in the list already, or the list is full.
    pub fn followed_by(mut self, pin: Pin) -> Result<Self, PinsError> {
        if pin.cluster != self.cluster() {
            return Err(PinsError::TwoClusters(self.cluster(), pin.cluster));
        }
        if self.iter().any(|listed| *listed == pin) {
            return Err(PinsError::Repeated);
        }
        if self.iter().count() >= PINS_MAX {
            return Err(PinsError::TooMany);
        }
        self.later.push(pin);
        Ok(self)
    }

    /// Returns the list from the pin of `root` on, or `None` if no pin has that key.
    #[must_use]
    pub fn starting_at(&self, root: &VerifyingKey) -> Option<Self> {
        let mut rest = self.iter().skip_while(|pin| pin.root != *root).cloned();
        Some(Self {
            first: rest.next()?,
            later: rest.collect(),
        })
    }

    /// Returns the list that a guard stores when its owner gives it `given`. The list only moves
    /// forward: it begins at the first given pin that is already stored, and gains the given pins
    /// after that one. So a forgotten script with yesterday's pins neither brings back an old key
    /// nor drops the next one. Returns `None` if the lists share no pin, or the result is too long.
    #[must_use]
    pub fn updated_by(&self, given: &Self) -> Option<Self> {
        let is_stored = |pin: &&Pin| self.iter().any(|stored| stored == *pin);
        let shared = &given.iter().find(is_stored)?.root;
        let kept = self.starting_at(shared)?;
        let given = given.starting_at(shared)?;
        let mut added = given.iter().filter(|pin| !is_stored(pin)).cloned();
        added.try_fold(kept, Self::followed_by).ok()
    }
}

impl From<Pin> for Pins {
    fn from(first: Pin) -> Self {
        let later = Vec::new();
        Self { first, later }
    }
}

impl fmt::Display for Pins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        self.later.iter().try_for_each(|pin| write!(f, ",{pin}"))
    }
}

impl FromStr for Pins {
    type Err = PinsError;

    /// Parses pins that are separated by commas, spaces or line breaks.
    fn from_str(text: &str) -> Result<Self, PinsError> {
        let is_separator = |character: char| character == ',' || character.is_whitespace();
        let items = trimmed(text).split(is_separator);
        let mut items = items.filter(|item| !item.is_empty());
        let first: Pin = items.next().unwrap_or(text).parse()?;
        items.try_fold(Self::from(first), |pins, item| {
            pins.followed_by(item.parse()?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    /// Replaces each digit by a pin of the test cluster.
    fn spelled(digits: &str) -> String {
        let spell = |character: char| match character.to_digit(10) {
            Some(digit) => testing::pin_of(digit.try_into().unwrap()).to_string(),
            None => character.to_string(),
        };
        digits.chars().map(spell).collect()
    }

    fn pins(digits: &str) -> Pins {
        spelled(digits).parse().unwrap()
    }

    #[test]
    fn a_list_is_read_as_people_type_it() {
        for typed in ["1,2", "1, 2", "1 2", "\u{feff}1\r\n2\r\n", "1,2,"] {
            assert_eq!(pins(typed).to_string(), spelled("1,2"), "{typed:?}");
        }
        for bad in ["", ",", "1;2", "1,x"] {
            let error = spelled(bad).parse::<Pins>().unwrap_err();
            assert!(matches!(error, PinsError::Pin(_)), "{bad:?}");
        }
        assert_eq!(spelled("1,2,1").parse::<Pins>(), Err(PinsError::Repeated));
        let foreign = spelled("1,") + &spelled("2").replace(":018f", ":118f");
        let error = foreign.parse::<Pins>().unwrap_err();
        assert!(matches!(error, PinsError::TwoClusters(..)));
    }

    #[test]
    fn a_stored_list_only_moves_forward() {
        for (stored, given, expected) in [
            ("1", "1,2", Some("1,2")),
            ("1,2", "1", Some("1,2")),
            ("1,2", "2", Some("2")),
            ("2", "1,2", Some("2")),
            ("1,2", "1,3", Some("1,2,3")),
            ("2", "1", None),
        ] {
            let updated = pins(stored).updated_by(&pins(given));
            assert_eq!(updated, expected.map(pins), "{stored} by {given}");
        }
    }
}
