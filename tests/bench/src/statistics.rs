//! Computes the median of a measurement's repetitions, and formats numbers as text.

use serde::Serialize;

/// One figure of one system, over all repetitions.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Summary {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// The values, in the order in which they were measured.
    pub(crate) values: Vec<f64>,
}

impl Summary {
    /// Summarises `values`. Returns `None` if there are none.
    pub(crate) fn of(values: Vec<f64>) -> Option<Self> {
        let mut sorted = values.clone();
        sorted.sort_by(f64::total_cmp);
        let min = *sorted.first()?;
        let max = *sorted.last()?;
        let median = f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]);
        Some(Self {
            median,
            min,
            max,
            values,
        })
    }

    /// Formats the median, followed by the range if there is one.
    pub(crate) fn text(&self) -> String {
        let [median, min, max] = [self.median, self.min, self.max].map(rounded);
        match min == max {
            true => median,
            false => format!("{median} ({min} to {max})"),
        }
    }
}

/// Formats a value with at least three significant digits, unless it is below 0.1.
pub(crate) fn rounded(value: f64) -> String {
    match value.abs() {
        0.0 => "0".to_owned(),
        ..1.0 => format!("{value:.3}"),
        _ if value.fract() == 0.0 => grouped(&format!("{value:.0}")),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => grouped(&format!("{value:.0}")),
    }
}

/// A count with its noun, such as "1 client" or "4,096 clients".
pub(crate) fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    let plural = if count == "1" { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(&count))
}

fn grouped(whole: &str) -> String {
    let mut text = String::new();
    for (place, character) in whole.char_indices() {
        let follows_digit = text.ends_with(|last: char| last.is_ascii_digit());
        if follows_digit && (whole.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(character);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_value_or_between_the_two_middle_ones() {
        let text = |values: &[f64]| Summary::of(values.to_vec()).map(|summary| summary.text());
        assert_eq!(text(&[90.0, 1.0, 2.0]).unwrap(), "2 (1 to 90)");
        assert_eq!(text(&[4.0, 1.0, 90.0, 2.0]).unwrap(), "3 (1 to 90)");
        assert_eq!(text(&[7.0]).unwrap(), "7");
        assert_eq!(text(&[]), None);
    }

    #[test]
    fn numbers_are_rounded_and_grouped() {
        let texts = [0.0, 0.0456, 1.234, 12.34, 123.4, -123.4, 1_234_567.8].map(rounded);
        let expected = ["0", "0.046", "1.23", "12.3", "123", "-123", "1,234,568"];
        assert_eq!(texts, expected);
        assert_eq!(counted(1, "client"), "1 client");
        assert_eq!(counted(100_000, "scope"), "100,000 scopes");
    }
}
