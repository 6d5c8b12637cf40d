use serde_json::json;

use super::*;
use crate::figure::Figure;

fn rates(values: &[f64]) -> Findings {
    let values = values.iter().map(|value| (Figure::RATE, *value));
    Findings::of("2 clients", values)
}

fn report(epochd: &[f64], etcd: &[f64]) -> Report {
    let mut report = Report::new(Setup::default());
    let rivals = BTreeMap::from([(Rival::Etcd, rates(etcd))]);
    report.add(Shape::Acquire, &rates(epochd), &rivals);
    report
}

/// The lines of the report's text, with `|` between the cells.
fn lines(report: &Report) -> Vec<String> {
    let cells = |line: &str| {
        let cells = line.split("  ").map(str::trim);
        let cells: Vec<_> = cells.filter(|cell| !cell.is_empty()).collect();
        cells.join(" | ")
    };
    report.text().lines().map(cells).collect()
}

#[test]
fn a_ratio_divides_the_medians_and_its_range_pairs_the_repetitions() {
    assert_eq!(
        lines(&report(&[30.0, 90.0, 20.0], &[10.0, 12.0, 11.0]))[1],
        "acquire | rate (1/s) | 2 clients | 30 (20 to 90) | 11 (10 to 12) | 2.73 (1.82 to 7.50)"
    );
    assert_eq!(
        lines(&report(&[30.0], &[10.0]))[1],
        "acquire | rate (1/s) | 2 clients | 30 | 10 | 3.00"
    );
}

#[test]
fn each_shape_has_a_table_with_only_its_own_rivals() {
    let mut report = report(&[6.0], &[2.0]);
    let mut epochd = Findings::of("one", [(Figure::RATE, 8.0), (Figure::P50, 5.0)]);
    epochd.add("two", [(Figure::RATE, 9.0)]);
    let lease_table = Findings::of("one", [(Figure::P50, 10.0)]);
    let rivals = BTreeMap::from([(Rival::PostgresAlone, lease_table)]);
    report.add(Shape::Job, &epochd, &rivals);
    let expected = [
        "shape | figure | case | epochd | etcd | ratio",
        "acquire | rate (1/s) | 2 clients | 6 | 2 | 3.00",
        "",
        "shape | figure | case | epochd | PostgreSQL alone | ratio",
        "job | rate (1/s) | one | 8 | - | -",
        "job | rate (1/s) | two | 9 | - | -",
        "job | p50 (ms) | one | 5 | 10 | 0.50",
        "",
    ];
    assert_eq!(lines(&report)[..expected.len()], expected);
}

#[test]
fn json_has_every_repetition_and_no_ratio_to_zero() {
    let report = report(&[3.0, 1.0, 2.0], &[0.0, 4.0, 0.0]);
    let expected = json!([{
        "shape": "acquire", "case": "2 clients", "figure": "rate", "unit": "1/s",
        "epochd": { "median": 2.0, "min": 1.0, "max": 3.0, "values": [3.0, 1.0, 2.0] },
        "etcd": {
            "median": 0.0, "min": 0.0, "max": 4.0, "values": [0.0, 4.0, 0.0],
            "ratio": null, "ratio_range": null,
        },
    }]);
    assert_eq!(json!(report)["results"], expected);
}
