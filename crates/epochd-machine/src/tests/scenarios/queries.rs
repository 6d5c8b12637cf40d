//! The lines of a script that read the state.

use epoch_core::{Holder, SessionId};

use super::language::{ScriptLine, number, verb};
use super::script::Scenario;
use super::text::{seconds, stall, stamp};
use super::trust;
use crate::tests::{CheckResult, named};
use crate::{ScopeState, SessionItem, SessionKey, SessionState};

impl Scenario {
    /// Runs a query, and returns its output. Returns `None` if the line is not a query.
    pub(super) fn query(&self, line: &mut ScriptLine<'_>) -> CheckResult<Option<Vec<String>>> {
        let state = &self.machine.state;
        let mut lines = match line.verb {
            "counts" => {
                let counts = state.counts();
                vec![format!(
                    "sessions {}, grants {}, waits {}, rows {}, spent ids {}, records {}",
                    counts.sessions,
                    counts.grants,
                    counts.waits,
                    counts.rows,
                    counts.spent,
                    counts.records
                )]
            }
            "list" => {
                let holder = line.optional("holder").map(Holder::parse).transpose();
                let holder = named("holder", holder)?;
                let prefix = line.optional("prefix").unwrap_or("");
                let page = state.list(prefix, holder.as_ref(), None, 100);
                page.items.iter().map(|scope| self.scope(scope)).collect()
            }
            "delayed" => {
                let page = state.list_delayed(line.optional("prefix").unwrap_or(""), None, 100);
                page.items.iter().map(|scope| self.scope(scope)).collect()
            }
            "scope" => vec![self.scope(&state.scope(&line.scope()?, 100))],
            "session" => self.session(self.names.session(line.word("a session")?)?),
            "certify" => {
                let session = self.names.session(line.word("a session")?)?;
                match state.current_grant(&line.scope()?, &session, line.epoch()?) {
                    Ok(grant) => vec![self.names.grant(&grant)],
                    Err(refusal) => vec![super::text::refusal(&refusal)],
                }
            }
            "follow" => match state.running_step(&self.names.resume(line)?) {
                Ok(grant) => vec![self.names.grant(&grant)],
                Err(refusal) => vec![super::text::refusal(&refusal)],
            },
            "sets" => self.sets(),
            "timers" => self.timers(),
            "record" => self.record(&line.scope()?),
            "records" => {
                let page = state.list_records(line.optional("prefix").unwrap_or(""), None, 100);
                page.items
                    .iter()
                    .map(|(scope, _)| scope.to_string())
                    .collect()
            }
            "room" => state
                .record_owners()
                .map(|owner| {
                    let name = owner.as_ref().map_or("nobody", |owner| owner.as_str());
                    format!(
                        "{name}: {:?} of {}",
                        state.record_usage(owner),
                        state.record_limit(owner)
                    )
                })
                .collect::<Vec<_>>(),
            "time" => vec![state.now_ms().to_string()],
            "issuers" => super::identity::issuers(state),
            "format" => vec![state.format().to_string()],
            "permissions" | "tokens" | "whose" | "limits" | "audit" | "may" => self.access(line)?,
            "keys" | "bundles" | "due" | "needed" | "statements" => {
                trust::query(line, state, self.machine.now_s())?
            }
            _ => return Ok(None),
        };
        if lines.is_empty() {
            lines.push("none".to_owned());
        }
        Ok(Some(lines))
    }

    fn scope(&self, scope: &ScopeState) -> String {
        let name = |hash| {
            let mut sessions = self.machine.state.sessions_after(None);
            let has_hash =
                |(key, row): &(SessionKey, &SessionState)| key.with(row.open_id).hash() == hash;
            self.names.name(sessions.find(has_hash).unwrap().0)
        };
        let mut words = vec![format!("{}:", scope.scope)];
        match &scope.held {
            Some(held) => {
                let epoch = stamp(held.epoch.get());
                let session = name(held.session);
                words.push(format!("{epoch} {session} ({})", held.holder));
                let metadata = held.metadata.as_str();
                words.extend((!metadata.is_empty()).then(|| format!("{metadata:?}")));
            }
            None => words.push(if scope.delayed { "delayed" } else { "free" }.to_owned()),
        }
        let queue: Vec<_> = scope.queue.iter().map(|wait| name(wait.session)).collect();
        match scope.waiting {
            0 => words.join(" "),
            waiting => format!("{}, waiting {waiting} {}", words.join(" "), queue.join(" ")),
        }
    }

