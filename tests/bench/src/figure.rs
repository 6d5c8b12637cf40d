//! Defines the kinds of figures, and the values that are measured for a shape (one kind of load).

use serde::Serialize;

/// A kind of figure. One that only one shape has is defined in that shape's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Figure {
    #[serde(rename = "figure")]
    name: &'static str,
    unit: &'static str,
}

impl Figure {
    pub(crate) const RATE: Self = Self::new("rate", "1/s");
    pub(crate) const P50: Self = Self::new("p50", "ms");
    pub(crate) const P99: Self = Self::new("p99", "ms");
    pub(crate) const SERVERS_CPU: Self = Self::new("servers' CPU", "µs/op");
    pub(crate) const GENERATOR_CPU: Self = Self::new("generator's CPU", "µs/op");
    pub(crate) const DATABASE_CPU: Self = Self::new("database's CPU", "µs/op");

    pub(crate) const fn new(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit }
    }

    pub(crate) fn label(self) -> String {
        match self.unit {
            "" => self.name.to_owned(),
            unit => format!("{} ({unit})", self.name),
        }
    }
}

/// One measured value.
#[derive(Debug)]
pub(crate) struct Sample {
    /// The label that distinguishes this sample from the shape's other samples, such as "16
    /// clients".
    pub(crate) case: String,
    pub(crate) figure: Figure,
    pub(crate) value: f64,
}

/// The results of running one shape (one kind of load) on one system.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) samples: Vec<Sample>,
}

impl Findings {
    /// The findings of a shape that has one case.
    pub(crate) fn of(case: &str, values: impl IntoIterator<Item = (Figure, f64)>) -> Self {
        let mut findings = Self::default();
        findings.add(case, values);
        findings
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.samples.extend(other.samples);
    }

    pub(crate) fn add(&mut self, case: &str, values: impl IntoIterator<Item = (Figure, f64)>) {
        let sample = |(figure, value)| Sample {
            case: case.to_owned(),
            figure,
            value,
        };
        self.samples.extend(values.into_iter().map(sample));
    }

    /// Returns the values of one figure in one case, in the order in which they were measured.
    pub(crate) fn values(&self, case: &str, figure: Figure) -> Vec<f64> {
        let samples = self.samples.iter();
        let same = samples.filter(|sample| sample.case == case && sample.figure == figure);
        same.map(|sample| sample.value).collect()
    }
}
