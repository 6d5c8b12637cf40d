//! Lists of numbers, as people type them: `1,64`, `1, 64`, `100k,1M` or `100,000`.

use std::fmt::Display;
use std::ops::RangeInclusive;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Counts<T>(pub(super) Vec<T>);

impl<T: TryFrom<u64> + PartialOrd + Display> Counts<T> {
    pub(super) fn parse(text: &str, range: RangeInclusive<T>) -> Result<Self, String> {
        let mut parts: Vec<_> = text.split(',').map(|part| part.trim().to_owned()).collect();
        if is_one_number(&parts) {
            parts = vec![parts.concat()];
        }
        let counts = parts.iter().map(|part| {
            let count = number(part).ok_or("write numbers such as 64, 1,16,64 or 100k,1M")?;
            let count = T::try_from(count)
                .ok()
                .filter(|count| range.contains(count));
            count.ok_or_else(|| format!("{part} is not from {} to {}", range.start(), range.end()))
        });
        counts.collect::<Result<_, _>>().map(Self)
    }
}

/// Whether the commas separate the thousands of one number, and not the items of a list. That is
/// assumed only if a group of digits has a leading zero, as in 1,000.
fn is_one_number(parts: &[String]) -> bool {
    parts.split_first().is_some_and(|(first, groups)| {
        (1..=3).contains(&first.len())
            && groups.iter().all(|group| group.len() == 3)
            && groups.iter().any(|group| group.starts_with('0'))
    })
}

/// Parses one number. A leading zero is refused, because it comes from a thousands separator inside a
/// list, as in `64,1,000`.
fn number(text: &str) -> Option<u64> {
    let text = text.replace('_', "").to_ascii_lowercase();
    let scaled = |(suffix, factor)| Some((text.strip_suffix(suffix)?.trim_end(), factor));
    let units = [("k", 1_000), ("m", 1_000_000), ("", 1)];
    let (digits, factor) = units.into_iter().find_map(scaled)?;
    let number: u64 = digits.parse().ok()?;
    (number.to_string() == digits).then_some(number.saturating_mul(factor))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<u64>, String> {
        Counts::parse(text, 0..=5_000_000).map(|counts| counts.0)
    }

    #[test]
    fn lists_thousands_and_units_are_told_apart() {
        assert_eq!(parse("0,64,256").unwrap(), [0, 64, 256]);
        assert_eq!(parse("128, 256 ").unwrap(), [128, 256]);
        assert_eq!(parse("100k,1M,2_000").unwrap(), [100_000, 1_000_000, 2_000]);
        assert_eq!(parse("100,000").unwrap(), [100_000]);
        assert_eq!(parse("2,500,000").unwrap(), [2_500_000]);
    }

    #[test]
    fn what_is_unclear_or_too_large_is_refused() {
        for text in ["", "1,,2", "0,100,000", "1,000,5", "1.5M", "-1", "k"] {
            assert!(parse(text).unwrap_err().contains("such as"), "{text}");
        }
        assert_eq!(parse("6M").unwrap_err(), "6M is not from 0 to 5000000");
    }
}
