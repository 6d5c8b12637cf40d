//! The results of a run. Serialised, this is the JSON output; `tables` and `page` show it to people.

mod jobs;
mod page;
mod plots;
mod scorecard;
mod setup;
mod tables;

use serde::Serialize;

pub(crate) use self::setup::HistorySetup;
pub use self::setup::Setup;
pub use self::tables::Table;
use crate::Shape;
use crate::figure::{Better, Figure, Findings};
use crate::rival::Rival;
use crate::statistics::Summary;

/// All figures of a run, and what they were measured on.
#[derive(Debug, Serialize)]
pub struct Report {
    results: Vec<Row>,
    /// The programs and the machine.
    pub setup: Setup,
    /// Remarks that help a reader to interpret the figures. The JSON output calls them `notes`.
    pub notes: Vec<String>,
    /// One error for each shape and system that failed.
    pub failures: Vec<String>,
    /// Whether the run was stopped before its end.
    pub interrupted: bool,
    pub(crate) elapsed_s: u64,
}

/// One row of the report, which has each system's values for one figure in one case.
#[derive(Debug, Serialize)]
struct Row {
    shape: Shape,
    case: String,
    #[serde(flatten)]
    figure: Figure,
    /// epochd's median divided by etcd's, if both are above zero.
    ratio: Option<f64>,
    /// The lowest and the highest ratio of epochd to etcd, where each repetition gives one ratio.
    /// `None` if there is only one repetition.
    #[serde(skip_serializing_if = "Option::is_none")]
    ratio_range: Option<[f64; 2]>,
    epochd: Summary,
    etcd: Option<Summary>,
    /// Like `ratio`, but compares epochd with the lease table that has a standby.
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres_ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres_ratio_range: Option<[f64; 2]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres: Option<Summary>,
    /// Like `ratio`, but compares epochd with the lease table that has no standby.
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres_alone_ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres_alone_ratio_range: Option<[f64; 2]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    postgres_alone: Option<Summary>,
}

impl Row {
    fn of(&self, rival: Rival) -> Option<&Summary> {
        match rival {
            Rival::Etcd => self.etcd.as_ref(),
            Rival::Postgres => self.postgres.as_ref(),
            Rival::PostgresAlone => self.postgres_alone.as_ref(),
        }
    }

    fn ratio_to(&self, rival: Rival) -> Option<f64> {
        ratio(&self.epochd, self.of(rival))
    }

    fn ratio_text(&self, rival: Rival) -> String {
        ratio_text(&self.epochd, self.of(rival))
    }

    /// Returns the name and the summary of each system that has a value for this figure.
    fn systems(&self) -> impl Iterator<Item = (&'static str, &Summary)> {
        let rivals = Rival::ALL.map(|rival| Some((rival.name(), self.of(rival)?)));
        std::iter::once(("epochd", &self.epochd)).chain(rivals.into_iter().flatten())
    }

    /// Returns the factor by which epochd's figure is better than the rival's.
    fn advantage(&self, rival: Rival) -> Option<f64> {
        match self.figure.better {
            Better::Higher => self.ratio_to(rival),
            Better::Lower => self.ratio_to(rival).map(f64::recip),
            Better::Neither => None,
        }
    }

    /// Returns the system whose worst repetition is better than the other system's best. A run with
    /// one repetition shows no spread, so it has no winner.
    fn winner(&self, rival: Rival) -> Option<&'static str> {
        let other = self.of(rival).filter(|summary| summary.values.len() > 1)?;
        let overlap = self.epochd.min <= other.max && other.min <= self.epochd.max;
        let winner = if self.advantage(rival)? > 1.0 {
            "epochd"
        } else {
            rival.name()
        };
        (!overlap).then_some(winner)
    }
}

fn ratio(epochd: &Summary, rival: Option<&Summary>) -> Option<f64> {
    let epochd = epochd.median;
    let rival = rival?.median;
    (epochd > 0.0 && rival > 0.0).then(|| epochd / rival)
}

/// Returns the lowest and highest ratio of epochd to the rival. Each ratio is taken within one
/// repetition, where both systems ran at nearly the same time. The ratio of the medians always lies
/// in this range.
fn ratio_range(epochd: &Summary, rival: Option<&Summary>) -> Option<[f64; 2]> {
    let rival = rival.filter(|rival| rival.values.len() == epochd.values.len())?;
    let pairs = epochd.values.iter().zip(&rival.values);
    let ratios = Summary::of(pairs.map(|(epochd, rival)| epochd / rival).collect())?;
    let has_range = ratios.values.len() > 1 && epochd.min > 0.0 && rival.min > 0.0;
    has_range.then_some([ratios.min, ratios.max])
}

/// The ratio, with its range if there is one.
fn ratio_text(epochd: &Summary, rival: Option<&Summary>) -> String {
    match (ratio(epochd, rival), ratio_range(epochd, rival)) {
        (Some(ratio), Some([min, max])) => format!("{ratio:.2} ({min:.2} to {max:.2})"),
        (Some(ratio), None) => format!("{ratio:.2}"),
        (None, _) => "-".to_owned(),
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

    /// Whether the report has no figures.
    pub fn is_empty(&self) -> bool {
        self.results.is_empty()
    }

    /// Adds all repetitions of a shape. `rivals` has the order of [`Rival::ALL`].
    pub(crate) fn add(&mut self, shape: Shape, epochd: Findings, rivals: [Findings; 3]) {
        for (case, figure) in distinct(
            epochd
                .samples
                .iter()
                .map(|sample| (&sample.case, sample.figure)),
        ) {
            let summary = |findings: &Findings| {
                let samples = findings.samples.iter();
                let same = samples.filter(|sample| sample.case == *case && sample.figure == figure);
                Summary::of(same.map(|sample| sample.value).collect())
            };
            let Some(epochd) = summary(&epochd) else {
                continue;
            };
            let [etcd, postgres, postgres_alone] = rivals.each_ref().map(summary);
            self.results.push(Row {
                shape,
                case: case.clone(),
                figure,
                ratio: ratio(&epochd, etcd.as_ref()),
                postgres_ratio: ratio(&epochd, postgres.as_ref()),
                postgres_alone_ratio: ratio(&epochd, postgres_alone.as_ref()),
                ratio_range: ratio_range(&epochd, etcd.as_ref()),
                postgres_ratio_range: ratio_range(&epochd, postgres.as_ref()),
                postgres_alone_ratio_range: ratio_range(&epochd, postgres_alone.as_ref()),
                epochd,
                etcd,
                postgres,
                postgres_alone,
            });
        }
        let notes = [epochd]
            .into_iter()
            .chain(rivals)
            .flat_map(|findings| findings.remarks);
        self.notes.extend(distinct(notes));
    }

    fn shapes(&self) -> Vec<Shape> {
        distinct(self.results.iter().map(|row| row.shape))
    }

    fn rows(&self, shape: Shape) -> impl Iterator<Item = &Row> + Clone {
        self.results.iter().filter(move |row| row.shape == shape)
    }

    /// Returns the rows of the headline figures that were measured on the rival too.
    fn comparisons(&self, rival: Rival) -> Vec<&Row> {
        let mut rows = Vec::new();
        for shape in self.shapes() {
            for figure in shape.headlines() {
                let is_compared =
                    |row: &&Row| row.figure == *figure && row.ratio_to(rival).is_some();
                rows.extend(self.rows(shape).filter(is_compared));
            }
        }
        rows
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