    fn session(&self, id: SessionId) -> Vec<String> {
        let state = &self.machine.state;
        let Some(session) = state.session(&id) else {
            return vec!["gone".to_owned()];
        };
        let ttl = seconds(session.ttl.ms());
        let stall = stall(session.stall_limit);
        let mut lines = vec![format!("{}, ttl {ttl}{stall}", session.holder)];
        let page = state.session_page(&id, None, 100).unwrap();
        lines.extend(page.items.iter().map(|item| match item {
            SessionItem::Grant(grant) => format!("grant {}", self.names.grant(grant)),
            SessionItem::Wait {
                wanted,
                request_id,
                ahead,
            } => format!("waits for {wanted} id={request_id}, {ahead} ahead"),
        }));
        lines
    }

    fn record(&self, scope: &epoch_core::Scope) -> Vec<String> {
        self.machine
            .state
            .record(scope)
            .map(|record| {
                let value = match record.value.as_ref().map(|value| value.as_bytes()) {
                    Some(long) if long.len() > 40 => format!("{} bytes", long.len()),
                    Some(short) => format!("{:?}", String::from_utf8_lossy(short)),
                    None => "removed".to_owned(),
                };
                let revision = stamp(record.revision.get());
                let epoch = stamp(record.epoch.get());
                let intents = record.intents.len();
                let until = record
                    .expires_ms
                    .map_or(String::new(), |ms| format!(", until {ms}"));
                format!("{value} revision {revision} by {epoch}, intents {intents}{until}")
            })
            .into_iter()
            .collect()
    }

    fn sets(&self) -> Vec<String> {
        let state = &self.machine.state;
        let sets = state
            .rows
            .sets
            .keys()
            .filter_map(|id| state.stored_set(*id));
        itertools::sorted(sets.map(|set| itertools::join(set.scopes(), ","))).collect()
    }

    /// Returns the waits and lock delays that a new leader starts timers for.
    fn timers(&self) -> Vec<String> {
        let state = &self.machine.state;
        let waits = state.waits().map(|(session, id, wait)| {
            let name = self.names.name(session);
            let scope = state.wait(session, id).unwrap();
            format!("wait: {scope} {name} id={id} for {}", seconds(wait.ms()))
        });
        let delays = state.delays().map(|(scope, epoch, delay)| {
            let epoch = stamp(epoch.get());
            format!("delay: {scope} {epoch} for {}", seconds(delay.ms()))
        });
        waits.chain(delays).collect()
    }

    /// Permissions, tokens, limits and audit records.
    fn access(&self, line: &mut ScriptLine<'_>) -> CheckResult<Vec<String>> {
        let state = &self.machine.state;
        let mut lines = Vec::new();
        match line.verb {
            "permissions" => {
                for permission in state.permissions(None, 1_000).items {
                    lines.push(format!(
                        "{}: {} on {:?}",
                        permission.principal, permission.verbs, permission.prefix
                    ));
                }
            }
            "tokens" => lines.extend(state.tokens(&line.principal()?).map(|token| {
                let until = token.expires_ms.map(|ms| format!(", until {ms}"));
                let until = until.unwrap_or_default();
                format!("{} since {}{until}", token.label, token.created_ms)
            })),
            "whose" => {
                let now_ms = number(line.required("at")?)?;
                let principal = state.principal_of_token(&line.token()?, now_ms);
                lines.extend(principal.map(ToString::to_string));
            }
            "limits" => {
                let principal = line.principal()?;
                lines.push(format!("{:?}", state.limits(&principal)));
                lines.push(format!("{:?}", state.usage(&principal)));
            }
            "audit" => lines.extend(state.audit(None, 1_000).items.iter().rev().map(|record| {
                let by = record.principal.as_ref().map_or("nobody", |by| by.as_str());
                let refused = record
                    .refused
                    .map_or(String::new(), |why| format!(": {why}"));
                let action = record.action.as_str();
                let target = record.target.as_str();
                let when = format!(
                    "{} at {}, index {}",
                    record.number, record.time_ms, record.index
                );
                format!("{when}: {by} {action} {target}{refused}")
            })),
            _ => {
                let principal = line.principal()?;
                let verb = verb(line.word("a verb")?)?;
                let may = state.allows(Some(&principal), verb, &line.scope()?);
                lines.push(if may { "yes" } else { "no" }.to_owned());
            }
        }
        Ok(lines)
    }
}
