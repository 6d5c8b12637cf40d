//! The report as one HTML page, without scripts or other files.

use askama::Template;

use super::plots::{Advantage, BarPlot, LinePlot};
use super::{Report, Table};
use crate::Shape;

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    report: &'a Report,
    advantages: Vec<Advantage>,
    ratios: Option<Table>,
    sections: Vec<Section>,
}

struct Section {
    shape: Shape,
    bar_plots: Vec<BarPlot>,
    line_plots: Vec<LinePlot>,
    table: Table,
}

impl Report {
    /// The page.
    pub fn html(&self) -> String {
        let section = |shape: Shape| {
            let figures = shape.headlines().iter();
            Section {
                shape,
                bar_plots: figures.map(|it| self.bar_plot(shape, *it)).collect(),
                line_plots: match shape {
                    Shape::Steady => self.line_plots(shape),
                    _ => Vec::new(),
                },
                table: self.table(shape),
            }
        };
        let page = Page {
            report: self,
            advantages: self.advantages(),
            ratios: self.ratios(),
            sections: self.shapes().into_iter().map(section).collect(),
        };
        page.to_string()
    }
}
