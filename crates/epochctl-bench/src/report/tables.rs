//! The report as tables of text, for the terminal and the page.

use super::{Report, Row, distinct};
use crate::Shape;
use crate::rival::Rival;
use crate::statistics::{Summary, rounded};

/// Cells of text, unescaped.
#[derive(Debug)]
pub struct Table {
    /// One line that says what the table shows.
    pub title: String,
    /// The columns' names.
    pub header: Vec<String>,
    /// The rows. Each row has one cell for each column.
    pub rows: Vec<Vec<String>>,
}

impl Report {
    /// Returns all tables, in this order: the scorecard, the forms of a job, the ratios to each
    /// rival, and each shape's figures.
    pub fn tables(&self) -> Vec<Table> {
        let shapes = self.shapes().into_iter().map(|shape| self.table(shape));
        let ratios = Rival::ALL
            .into_iter()
            .filter_map(|rival| self.ratios(rival));
        self.scorecard()
            .into_iter()
            .chain(self.jobs())
            .chain(ratios)
            .chain(shapes)
            .collect()
    }

    pub(super) fn ratios(&self, rival: Rival) -> Option<Table> {
        let cells = |row: &&Row| {
            let other = row.of(rival).map(|summary| summary.median);
            vec![
                row.shape.name().to_owned(),
                row.figure.label(),
                row.case.clone(),
                row.ratio_text(rival),
                row.winner(rival).unwrap_or("unclear").to_owned(),
                rounded(row.epochd.median),
                other.map(rounded).unwrap_or_default(),
            ]
        };
        let epochd = &self.setup.epochd;
        let other = self.setup.label(rival);
        let header = [
            "shape", "figure", "case", "ratio", "better", "epochd", &other,
        ];
        let table = Table {
            title: format!("Ratios: epochd {epochd} divided by {other}"),
            header: header.map(str::to_owned).to_vec(),
            rows: self.comparisons(rival).iter().map(cells).collect(),
        };
        Some(table).filter(|table| !table.rows.is_empty())
    }

    pub(super) fn table(&self, shape: Shape) -> Table {
        let (header, rows) = match shape {
            Shape::Steady => self.by_period(shape),
            _ => self.by_figure(shape),
        };
        Table {
            title: format!("{}: {}", shape.name(), shape.about()),
            header,
            rows,
        }
    }

    fn by_figure(&self, shape: Shape) -> (Vec<String>, Vec<Vec<String>>) {
        let has_figures = |rival: &Rival| self.rows(shape).any(|row| row.of(*rival).is_some());
        let rivals = Rival::ALL.into_iter().filter(has_figures);
        let mut header = ["figure", "case", "epochd"].map(str::to_owned).to_vec();
        for rival in rivals.clone() {
            header.extend([self.setup.label(rival), "ratio".to_owned()]);
        }
        let cells = |row: &Row| {
            let mut cells = vec![row.figure.label(), row.case.clone(), row.epochd.text()];
            for rival in rivals.clone() {
                let other = row.of(rival).map(Summary::text);
                cells.extend([other.unwrap_or_default(), ratio(row, rival)]);
            }
            cells
        };
        let figures = distinct(self.rows(shape).map(|row| row.figure)).into_iter();
        let rows =
            figures.flat_map(|figure| self.rows(shape).filter(move |row| row.figure == figure));
        (header, rows.map(cells).collect())
    }

    /// Builds a table with a row for each period, and a column for each unit.
    fn by_period(&self, shape: Shape) -> (Vec<String>, Vec<Vec<String>>) {
        let figures = distinct(self.rows(shape).map(|row| row.figure));
        let units = distinct(figures.iter().map(|figure| figure.unit));
        let name = |unit: &&str| {
            let same = figures.iter().filter(|figure| figure.unit == *unit);
            let names: Vec<_> = same.map(|figure| figure.name).collect();
            format!("{} ({unit})", names.join(" / "))
        };
        let cells = |case: &String| {
            let cell = |unit: &&str| {
                let same = |row: &&Row| row.case == *case && row.figure.unit == *unit;
                let values = self.rows(shape).filter(same).map(|row| row.epochd.text());
                values.into_iter().collect::<Vec<_>>().join(" / ")
            };
            std::iter::once(case.clone())
                .chain(units.iter().map(cell))
                .collect()
        };
        let header = std::iter::once("until".to_owned()).chain(units.iter().map(name));
        let cases = distinct(self.rows(shape).map(|row| &row.case));
        (header.collect(), cases.into_iter().map(cells).collect())
    }
}

fn ratio(row: &Row, rival: Rival) -> String {
    row.ratio_to(rival)
        .map_or("-".to_owned(), |ratio| format!("{ratio:.2}"))
}
