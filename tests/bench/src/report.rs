//! The results of a run, as text for people. Serialised, this is the report in JSON.

mod row;
pub(crate) mod setup;
mod table;

use std::collections::BTreeMap;

use serde::Serialize;

use self::row::Row;
use self::setup::Setup;
use crate::figure::Findings;
use crate::rival::Rival;
use crate::shape::Shape;

/// All figures of a run, and what they were measured on.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The rows of a shape are adjacent, and so are a shape's rows of one figure.
    results: Vec<Row>,
    pub(crate) setup: Setup,
    /// One error for each shape and system that failed, and one for an interruption.
    pub(crate) failures: Vec<String>,
}

impl Report {
    pub(crate) fn new(setup: Setup) -> Self {
        Self {
            results: Vec::new(),
            setup,
            failures: Vec::new(),
        }
    }

    /// Adds all repetitions of a shape.
    pub(crate) fn add(
        &mut self,
        shape: Shape,
        epochd: &Findings,
        rivals: &BTreeMap<Rival, Findings>,
    ) {
        let cases = distinct(epochd.samples.iter().map(|sample| &sample.case));
        for figure in distinct(epochd.samples.iter().map(|sample| sample.figure)) {
            for case in &cases {
                let row = Row::of(shape, case, figure, epochd, rivals);
                self.results.extend(row);
            }
        }
    }

    /// Returns a table for each shape, and then the setup.
    pub(crate) fn text(&self) -> String {
        let mut parts = Vec::new();
        for rows in self.results.chunk_by(|row, next| row.shape == next.shape) {
            parts.push(table::of_shape(rows));
        }
        let facts = self.setup.facts().into_iter();
        parts.push(table::aligned(
            facts.map(|(name, fact)| vec![name.to_owned(), fact]),
        ));
        parts.join("\n\n")
    }
}

/// Returns the items without duplicates, in the order of their first appearance.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for item in items {
        if !seen.contains(&item) {
            seen.push(item);
        }
    }
    seen
}

#[cfg(test)]
mod tests;
