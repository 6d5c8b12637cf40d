//! A recorded history as plain JSON, and changes to its lines. Nothing here uses the checker's code.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use anyhow::Result;
use epochctl_drill::launcher::stdout_of;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

/// A kind of mutation. Its parts are: the checks, of which at least one must fail; a description of
/// the fault; and a function that writes the fault into a history. The function returns `None` if
/// its random choice does not fit.
pub(super) type Kind = (
    &'static str,
    &'static str,
    fn(&Sample, &mut Edit<'_>, &mut StdRng) -> Option<()>,
);

pub(super) struct Sample {
    pub(super) name: String,
    texts: Vec<String>,
    pub(super) lines: Vec<Value>,
    /// The logged grants, in the order of the log. The samples have an answer for each of them.
    pub(super) grants: Vec<Grant>,
}

/// The numbers of the lines about one grant.
pub(super) struct Grant {
    pub(super) epoch: u64,
    pub(super) logged: usize,
    pub(super) answers: Vec<usize>,
    pub(super) releases: Vec<usize>,
    /// Every line that names the grant.
    pub(super) all: Vec<usize>,
    /// The index in `grants` of the scope's next grant.
    next: Option<usize>,
}

/// A field that is a number. 0 if it is absent.
pub(super) fn number(line: &Value, field: &str) -> u64 {
    line[field].as_u64().unwrap_or(0)
}

fn has(line: &Value, fields: &Value) -> bool {
    let mut fields = fields.as_object().into_iter().flatten();
    fields.all(|(name, value)| line[name] == *value)
}

impl Sample {
    pub(super) fn all() -> Result<Vec<Self>> {
        let folder = tempfile::tempdir()?;
        let archive = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/samples/drill-histories.tar.gz"
        );
        let mut tar = Command::new("tar");
        tar.args(["-xzf", archive, "--strip-components=1", "-C"]);
        stdout_of(tar.arg(folder.path()))?;
        let mut samples = Vec::new();
        for file in fs::read_dir(folder.path())? {
            samples.push(Self::parse(&fs::read_to_string(file?.path())?)?);
        }
        samples.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(samples)
    }

    fn parse(text: &str) -> Result<Self> {
        let lines = text.lines().map(serde_json::from_str);
        let lines = lines.collect::<Result<Vec<Value>, _>>()?;
        let mut named = BTreeMap::<_, Vec<_>>::new();
        for (at, line) in lines.iter().enumerate() {
            let key = (line["scope"].as_str(), number(line, "epoch"));
            named.entry(key).or_default().push(at);
        }
        let (mut grants, mut last) = (Vec::<Grant>::new(), BTreeMap::new());
        let logged = lines.iter().enumerate();
        for (logged, line) in logged.filter(|(_, line)| line["kind"] == "granted") {
            let (scope, epoch) = (line["scope"].as_str(), number(line, "epoch"));
            let all = named[&(scope, epoch)].clone();
            let with = |field: &str, value: &str| {
                let found = all.iter().copied().filter(|at| lines[*at][field] == value);
                found.collect::<Vec<_>>()
            };
            let (answers, releases) = (with("outcome", "granted"), with("call", "release"));
            if let Some(before) = last.insert(scope, grants.len()) {
                grants[before].next = Some(grants.len());
            }
            grants.push(Grant {
                epoch,
                logged,
                answers,
                releases,
                all,
                next: None,
            });
        }
        Ok(Self {
            name: lines[0]["drill"].to_string(),
            texts: text.lines().map(str::to_owned).collect(),
            lines,
            grants,
        })
    }

    /// The lines that have these fields.
    pub(super) fn find(&self, fields: &Value) -> Vec<usize> {
        let all = 0..self.lines.len();
        all.filter(|at| has(&self.lines[*at], fields)).collect()
    }

    pub(super) fn any(&self, fields: &Value, random: &mut StdRng) -> Option<usize> {
        self.find(fields).choose(random).copied()
    }

    pub(super) fn grant(&self, random: &mut StdRng) -> Option<&Grant> {
        self.grants.choose(random)
    }

    pub(super) fn next(&self, grant: &Grant) -> Option<&Grant> {
        grant.next.map(|next| &self.grants[next])
    }

    /// Returns two successive grants of a scope, with no fault between them, and with at least one
    /// unused epoch between their epochs.
    pub(super) fn pair(&self, random: &mut StdRng) -> Option<(&Grant, &Grant)> {
        let first = self.grant(random)?;
        let second = self.next(first)?;
        let is_fault = |line: &Value| line["event"] == "fault" || line["event"] == "healed";
        let is_calm = !self.lines[first.logged..second.logged].iter().any(is_fault);
        (is_calm && second.epoch > first.epoch + 1).then_some((first, second))
    }

    /// Like [`pair`](Self::pair), but the two grants belong to different sessions.
    pub(super) fn handover(&self, random: &mut StdRng) -> Option<(&Grant, &Grant)> {
        let session = |grant| self.logged(grant, "session");
        self.pair(random).filter(|(a, b)| session(a) != session(b))
    }

    /// A field of the grant's line in the log.
    pub(super) fn logged(&self, grant: &Grant, field: &str) -> &Value {
        &self.lines[grant.logged][field]
    }

    pub(super) fn at_us(&self, line: usize) -> u64 {
        number(&self.lines[line], "at_us")
    }
}

