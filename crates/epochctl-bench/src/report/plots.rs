//! The geometry of the page's plots. Positions are percentages of a plot's width or height.

use super::{Report, Row, distinct};
use crate::Shape;
use crate::figure::{Better, Figure};
use crate::rival::Rival;
use crate::statistics::{Summary, rounded};

/// The scale of the plot of advantages runs from `1 / ADVANTAGE_MAX` to `ADVANTAGE_MAX`.
const ADVANTAGE_MAX: f64 = 16.0;

/// A bar that shows one comparison of epochd with a rival. The bar starts at the middle of a
/// logarithmic scale.
pub(super) struct Advantage {
    pub(super) label: String,
    /// The system that is better, or "unclear".
    pub(super) class: &'static str,
    pub(super) left: f64,
    pub(super) width: f64,
    pub(super) text: String,
}

/// A bar plot of one figure of one shape. Each case has a group of bars, with one bar per system.
pub(super) struct BarPlot {
    pub(super) title: String,
    pub(super) cases: Vec<(String, Vec<Bar>)>,
}

pub(super) struct Bar {
    pub(super) system: &'static str,
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
    pub(super) text: String,
}

/// A plot over time of all figures that share one unit. Its vertical axis starts at zero.
pub(super) struct LinePlot {
    pub(super) unit: &'static str,
    pub(super) top: String,
    pub(super) first: String,
    pub(super) last: String,
    /// Each line's name, and its points as SVG writes them.
    pub(super) lines: Vec<(&'static str, String)>,
}

fn percent(value: f64, top: f64) -> f64 {
    match top > 0.0 {
        true => (1_000.0 * value / top).round().clamp(0.0, 1_000.0) / 10.0,
        false => 0.0,
    }
}

fn highest<'a>(rows: impl Iterator<Item = &'a Row>) -> f64 {
    let summaries = rows.flat_map(Row::systems);
    summaries
        .map(|(_, summary)| summary.max)
        .fold(0.0, f64::max)
}

impl Report {
    pub(super) fn advantages(&self, rival: Rival) -> Vec<Advantage> {
        let bar = |row: &Row| {
            let advantage = row.advantage(rival)?;
            let width = percent(advantage.ln().abs(), ADVANTAGE_MAX.ln()) / 2.0;
            Some(Advantage {
                label: format!("{}, {}: {}", row.shape.name(), row.case, row.figure.name),
                class: row.winner(rival).unwrap_or("unclear"),
                left: if advantage < 1.0 { 50.0 - width } else { 50.0 },
                width,
                text: format!("{advantage:.2}"),
            })
        };
        self.comparisons(rival)
            .into_iter()
            .filter_map(bar)
            .collect()
    }

    pub(super) fn bar_plot(&self, shape: Shape, figure: Figure) -> BarPlot {
        let rows = self.rows(shape).filter(|row| row.figure == figure);
        let top = highest(rows.clone());
        let bar = |(system, summary): (_, &Summary)| Bar {
            system,
            median: percent(summary.median, top),
            min: percent(summary.min, top),
            max: percent(summary.max, top),
            text: rounded(summary.median),
        };
        let case = |row: &Row| (row.case.clone(), row.systems().map(bar).collect());
        let direction = match figure.better {
            Better::Higher => ", higher is better",
            Better::Lower => ", lower is better",
            Better::Neither => "",
        };
        BarPlot {
            title: figure.label() + direction,
            cases: rows.map(case).collect(),
        }
    }

    /// Returns one line plot for each unit. Use it for a shape whose cases are periods of time.
    pub(super) fn line_plots(&self, shape: Shape) -> Vec<LinePlot> {
        let cases = distinct(self.rows(shape).map(|row| row.case.clone()));
        let steps = cases.len().saturating_sub(1) as f64;
        let plot = |unit| {
            let rows = self.rows(shape).filter(|row| row.figure.unit == unit);
            let top = highest(rows.clone());
            let point = |(step, row): (u32, &Row)| {
                let height = percent(row.epochd.median, top);
                format!("{},{:.1}", percent(step.into(), steps), 100.0 - height)
            };
            let line = |name| {
                let own = rows.clone().filter(|row| row.figure.name == name);
                (
                    name,
                    (0..).zip(own).map(point).collect::<Vec<_>>().join(" "),
                )
            };
            let names = distinct(rows.clone().map(|row| row.figure.name));
            LinePlot {
                unit,
                top: rounded(top),
                first: cases.first().cloned().unwrap_or_default(),
                last: cases.last().cloned().unwrap_or_default(),
                lines: names.into_iter().map(line).collect(),
            }
        };
        let units = distinct(self.rows(shape).map(|row| row.figure.unit));
        units.into_iter().map(plot).collect()
    }
}
