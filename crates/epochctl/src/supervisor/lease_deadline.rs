//! The file that records until when a command holds its scope.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;
use std::time::Duration;

use epoch_client::Grant;
use epoch_os::clock::{boot_ms, ms};

/// The variable that names the file. No two commands have the same value, so it also marks descendants.
pub(crate) const LEASE_VARIABLE: &str = "EPOCH_LEASE_FILE";

/// The first word of the file.
const FORMAT: &str = "epoch-lease-1";
/// The most bytes that are read, which is more than the file ever has.
const BYTES_MAX: u64 = 66;

/// The time at which a scope's lease ends unless it is renewed. The value is in milliseconds on the
/// [`epoch_os::clock::boot`] clock. It is 0 once the scope is lost.
///
/// A reader needs only its own clock. So it gets the right answer even if `run` was stopped or the
/// machine was suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseDeadline(pub(crate) u64);

impl LeaseDeadline {
    pub(crate) fn of(grant: &Grant) -> Self {
        // Read the clock first, so that the deadline may be early but never late.
        let now_ms = boot_ms();
        match grant.is_lost() {
            true => Self(0),
            false => Self(now_ms.saturating_add(ms(grant.session().left()))),
        }
    }

    pub(crate) fn to_text(self) -> String {
        format!("{FORMAT} {}\n", self.0)
    }

    fn parse(text: &str) -> Option<Self> {
        let time = text.strip_prefix(FORMAT)?.strip_prefix(' ')?;
        // Require the line end: without it, the file may be truncated and lack digits.
        Some(Self(time.strip_suffix('\n')?.parse().ok()?))
    }

    /// Reads the file. A missing file means that its `run` has ended.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self(0)),
            opened => opened?,
        };
        let mut bytes = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        Self::parse(&text).ok_or_else(|| {
            let message = "it is not a lease file, or is from another version of epochctl";
            io::Error::new(ErrorKind::InvalidData, message)
        })
    }

    /// How long the scope is held from now on.
    pub(crate) fn left(self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(boot_ms()))
    }

    /// Whether a file that holds the deadline `written` must be rewritten with this deadline. A
    /// deadline that is only slightly later does not count as a renewal, because each reading of
    /// the clock is rounded differently.
    pub(crate) fn replaces(self, written: Self) -> bool {
        const ROUNDING_MS: u64 = 20;
        self.0 == 0 && written.0 != 0 || self.0 > written.0.saturating_add(ROUNDING_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_reads_as_it_was_written() {
        let until = LeaseDeadline(1_234_567);
        assert_eq!(until.to_text(), "epoch-lease-1 1234567\n");
        assert_eq!(LeaseDeadline::parse(&until.to_text()), Some(until));
        for malformed in [
            "",
            "epoch-lease-1 1234",
            "epoch-lease-1 \n",
            "epoch-lease-1 -7\n",
            "epoch-lease-2 1234567\n",
            "epoch-lease-1 1234567\n ",
        ] {
            assert_eq!(LeaseDeadline::parse(malformed), None, "{malformed:?}");
        }
    }

    #[test]
    fn a_lease_that_has_run_out_was_lost_or_has_no_file_any_more_has_nothing_left() {
        let now_ms = boot_ms();
        assert_eq!(LeaseDeadline(now_ms).left(), Duration::ZERO);
        assert_eq!(LeaseDeadline(0).left(), Duration::ZERO);
        assert!(LeaseDeadline(now_ms + 60_000).left() > Duration::from_secs(50));
        let gone = LeaseDeadline::read(Path::new("/nowhere/lease")).unwrap();
        assert_eq!(gone.left(), Duration::ZERO);
    }

    #[test]
    fn a_renewal_and_a_loss_are_written_and_roundings_are_not() {
        let written = LeaseDeadline(5_000);
        assert!(LeaseDeadline(5_250).replaces(written));
        assert!(LeaseDeadline(0).replaces(written));
        assert!(!LeaseDeadline(5_001).replaces(written));
        assert!(!LeaseDeadline(4_999).replaces(written));
        assert!(!LeaseDeadline(0).replaces(LeaseDeadline(0)));
    }
}
