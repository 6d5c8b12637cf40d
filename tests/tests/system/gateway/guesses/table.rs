//! Reads `tests/guesses.txt`, whose first lines explain it.

use anyhow::{Context as _, Result, bail, ensure};
use serde::Serialize;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guesses.txt");

/// The name of each route and tool, and its settings.
pub(super) const ROUTES: [(&str, &str); 5] = [
    ("plain", ""),
    ("digest", "intent = '{digest}'"),
    ("stored", "done = 'failed'"),
    ("listed", "not_done = [400, 503, -32050, 'isError']"),
    ("keyed", ""),
];

/// One line of the table, to be run over one transport. The expected results are not passed to a
/// caller.
#[derive(Serialize)]
pub(super) struct Row {
    /// The row's id, such as `line-70-http`. It is part of each call's content, and names the task.
    pub(super) id: String,
    pub(super) is_tool: bool,
    pub(super) has_task: bool,
    pub(super) route: String,
    pub(super) attempts: Vec<Vec<Block>>,
    #[serde(skip)]
    pub(super) answers: Vec<String>,
    #[serde(skip)]
    pub(super) told: Vec<String>,
    #[serde(skip)]
    pub(super) effects: Vec<String>,
}

/// The calls of one grant.
#[derive(Serialize)]
pub(super) struct Block {
    pub(super) scope: String,
    pub(super) calls: Vec<Call>,
}

#[derive(Serialize)]
pub(super) struct Call {
    pub(super) content: String,
    /// The call's intent. The value `task` stands for the task's intent.
    pub(super) intent: Option<String>,
    pub(super) header: Option<(String, String)>,
    pub(super) loses_request: bool,
    pub(super) loses_answer: bool,
}

/// The rows for these kinds of callers.
pub(super) fn rows(wanted: &[&str]) -> Result<Vec<Row>> {
    let table = std::fs::read_to_string(TABLE)?;
    let mut rows = Vec::new();
    let mut stage = None;
    for (line, number) in table.lines().zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let place = || format!("line {number} of {TABLE}");
        if let Some(heading) = line.strip_prefix('[') {
            let [callers, job, route] = cells(heading.trim_end_matches(']')).with_context(place)?;
            let is_known = ["all", "guessing"].contains(&callers)
                && ["grants", "task"].contains(&job)
                && ROUTES.iter().any(|(name, _)| *name == route);
            ensure!(is_known, "{} has an unknown word", place());
            stage = Some((callers, job, route));
            continue;
        }
        let (callers, job, route) = stage.with_context(place)?;
        let [over, calls, answers, told, effects] = cells(line).with_context(place)?;
        let transports = match over {
            "both" => vec!["http", "tool"],
            "http" | "tool" => vec![over],
            _ => bail!("{} has the unknown transport {over:?}", place()),
        };
        if !wanted.contains(&callers) {
            continue;
        }
        for over in transports {
            let id = format!("line-{number}-{over}");
            let is_tool = over == "tool";
            rows.push(Row {
                attempts: attempts(&id, calls),
                id,
                is_tool,
                has_task: job == "task",
                route: route.to_owned(),
                answers: words(answers, is_tool),
                told: words(told, is_tool),
                effects: words(effects, is_tool),
            });
        }
    }
    Ok(rows)
}

fn cells<const COUNT: usize>(line: &str) -> Option<[&str; COUNT]> {
    let cells: Vec<_> = line.split('|').map(str::trim).collect();
    cells.try_into().ok()
}

fn words(cell: &str, is_tool: bool) -> Vec<String> {
    let choose = |word: &str| {
        let (http, tool) = word.split_once('/').unwrap_or((word, word));
        if is_tool { tool } else { http }.to_owned()
    };
    cell.split_whitespace().map(choose).collect()
}

fn attempts(id: &str, calls: &str) -> Vec<Vec<Block>> {
    let blocks = |attempt: &str| {
        let mut blocks = Vec::new();
        for (index, in_scope) in attempt.split(" ; ").enumerate() {
            blocks.extend(in_scope.split(" , ").map(|block| Block {
                scope: format!("jobs/{id}/{index}"),
                calls: block.split(' ').map(|word| call(id, word)).collect(),
            }));
        }
        blocks
    };
    calls.split(" - ").map(blocks).collect()
}

fn call(id: &str, word: &str) -> Call {
    let bare = word.trim_matches(['?', ']']);
    let (bare, header) = bare.split_once('[').unwrap_or((bare, ""));
    let (content, intent) = bare.split_once(':').unwrap_or((bare, ""));
    let header = header.split_once('=');
    Call {
        content: content.to_owned(),
        intent: match intent {
            "" => None,
            "task" => Some(intent.to_owned()),
            _ => Some(format!("{id}-{intent}")),
        },
        header: header.map(|(name, value)| (name.to_owned(), value.to_owned())),
        loses_request: word.starts_with('?'),
        loses_answer: word.ends_with('?'),
    }
}
