//! The report as one HTML page, without scripts or other files.

use askama::Template;

use super::plots::{Advantage, BarPlot, LinePlot};
use super::{Report, Table};
use crate::Shape;
use crate::rival::Rival;

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    report: &'a Report,
    overviews: Vec<Table>,
    comparisons: Vec<Comparison>,
    sections: Vec<Section>,
}

struct Comparison {
    /// The rival's name and version.
    rival: String,
    advantages: Vec<Advantage>,
    ratios: Table,
}

struct Section {
    shape: Shape,
    bar_plots: Vec<BarPlot>,
    line_plots: Vec<LinePlot>,
    table: Table,
}

impl Report {
    /// Renders the report as an HTML page.
    pub fn html(&self) -> String {
        let section = |shape: Shape| {
            let figures = shape.headlines().iter();
            Section {
                shape,
                bar_plots: figures
                    .map(|figure| self.bar_plot(shape, *figure))
                    .collect(),
                line_plots: match shape {
                    Shape::Steady => self.line_plots(shape),
                    _ => Vec::new(),
                },
                table: self.table(shape),
            }
        };
        let comparison = |rival| {
            Some(Comparison {
                rival: self.setup.label(rival),
                advantages: self.advantages(rival),
                ratios: self.ratios(rival)?,
            })
        };
        let page = Page {
            report: self,
            overviews: self.scorecard().into_iter().chain(self.jobs()).collect(),
            comparisons: Rival::ALL.into_iter().filter_map(comparison).collect(),
            sections: self.shapes().into_iter().map(section).collect(),
        };
        page.to_string()
    }
}
