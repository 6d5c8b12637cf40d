//! The report's tables, for the terminal.

use std::collections::BTreeSet;

use comfy_table::{Table, presets};

use super::row::Row;

/// Formats the rows of one shape, with two columns for each rival that has figures.
pub(super) fn of_shape(rows: &[Row]) -> String {
    let rivals: BTreeSet<_> = rows.iter().flat_map(|row| row.rivals.keys()).collect();
    let mut header = vec!["shape", "figure", "case", "epochd"];
    for rival in &rivals {
        header.extend([rival.name(), "ratio"]);
    }
    let cells = |row: &Row| {
        let mut cells = vec![
            row.shape.to_string(),
            row.figure.label(),
            row.case.clone(),
            row.epochd.text(),
        ];
        for rival in &rivals {
            cells.extend(match row.rivals.get(rival) {
                Some(comparison) => [comparison.summary.text(), comparison.ratio_text()],
                None => ["-", "-"].map(str::to_owned),
            });
        }
        cells
    };
    let header = header.into_iter().map(str::to_owned).collect();
    aligned(std::iter::once(header).chain(rows.iter().map(cells)))
}

/// Formats rows of cells in aligned columns, without borders.
pub(super) fn aligned(rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.add_rows(rows);
    table.trim_fmt()
}
