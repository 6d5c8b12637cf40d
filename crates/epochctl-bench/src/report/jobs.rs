//! Builds the table that compares each form of epochd's job with etcd's job and with the baseline.

use super::{Report, Row, Table, ratio_text};
use crate::Shape;
use crate::figure::Figure;
use crate::job_form::JobForm;
use crate::rival::Rival;
use crate::statistics::{Summary, rounded};

/// The CPU times that the table shows, so that a reader sees what limits a job.
const COSTS: [Figure; 3] = [
    Figure::GENERATOR_CPU,
    Figure::SERVERS_CPU,
    Figure::DATABASE_CPU,
];

impl Report {
    /// Returns the table, or `None` if the run measured no job.
    pub(super) fn jobs(&self) -> Option<Table> {
        let rates = self.rows(Shape::Job);
        let cases = rates.filter(|row| row.figure == Figure::RATE);
        let mut rows = Vec::new();
        // The case of `JobForm::Transaction` names only the workers, and begins the other forms'.
        for workers in cases.map(|row| row.case.as_str()) {
            if self
                .job(JobForm::TokenColumn, workers, Figure::RATE)
                .is_some()
            {
                rows.extend(self.etcd_cells(workers));
                let forms = JobForm::ALL.into_iter().rev();
                rows.extend(forms.filter_map(|form| self.form_cells(form, workers)));
            }
        }
        let header = [
            "case",
            "job",
            "p50 (ms)",
            "rate (1/s)",
            "rate over etcd's",
            "p50 over the baseline's",
            "CPU of worker / servers / database (µs)",
        ];
        let table = Table {
            title: "A whole job: median (lowest to highest)".to_owned(),
            header: header.map(str::to_owned).to_vec(),
            rows,
        };
        Some(table).filter(|table| !table.rows.is_empty())
    }

    fn job(&self, form: JobForm, workers: &str, figure: Figure) -> Option<&Row> {
        let case = form.case(workers);
        let mut rows = self.rows(Shape::Job);
        rows.find(|row| row.case == case && row.figure == figure)
    }

    fn etcd_cells(&self, workers: &str) -> Option<Vec<String>> {
        let summary = |figure| {
            let row = self.job(JobForm::TokenColumn, workers, figure)?;
            row.of(Rival::Etcd)
        };
        Some(vec![
            workers.to_owned(),
            "etcd, token column".to_owned(),
            summary(Figure::P50)?.text(),
            summary(Figure::RATE)?.text(),
            "-".to_owned(),
            "-".to_owned(),
            medians(COSTS.map(summary)),
        ])
    }

    fn form_cells(&self, form: JobForm, workers: &str) -> Option<Vec<String>> {
        let summary = |figure| Some(&self.job(form, workers, figure)?.epochd);
        let rate = self.job(form, workers, Figure::RATE)?;
        let p50 = summary(Figure::P50)?;
        let baseline = self.job(JobForm::Baseline, workers, Figure::P50);
        let baseline = baseline.filter(|_| form != JobForm::Baseline);
        Some(vec![
            workers.to_owned(),
            form.about().to_owned(),
            p50.text(),
            rate.epochd.text(),
            rate.ratio_text(Rival::Etcd),
            ratio_text(p50, baseline.map(|row| &row.epochd)),
            medians(COSTS.map(summary)),
        ])
    }
}

fn medians(summaries: [Option<&Summary>; 3]) -> String {
    let text = |summary: Option<&Summary>| match summary {
        Some(summary) => rounded(summary.median),
        None => "-".to_owned(),
    };
    summaries.map(text).join(" / ")
}
