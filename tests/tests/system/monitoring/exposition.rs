//! Parses the series in a `/metrics` reply, and checks PromQL queries against them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};

/// Prometheus adds these labels to every series. Their values are the operator's choice.
const SCRAPE_LABELS: [&str; 2] = ["job", "instance"];

/// For each metric, the values of each label.
#[derive(Debug)]
pub(super) struct Exposition(BTreeMap<String, BTreeMap<String, BTreeSet<String>>>);

/// The labels and values in `a="1",b=~"2|3"`.
fn pairs(list: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = list.split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(label, value)| {
        (
            label.trim_matches([' ', '!']),
            value.trim_matches(['~', '"']),
        )
    })
}

/// Splits `text`, which starts with a bracket, into the part up to `close` and the rest.
fn bracketed(text: &str, close: char) -> Result<(&str, &str)> {
    let inside = text.trim_start().get(1..).unwrap_or_default();
    inside.split_once(close).context("an open bracket")
}

impl Exposition {
    pub(super) fn parse(scraped: &str) -> Result<Self> {
        let mut all = Self(BTreeMap::from([("up".to_owned(), BTreeMap::new())]));
        let is_series = |line: &&str| !line.is_empty() && !line.starts_with('#');
        for line in scraped.lines().filter(is_series) {
            let (name, rest) = line.split_at(line.find(['{', ' ']).context("no value")?);
            let labels = all.0.entry(name.to_owned()).or_default();
            if !rest.starts_with('{') {
                continue;
            }
            for (label, value) in pairs(bracketed(rest, '}')?.0) {
                let values = labels.entry(label.to_owned()).or_default();
                values.insert(value.to_owned());
            }
        }
        Ok(all)
    }

    /// Checks every metric, label and label value in a query, and that its result has the labels
    /// that a legend or an annotation shows. This parser knows only as much PromQL as our queries
    /// use.
    pub(super) fn check<'a>(
        &self,
        query: &str,
        shown: impl IntoIterator<Item = &'a str>,
    ) -> Result<()> {
        let (mut labels, mut grouped) = (BTreeSet::new(), Vec::new());
        // The labels that the outermost aggregation keeps.
        let mut kept = None;
        let mut rest = query;
        while let Some(start) = rest.find(|it: char| it.is_ascii_alphabetic() || it == '[') {
            rest = &rest[start..];
            let length = rest.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
            let word;
            (word, rest) = rest.split_at(length.unwrap_or(rest.len()));
            match word {
                "" => rest = bracketed(rest, ']')?.1,
                "and" | "or" | "unless" => {}
                "by" | "on" => {
                    let list;
                    (list, rest) = bracketed(rest, ')')?;
                    let list: Vec<_> = list.split(',').map(str::trim).collect();
                    grouped.extend(list.clone());
                    if word == "by" && labels.is_empty() {
                        kept.get_or_insert(list);
                    }
                }
                _function if rest.starts_with('(') || rest.starts_with(" by") => {}
                metric => {
                    let mut selector = "";
                    if rest.starts_with('{') {
                        (selector, rest) = bracketed(rest, '}')?;
                    }
                    labels.extend(self.select(metric, selector)?);
                }
            }
        }
        ensure!(!labels.is_empty(), "the query names no metric");
        for label in grouped {
            ensure!(labels.contains(label), "no label {label} to group by");
        }
        let kept = kept.unwrap_or_else(|| labels.into_iter().collect::<Vec<_>>());
        for label in shown {
            ensure!(kept.contains(&label), "the result has no label {label}");
        }
        Ok(())
    }

    /// Checks `metric{selector}`, and returns the metric's labels.
    fn select(&self, metric: &str, selector: &str) -> Result<impl Iterator<Item = &str>> {
        let labels = self.0.get(metric);
        let labels = labels.with_context(|| format!("no metric {metric}"))?;
        for (label, wanted) in pairs(selector).filter(|(it, _)| !SCRAPE_LABELS.contains(it)) {
            let values = labels.get(label);
            let values = values.with_context(|| format!("{metric} has no label {label}"))?;
            for value in wanted.split('|') {
                ensure!(values.contains(value), "{metric} has no {label} {value}");
            }
        }
        Ok(labels.keys().map(String::as_str).chain(SCRAPE_LABELS))
    }
}