/// Changes to a sample, by its line numbers.
pub(super) struct Edit<'a> {
    sample: &'a Sample,
    changed: BTreeMap<usize, Option<Value>>,
    added: BTreeMap<usize, Vec<Value>>,
}

/// A copy of `line` with these fields set. A null value removes its field.
pub(super) fn with(line: &Value, fields: &Value) -> Value {
    let mut line = line.as_object().cloned().unwrap_or_default();
    line.extend(fields.as_object().cloned().unwrap_or_default());
    line.retain(|name, value| name == "found" || !value.is_null());
    line.into()
}

impl<'a> Edit<'a> {
    pub(super) fn of(sample: &'a Sample) -> Self {
        Self {
            sample,
            changed: BTreeMap::new(),
            added: BTreeMap::new(),
        }
    }

    /// Sets fields in these lines. Like the other edits, it returns `None` if there is no line to
    /// change.
    pub(super) fn set(&mut self, lines: &[usize], fields: &Value) -> Option<()> {
        for &at in lines {
            let original = || Some(self.sample.lines[at].clone());
            if let Some(line) = self.changed.entry(at).or_insert_with(original) {
                *line = with(line, fields);
            }
        }
        lines.first().map(drop)
    }

    pub(super) fn remove(&mut self, lines: &[usize]) -> Option<()> {
        self.changed.extend(lines.iter().map(|at| (*at, None)));
        lines.first().map(drop)
    }

    /// Adds a copy of a line with other fields, after the line `after` and at its time.
    pub(super) fn copy(&mut self, line: usize, after: usize, fields: &Value) -> Option<()> {
        let (line, at_us) = (self.sample.lines.get(line)?, self.sample.at_us(after));
        let sent_us = line.get("sent_us").map(|_| at_us);
        let line = with(line, &json!({"at_us": at_us, "sent_us": sent_us}));
        let added = self.added.entry(after).or_default();
        added.push(with(&line, fields));
        Some(())
    }

    /// Gives a grant another epoch, in every line that names it.
    pub(super) fn renumber(&mut self, grant: &Grant, epoch: u64) -> Option<()> {
        for &at in &grant.all {
            let found = self.sample.lines[at].get("found").map(|_| epoch);
            let fields = found.map_or(json!({}), |found| json!({"found": found}));
            self.set(&[at], &with(&fields, &json!({"epoch": epoch})));
        }
        grant.all.first().map(drop)
    }

    /// Makes the client get `outcome` instead of the grant, so that it never uses the grant.
    pub(super) fn answer(&mut self, grant: &Grant, outcome: &Value) -> Option<()> {
        let lines = &self.sample.lines;
        let is_used = |at: &usize| lines[*at]["event"] != "logged" && *at != grant.answers[0];
        let used: Vec<_> = grant.all.iter().copied().filter(is_used).collect();
        self.remove(&used);
        let nothing = json!({"epoch": null, "incarnation": null, "position": null});
        self.set(&grant.answers[..1], &nothing);
        self.set(&grant.answers[..1], outcome)
    }

    /// Changes the position in a grant's answers.
    pub(super) fn shift(&mut self, answers: &[usize], field: &str, by: i64) -> Option<()> {
        let position = &self.sample.lines[*answers.first()?]["position"];
        let value = number(position, field).checked_add_signed(by)?;
        let position = with(position, &json!({field: value}));
        self.set(answers, &json!({"position": position}))
    }

    /// A text that is equal for equal edits.
    pub(super) fn summary(&self) -> String {
        json!([self.changed, self.added]).to_string()
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::new();
        for (at, text) in self.sample.texts.iter().enumerate() {
            match self.changed.get(&at) {
                Some(changed) => lines.extend(changed.as_ref().map(Value::to_string)),
                None => lines.push(text.clone()),
            }
            let added = self.added.get(&at).into_iter().flatten();
            lines.extend(added.map(Value::to_string));
        }
        lines.join("\n") + "\n"
    }
}
