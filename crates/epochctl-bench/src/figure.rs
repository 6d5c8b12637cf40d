//! Defines the kinds of figures, and the values that are measured for a shape (one kind of load).

use serde::Serialize;

/// Which way a figure improves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    Higher,
    Lower,
    Neither,
}

/// A kind of figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Figure {
    #[serde(rename = "figure")]
    pub(crate) name: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) better: Better,
}

impl Figure {
    pub(crate) const RATE: Self = Self::new("rate", "1/s", Better::Higher);
    pub(crate) const P50: Self = Self::cost("p50", "ms");
    pub(crate) const P99: Self = Self::cost("p99", "ms");
    pub(crate) const SERVERS_CPU: Self = Self::cost("servers' CPU", "µs/op");
    pub(crate) const LEADER_CPU: Self = Self::cost("leader's CPU", "µs/op");
    pub(crate) const GENERATOR_CPU: Self = Self::cost("generator's CPU", "µs/op");
    pub(crate) const DATABASE_CPU: Self = Self::cost("database's CPU", "µs/op");
    pub(crate) const DEVICE_WRITES: Self = Self::cost("device writes", "B/op");
    pub(crate) const GAP: Self = Self::cost("time without a grant", "s");
    pub(crate) const FIRST_GRANT: Self = Self::cost("start to first grant", "s");
    pub(crate) const MEMORY: Self = Self::cost("memory", "B/scope");
    pub(crate) const BUSIEST_CPU: Self = Self::cost("busiest node's CPU", "% of a core");
    pub(crate) const HOLDER_CPU: Self = Self::cost("holder's CPU", "% of a core");
    pub(crate) const GRANT: Self = Self::cost("grant's p50", "ms");
    pub(crate) const GRANT_ROUND_TRIPS: Self = Self::cost("grant's round trips", "");
    pub(crate) const RELATIVE_P99: Self = Self::cost("p99 over the quiet one", "");
    pub(crate) const TIME: Self = Self::cost("time", "µs/op");

    pub(crate) const fn new(name: &'static str, unit: &'static str, better: Better) -> Self {
        Self { name, unit, better }
    }

    /// A figure for which a lower value is better.
    pub(crate) const fn cost(name: &'static str, unit: &'static str) -> Self {
        Self::new(name, unit, Better::Lower)
    }

    pub(crate) fn label(self) -> String {
        match self.unit {
            "" => self.name.to_owned(),
            unit => format!("{} ({unit})", self.name),
        }
    }
}

/// One measured value.
#[derive(Debug, Clone)]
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
    /// What was left out or changed, and why.
    pub(crate) remarks: Vec<String>,
}

impl Findings {
    pub(crate) fn append(&mut self, other: Self) {
        self.samples.extend(other.samples);
        self.remarks.extend(other.remarks);
    }

    pub(crate) fn add(&mut self, case: &str, values: impl IntoIterator<Item = (Figure, f64)>) {
        let sample = |(figure, value)| Sample {
            case: case.to_owned(),
            figure,
            value,
        };
        self.samples.extend(values.into_iter().map(sample));
    }
}
