//! Runs a script and produces its text with the actual output.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use epoch_core::{OpenId, SessionId};
use uuid::Uuid;

use super::language::{ScriptLine, SessionNames, number};
use crate::tests::load::reloaded;
use crate::tests::machine::TestMachine;
use crate::tests::oracle::{Oracle, Transition};
use crate::tests::{CheckResult, named};
use crate::{Command, Leadership, Outcome, apply};

pub(in crate::tests) struct Scenario {
    pub(in crate::tests) machine: TestMachine,
    pub(in crate::tests) names: SessionNames,
    oracle: Oracle,
    /// Every command so far, with its outcome.
    pub(super) results: Vec<(Command, Outcome)>,
}

impl Scenario {
    pub(super) fn new() -> Self {
        let mut machine = TestMachine::new();
        machine.wall_ms = 0;
        machine.leadership = Leadership { term: 1, node: 1 };
        Self {
            oracle: Oracle::of(&machine.state),
            machine,
            names: SessionNames::default(),
            results: Vec::new(),
        }
    }

    /// Runs `lines`, and returns the result as a fixture for a Rust test.
    pub(in crate::tests) fn after(lines: &[&str]) -> Self {
        let mut scenario = Self::new();
        let output = scenario.run(&lines.join("\n")).unwrap();
        assert!(!output.contains("refused"), "{output}");
        scenario
    }

    /// Returns the script with its indented lines replaced by the actual output.
    pub(super) fn run(&mut self, script: &str) -> CheckResult<String> {
        let mut out = String::new();
        let lines = script.lines().filter(|line| !line.starts_with(' '));
        let lines: Vec<&str> = lines.collect();
        for group in lines.chunk_by(|_, next| next.starts_with("& ")) {
            let first = group[0];
            if let Some(output) = named(first, self.directive(first))? {
                writeln!(out, "{first}").unwrap();
                for line in output {
                    writeln!(out, "  {line}").unwrap();
                }
                continue;
            }
            let commands = group.iter().map(|line| line.trim_start_matches("& "));
            let outcomes = named(first, self.apply(&commands.collect::<Vec<_>>()))?;
            for (line, outcome) in group.iter().zip(&outcomes) {
                writeln!(out, "{line}\n  {}", self.names.outcome(outcome)).unwrap();
            }
            for event in &self.machine.events {
                writeln!(out, "  * {}", self.names.event(event)).unwrap();
            }
        }
        Ok(out)
    }

    /// Returns the output of a line, or `None` if the line is a plain command.
    fn directive(&mut self, text: &str) -> CheckResult<Option<Vec<String>>> {
        if text.is_empty() || text.starts_with('#') {
            return Ok(Some(Vec::new()));
        }
        match text.split_once(' ') {
            Some(("repeat", rest)) => return self.repeat(rest).map(Some),
            Some(("foreign", rest)) => return self.foreign(rest).map(Some),
            _ => {}
        }
        let mut line = ScriptLine::parse(text)?;
        let mut output = Vec::new();
        match line.verb {
            "at" => {
                let time = line.word("a time")?;
                self.machine.knows_time = time != "unknown";
                if self.machine.knows_time {
                    self.machine.wall_ms = number(time)?;
                }
            }
            "leader" => {
                self.machine.leadership = Leadership {
                    term: number(line.required("term")?)?,
                    node: number(line.required("node")?)?,
                };
            }
            "forge" => {
                let name = line.word("a name")?.to_owned();
                let forged = SessionId {
                    open_id: OpenId(Uuid::max()),
                    ..self.names.session(line.required("as")?)?
                };
                self.names.ids.insert(name, forged);
            }
            "nothing" => drop(self.apply(&[])?),
            _ => match self.query(&mut line)? {
                Some(lines) => output = lines,
                None => return Ok(None),
            },
        }
        line.end()?;
        Ok(Some(output))
    }

    fn command(&mut self, text: &str) -> CheckResult<Command> {
        let state = &self.machine.state;
        let wall_ms = self.machine.wall_ms;
        self.names.command(ScriptLine::parse(text)?, state, wall_ms)
    }

    /// Applies the commands as one log entry, and checks it.
    fn apply(&mut self, lines: &[&str]) -> CheckResult<Vec<Outcome>> {
        let commands = lines.iter().map(|text| self.command(text));
        let commands = commands.collect::<CheckResult<Vec<_>>>()?;
        let before = self.machine.state.clone();
        let (entry, batch) = self.machine.next_entry(commands.clone());
        let outcomes = self.machine.apply(commands);
        let after = &self.machine.state;
        let events = &self.machine.events;
        let step = Transition {
            before: &before,
            after,
            entry,
            batch: &batch,
            outcomes: &outcomes,
            events,
        };
        self.oracle.check(&step, &apply)?;

        // A node that starts from a snapshot must get the same result.
        let mut replica = named("reload", reloaded(&before))?;
        let applied = named("replica", apply(&mut replica, entry, &batch))?;
        let now_s = self.machine.now_s();
        let agree = (&applied.outcomes, &applied.events) == (&outcomes, events)
            && (&replica, replica.hash()) == (after, after.hash())
            && replica.due_bundle(now_s) == after.due_bundle(now_s)
            && replica.signing_keys() == after.signing_keys();
        ensure!(agree, "a node that loaded a snapshot got another result");

        for (text, outcome) in lines.iter().zip(&outcomes) {
            if let Outcome::Opened { session, .. } = outcome {
                let name = ScriptLine::parse(text)?.word("a name")?;
                self.names.opened(name, *session);
            }
        }
        let results = batch.commands.into_iter().zip(outcomes.clone());
        self.results.extend(results);
        Ok(outcomes)
    }

    /// Runs a line of the form `FROM..TO COMMAND`. It applies one log entry that has a copy of the
    /// command for each value of `{n}` in the range, and counts the outcomes by kind.
    fn repeat(&mut self, text: &str) -> CheckResult<Vec<String>> {
        let (range, template) = text.split_once(' ').ok_or("repeat needs a command")?;
        let (from, to) = range.split_once("..").ok_or("repeat needs FROM..TO")?;
        let line = |n: u64| template.replace("{n}", &n.to_string());
        let lines: Vec<_> = (number(from)?..=number(to)?).map(line).collect();
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for outcome in self.apply(&lines.iter().map(String::as_str).collect::<Vec<_>>())? {
            let shown = self.names.outcome(&outcome);
            let kind = shown.split_once(": ").map_or(&*shown, |(kind, _)| kind);
            *counts.entry(kind.to_owned()).or_default() += 1;
        }
        let counts = counts.iter().map(|(kind, n)| format!("{n} x {kind}"));
        Ok(counts.collect())
    }

    /// Tries the command in a batch of another term, and in one of another node.
    fn foreign(&mut self, text: &str) -> CheckResult<Vec<String>> {
        let command = self.command(text)?;
        let (entry, mut batch) = self.machine.next_entry(vec![command]);
        self.machine.index = entry.index;
        let Leadership { term, node } = entry.leadership;
        for (term, node) in [(term - 1, node), (term, node + 1)] {
            batch.leadership = Leadership { term, node };
            let mut state = self.machine.state.clone();
            let is_void = apply(&mut state, entry, &batch).is_err() && state == self.machine.state;
            ensure!(is_void, "{batch:?} took effect");
        }
        Ok(vec![crate::ForeignLeadership.to_string()])
    }
}
