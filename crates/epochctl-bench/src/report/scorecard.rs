//! Builds the scorecard, which is the report's first table. It has the few figures that best show
//! how fast epochd feels to a user.

use super::{Report, Row, Table};
use crate::Shape;
use crate::figure::Figure;
use crate::rival::Rival;
use crate::statistics::Summary;

/// One figure of the scorecard, and the cases to show. If `rival` is set, the scorecard also shows
/// the ratio to that rival.
struct Score {
    shape: Shape,
    figure: Figure,
    cases: &'static [&'static str],
    rival: Option<Rival>,
}

const BATCHED: &str = "256 clients, batched";

const SCORES: [Score; 7] = [
    Score {
        shape: Shape::Job,
        figure: Figure::P50,
        cases: &["Python, 1 worker", "TypeScript, 1 worker", "Rust, 1 worker"],
        rival: Some(Rival::PostgresAlone),
    },
    Score {
        shape: Shape::Job,
        figure: Figure::GRANT_ROUND_TRIPS,
        cases: &["Python, 1 worker", "TypeScript, 1 worker", "Rust, 1 worker"],
        rival: None,
    },
    Score {
        shape: Shape::Acquire,
        figure: Figure::RATE,
        cases: &["1 client", "16 clients", "256 clients", BATCHED],
        rival: Some(Rival::Etcd),
    },
    Score {
        shape: Shape::Acquire,
        figure: Figure::SERVERS_CPU,
        cases: &[BATCHED],
        rival: Some(Rival::Etcd),
    },
    Score {
        shape: Shape::Memory,
        figure: Figure::MEMORY,
        cases: &["shared session, 100,000 scopes"],
        rival: Some(Rival::Etcd),
    },
    Score {
        shape: Shape::Flood,
        figure: Figure::RELATIVE_P99,
        cases: &["beside 256 callers"],
        rival: None,
    },
    Score {
        shape: Shape::Hold,
        figure: Figure::HOLDER_CPU,
        cases: &["TypeScript, 1,000 grants", "Python, 1,000 grants"],
        rival: None,
    },
];

impl Score {
    /// Returns the scorecard's cells for `row`, or `None` if the rival was not measured.
    fn cells(&self, row: &Row) -> Option<Vec<String>> {
        let mut cells = vec![
            row.shape.name().to_owned(),
            row.figure.label(),
            row.case.clone(),
            row.epochd.text(),
        ];
        cells.extend(match self.rival {
            Some(rival) => [
                rival.name().to_owned(),
                row.of(rival).map(Summary::text)?,
                row.ratio_text(rival),
            ],
            None => ["-", "-", "-"].map(str::to_owned),
        });
        Some(cells)
    }
}

impl Report {
    /// Returns the scorecard, or `None` if the run measured none of its cases.
    pub(super) fn scorecard(&self) -> Option<Table> {
        let mut rows = Vec::new();
        for score in &SCORES {
            for case in score.cases {
                let is_it = |row: &&Row| row.figure == score.figure && row.case == *case;
                let row = self.rows(score.shape).find(is_it);
                rows.extend(row.and_then(|row| score.cells(row)));
            }
        }
        let header = [
            "shape",
            "figure",
            "case",
            "epochd",
            "beside",
            "its figure",
            "ratio",
        ];
        let table = Table {
            title: "Scorecard: median (lowest to highest)".to_owned(),
            header: header.map(str::to_owned).to_vec(),
            rows,
        };
        Some(table).filter(|table| !table.rows.is_empty())
    }
}
