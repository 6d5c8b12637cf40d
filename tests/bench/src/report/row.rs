//! One row of the report, and its ratios.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::figure::{Figure, Findings};
use crate::rival::Rival;
use crate::shape::Shape;
use crate::statistics::Summary;

/// Each system's values for one figure in one case.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) shape: Shape,
    pub(super) case: String,
    #[serde(flatten)]
    pub(super) figure: Figure,
    pub(super) epochd: Summary,
    /// The rivals that have this figure.
    #[serde(flatten)]
    pub(super) rivals: BTreeMap<Rival, Comparison>,
}

impl Row {
    /// Returns `None` if epochd does not have this figure in this case.
    pub(super) fn of(
        shape: Shape,
        case: &str,
        figure: Figure,
        epochd: &Findings,
        rivals: &BTreeMap<Rival, Findings>,
    ) -> Option<Self> {
        let summary = |findings: &Findings| Summary::of(findings.values(case, figure));
        let epochd = summary(epochd)?;
        let compared = rivals.iter().filter_map(|(rival, findings)| {
            Some((*rival, Comparison::of(&epochd, summary(findings)?)))
        });
        Some(Self {
            shape,
            case: case.to_owned(),
            figure,
            rivals: compared.collect(),
            epochd,
        })
    }
}

/// A rival's values, and how epochd's compare with them.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    #[serde(flatten)]
    pub(super) summary: Summary,
    /// epochd's median divided by the rival's, if both are above zero.
    ratio: Option<f64>,
    ratio_range: Option<[f64; 2]>,
}

impl Comparison {
    fn of(epochd: &Summary, rival: Summary) -> Self {
        let has_ratio = epochd.median > 0.0 && rival.median > 0.0;
        Self {
            ratio: has_ratio.then(|| epochd.median / rival.median),
            ratio_range: ratio_range(epochd, &rival),
            summary: rival,
        }
    }

    /// The ratio, with its range if there is one.
    pub(super) fn ratio_text(&self) -> String {
        match (self.ratio, self.ratio_range) {
            (Some(ratio), Some([min, max])) => format!("{ratio:.2} ({min:.2} to {max:.2})"),
            (Some(ratio), None) => format!("{ratio:.2}"),
            (None, _) => "-".to_owned(),
        }
    }
}

/// Returns the lowest and highest ratio of epochd to the rival, or `None` after a single repetition.
/// Each ratio is taken within one repetition, where both systems ran at nearly the same time. The
/// ratio of the medians always lies in this range.
fn ratio_range(epochd: &Summary, rival: &Summary) -> Option<[f64; 2]> {
    let pairs = epochd.values.iter().zip(&rival.values);
    let ratios = Summary::of(pairs.map(|(epochd, rival)| epochd / rival).collect())?;
    let has_range = ratios.values.len() > 1 && epochd.min > 0.0 && rival.min > 0.0;
    has_range.then_some([ratios.min, ratios.max])
}
