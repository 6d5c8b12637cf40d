use serde_json::json;

use super::*;
use crate::job_form::JobForm;

fn findings(figure: Figure, values: &[f64]) -> Findings {
    let mut findings = Findings::default();
    findings.add("2 clients", values.iter().map(|value| (figure, *value)));
    findings
}

fn report(figure: Figure, epochd: &[f64], etcd: &[f64]) -> Report {
    let mut setup = Setup::default();
    setup.etcd = Some("3.5".to_owned());
    let mut report = Report::new(setup);
    report.add(
        Shape::Acquire,
        findings(figure, epochd),
        [
            findings(figure, etcd),
            Findings::default(),
            Findings::default(),
        ],
    );
    report
}

#[test]
fn the_first_table_divides_the_medians_and_names_a_winner_only_without_overlap() {
    let verdict = |figure, epochd: &[f64], etcd: &[f64]| {
        report(figure, epochd, etcd).tables()[0].rows[0][3..5].join(" ")
    };
    let high = [30.0, 90.0, 20.0];
    let low = [10.0, 12.0, 11.0];
    assert_eq!(
        verdict(Figure::RATE, &high, &low),
        "2.73 (1.82 to 7.50) epochd"
    );
    assert_eq!(
        verdict(Figure::P99, &high, &low),
        "2.73 (1.82 to 7.50) etcd"
    );
    assert_eq!(
        verdict(Figure::P99, &low, &high),
        "0.37 (0.13 to 0.55) epochd"
    );
    assert_eq!(verdict(Figure::RATE, &high, &[9.0, 21.0]), "2.00 unclear");
    assert_eq!(verdict(Figure::RATE, &[30.0], &[10.0]), "3.00 unclear");
}

#[test]
fn each_ratio_stands_beside_its_rival_and_version() {
    let mut report = report(Figure::RATE, &[], &[]);
    report.setup.postgres = Some("15.1".to_owned());
    let [epochd, etcd, postgres] =
        [6.0, 2.0, 12.0].map(|rate| findings(Figure::RATE, &[rate, rate]));
    report.add(
        Shape::Acquire,
        epochd,
        [etcd, postgres, Findings::default()],
    );
    let [_, postgres, shape] = <[Table; 3]>::try_from(report.tables()).unwrap();
    assert!(postgres.title.ends_with("by PostgreSQL 15.1"));
    assert_eq!(
        postgres.rows[0][3..],
        ["0.50 (0.50 to 0.50)", "PostgreSQL", "6", "12"]
    );
    assert_eq!(
        shape.header[3..],
        ["etcd 3.5", "ratio", "PostgreSQL 15.1", "ratio"]
    );
    assert_eq!(shape.rows[0][3..], ["2", "3.00", "12", "0.50"]);
    assert_eq!(json!(report)["results"][0]["postgres_ratio"], 0.5);
}

#[test]
fn the_scorecard_compares_a_job_with_the_lease_table_that_has_no_standby() {
    let [epochd, rivals @ ..] = [[8.0, 9.0], [1.0, 1.0], [5.0, 5.0], [4.0, 3.0]].map(|times| {
        let mut findings = Findings::default();
        findings.add("Python, 1 worker", times.map(|time| (Figure::P50, time)));
        findings
    });
    let mut report = Report::new(Setup::default());
    report.add(Shape::Job, epochd, rivals);
    let expected = [
        "8.50 (8 to 9)",
        "PostgreSQL alone",
        "3.50 (3 to 4)",
        "2.43 (2.00 to 3.00)",
    ];
    assert_eq!(report.tables()[0].rows[0][3..], expected);
    let row = &json!(report)["results"][0];
    assert_eq!(row["postgres_alone_ratio_range"], json!([2.0, 3.0]));
    assert!(report.html().contains("Scorecard"));
}

#[test]
fn each_form_of_a_job_is_compared_with_etcd_and_with_the_baseline() {
    let (mut epochd, mut etcd) = (Findings::default(), Findings::default());
    for (form, ms) in JobForm::ALL.into_iter().zip([10.0, 8.0, 5.0, 2.0]) {
        let case = form.case("Python, 1 worker");
        epochd.add(&case, [(Figure::P50, ms), (Figure::RATE, 1e3 / ms)]);
        etcd.add(&case, [(Figure::P50, 4.0), (Figure::RATE, 250.0)]);
    }
    let mut report = Report::new(Setup::default());
    let rivals = [etcd, Findings::default(), Findings::default()];
    report.add(Shape::Job, epochd, rivals);
    let rows = report.jobs().unwrap().rows;
    let rows: Vec<_> = rows.iter().map(|row| row[1..6].join(" | ")).collect();
    let expected = [
        "etcd, token column | 4 | 250 | - | -",
        "token column | 2 | 500 | 2.00 | 0.20",
        "verified in one statement | 5 | 200 | 0.80 | 0.50",
        "verified in a transaction | 8 | 125 | 0.50 | 0.80",
        "baseline, verified in a transaction | 10 | 100 | 0.40 | -",
    ];
    assert_eq!(rows, expected);
    assert!(report.html().contains("A whole job"));
}

#[test]
fn json_has_every_repetition_and_no_ratio_to_zero() {
    let report = report(Figure::RATE, &[3.0, 1.0, 2.0], &[0.0]);
    let expected = json!([{
        "shape": "acquire", "case": "2 clients", "figure": "rate", "unit": "1/s", "better": "higher",
        "ratio": null,
        "epochd": { "median": 2.0, "min": 1.0, "max": 3.0, "values": [3.0, 1.0, 2.0] },
        "etcd": { "median": 0.0, "min": 0.0, "max": 0.0, "values": [0.0] },
    }]);
    assert_eq!(json!(report)["results"], expected);
}

#[test]
fn an_advantage_points_right_if_epochd_is_better() {
    let bar = |figure| {
        let bars = report(figure, &[4.0], &[1.0]).advantages(Rival::Etcd);
        (bars[0].left, bars[0].width)
    };
    assert_eq!(bar(Figure::RATE), (50.0, 25.0));
    assert_eq!(bar(Figure::P99), (25.0, 25.0));
}

#[test]
fn the_page_escapes_what_programs_and_people_wrote() {
    let markup = "<b>bold</b>";
    let mut report = report(Figure::RATE, &[2.0], &[1.0]);
    report.setup.command = markup.to_owned();
    report.setup.etcd = Some(markup.to_owned());
    report.notes.push(markup.to_owned());
    report.failures.push(markup.to_owned());
    let page = report.html();
    assert!(!page.contains("<b>"));
    assert!(page.matches("&#60;b&#62;bold").count() >= 4);
}
