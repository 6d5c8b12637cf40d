//! The results of a run. Serialised, this is the JSON output; `tables` and `page` show it to people.

mod page;
mod plots;
mod setup;
mod tables;

use serde::Serialize;

pub use self::setup::Setup;
pub use self::tables::Table;
use crate::Shape;
use crate::figure::{Better, Figure, Findings};
use crate::statistics::Summary;

/// All figures of a run, and what they were measured on.
#[derive(Debug, Serialize)]
pub struct Report {
    results: Vec<Row>,
    /// The programs and the machine.
    pub setup: Setup,
    /// What a reader should know about the figures.
    pub notes: Vec<String>,
    /// One error for each shape and system that failed.
    pub failures: Vec<String>,
    /// Whether the run was stopped before its end.
    pub interrupted: bool,
    pub(crate) elapsed_s: u64,
}

/// One figure of one case, on each system.
#[derive(Debug, Serialize)]
struct Row {
    shape: Shape,
    case: String,
    #[serde(flatten)]
    figure: Figure,
    /// epochd's median divided by etcd's, if both are above zero.
    ratio: Option<f64>,
    epochd: Summary,
    etcd: Option<Summary>,
}

impl Row {
    /// How many times better than etcd's epochd's figure is.
    fn advantage(&self) -> Option<f64> {
        match self.figure.better {
            Better::Higher => self.ratio,
            Better::Lower => self.ratio.map(f64::recip),
            Better::Neither => None,
        }
    }

    /// The system whose worst repetition is better than the other's best. One repetition
    /// shows no spread, so it has no winner.
    fn winner(&self) -> Option<&'static str> {
        let etcd = self.etcd.as_ref().filter(|it| it.values.len() > 1)?;
        let overlap = self.epochd.min <= etcd.max && etcd.min <= self.epochd.max;
        let winner = if self.advantage()? > 1.0 {
            "epochd"
        } else {
            "etcd"
        };
        Some(winner).filter(|_| !overlap)
    }
}

impl Report {
    pub(crate) fn new(setup: Setup) -> Self {
        Self {
            results: Vec::new(),
            notes: setup.warnings(),
            setup,
            failures: Vec::new(),
            interrupted: false,
            elapsed_s: 0,
        }
    }

    /// Whether it has no figure.
    pub fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Adds all repetitions of a shape.
    pub(crate) fn add(&mut self, shape: Shape, epochd: Findings, etcd: Findings) {
        for (case, figure) in distinct(epochd.samples.iter().map(|it| (&it.case, it.figure))) {
            let summary = |findings: &Findings| {
                let samples = findings.samples.iter();
                let same = samples.filter(|it| it.case == *case && it.figure == figure);
                Summary::of(same.map(|it| it.value).collect())
            };
            let (Some(epochd), etcd) = (summary(&epochd), summary(&etcd)) else {
                continue;
            };
            let divisor = etcd.as_ref().map(|it| it.median);
            let divisor = divisor.filter(|it| *it > 0.0 && epochd.median > 0.0);
            self.results.push(Row {
                shape,
                case: case.clone(),
                figure,
                ratio: divisor.map(|it| epochd.median / it),
                epochd,
                etcd,
            });
        }
        let notes = epochd.notes.into_iter().chain(etcd.notes);
        self.notes.extend(distinct(notes));
    }

    fn shapes(&self) -> Vec<Shape> {
        distinct(self.results.iter().map(|row| row.shape))
    }

    fn rows(&self, shape: Shape) -> impl Iterator<Item = &Row> + Clone {
        self.results.iter().filter(move |row| row.shape == shape)
    }

    /// The rows of the main figures that both systems have.
    fn comparisons(&self) -> Vec<&Row> {
        let mut rows = Vec::new();
        for shape in self.shapes() {
            for figure in shape.headlines() {
                let is_compared = |row: &&Row| row.figure == *figure && row.ratio.is_some();
                rows.extend(self.rows(shape).filter(is_compared));
            }
        }
        rows
    }
}

/// Each item once, in the order of first appearance.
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
