//! Parses the commands of a script. `tests/scenarios/README.md` describes the language.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;

use epoch_core::{Epoch, Holder, IntentId, OpenId, Principal, RequestId, Scope, SessionId};
use uuid::Uuid;

use super::trust;
use crate::commands::{
    Acquire, AcquireMany, AddToken, CancelWait, ClearTask, Close, EndDelay, EndWait, Expire,
    GivenUp, GrantPermission, Open, RaiseFormat, Release, RemoveToken, Resume, Revoke,
    RevokePermission, SetLimits, Transfer, TransferLeader, WriteRecord,
};
use crate::tests::CheckResult;
use crate::tests::golden::{attempt, forgotten};
use crate::{
    Command, Format, GrantTerms, IntentDigest, Limits, LockDelay, Metadata, Permission, Prefix,
    RecordTtl, Scopes, SessionKey, SetId, State, TokenHash, TokenLabel, Ttl, Value, Verb, Verbs,
    Wait, Wanted, WantedRef,
};

/// A verb, positional words, and `name=value` arguments.
pub(super) struct ScriptLine<'a> {
    pub(super) verb: &'a str,
    words: VecDeque<&'a str>,
    named: BTreeMap<&'a str, &'a str>,
}

impl<'a> ScriptLine<'a> {
    pub(super) fn parse(text: &'a str) -> CheckResult<Self> {
        let mut words: VecDeque<_> = text.split_whitespace().collect();
        let verb = words.pop_front().ok_or("an empty line")?;
        let named = words.iter().filter_map(|word| word.split_once('='));
        let named = named.collect();
        words.retain(|word| !word.contains('='));
        Ok(Self { verb, words, named })
    }

    pub(super) fn word(&mut self, what: &str) -> CheckResult<&'a str> {
        let next = self.words.pop_front();
        next.ok_or_else(|| format!("{} needs {what}", self.verb))
    }

    pub(super) fn optional(&mut self, name: &str) -> Option<&'a str> {
        self.named.remove(name)
    }

    pub(super) fn required(&mut self, name: &str) -> CheckResult<&'a str> {
        let value = self.optional(name);
        value.ok_or_else(|| format!("{} needs {name}=", self.verb))
    }

    /// Fails on unused arguments, so that a typo does not go unnoticed.
    pub(super) fn end(&self) -> CheckResult<()> {
        let Self { words, named, .. } = self;
        let all_used = words.is_empty() && named.is_empty();
        ensure!(all_used, "unknown arguments: {words:?} {named:?}");
        Ok(())
    }

    fn flag(&mut self, name: &str) -> bool {
        let found = self.words.iter().position(|word| *word == name);
        found.is_some_and(|at| self.words.remove(at).is_some())
    }

    pub(super) fn scope(&mut self) -> CheckResult<Scope> {
        scope(self.word("a scope")?)
    }

    /// Parses a scope, `any=A,B`, or `stored=A,B`, which names that set by its id.
    fn wanted(&mut self) -> CheckResult<WantedRef> {
        let set = |list: &str| epoch_core::ScopeSet::parse(list.split(',')).map_err(text);
        Ok(match (self.optional("any"), self.optional("stored")) {
            (Some(list), _) => WantedRef::Given(Wanted::Any(set(list)?)),
            (None, Some(list)) => WantedRef::StoredSet(SetId::of(&set(list)?)),
            (None, None) => self.scope()?.into(),
        })
    }

    pub(super) fn epoch(&mut self) -> CheckResult<Epoch> {
        epoch(self.word("an epoch")?)
    }

    fn request_id(&mut self) -> CheckResult<RequestId> {
        let id = number(self.required("id")?)?;
        RequestId::new(id).map_err(text)
    }

    pub(super) fn principal(&mut self) -> CheckResult<Principal> {
        principal(self.word("a principal")?)
    }

    pub(super) fn by(&mut self) -> CheckResult<Option<Principal>> {
        self.optional("by").map(principal).transpose()
    }

    fn prefix(&mut self) -> CheckResult<Prefix> {
        Prefix::parse(self.optional("prefix").unwrap_or("")).map_err(text)
    }

    /// Parses `token=7` as a token whose hash has 7 in every byte.
    pub(super) fn token(&mut self) -> CheckResult<TokenHash> {
        Ok(TokenHash([byte(self.required("token")?)?; 32]))
    }

    fn limit(&mut self, name: &str) -> CheckResult<Option<u32>> {
        let limit = self.optional(name).map(number).transpose()?;
        limit.map(u32::try_from).transpose().map_err(text)
    }

    fn terms(&mut self) -> CheckResult<GrantTerms> {
        let delay = self.optional("delay").map_or(Ok(0), milliseconds)?;
        let metadata = self.optional("metadata").unwrap_or("");
        Ok(GrantTerms {
            lock_delay: LockDelay::from_ms(delay).map_err(text)?,
            metadata: Metadata::new(metadata).map_err(text)?,
        })
    }
}

/// A script's names for its sessions.
#[derive(Debug, Default)]
pub(in crate::tests) struct SessionNames {
    pub(in crate::tests) ids: BTreeMap<String, SessionId>,
    /// The first name of each session, for output.
    by_key: BTreeMap<SessionKey, String>,
    open_ids: BTreeMap<String, OpenId>,
}

impl SessionNames {
    pub(super) fn opened(&mut self, name: &str, session: SessionId) {
        let first_name = self.by_key.entry(SessionKey::from(&session));
        first_name.or_insert_with(|| name.to_owned());
        self.ids.insert(name.to_owned(), session);
    }

    pub(super) fn name(&self, session: SessionKey) -> &str {
        &self.by_key[&session]
    }

    fn open_id(&mut self, name: &str) -> OpenId {
        let next = u128::try_from(self.open_ids.len()).unwrap() + 1;
        let id = OpenId(Uuid::from_u128(next));
        *self.open_ids.entry(name.to_owned()).or_insert(id)
    }

    pub(super) fn session(&self, name: &str) -> CheckResult<SessionId> {
        let session = self.ids.get(name).copied();
        session.ok_or_else(|| format!("{name} has not opened a session"))
    }

    fn of(&self, line: &mut ScriptLine<'_>) -> CheckResult<SessionId> {
        self.session(line.word("a session")?)
    }

    pub(super) fn command(
        &mut self,
        mut line: ScriptLine<'_>,
        state: &State,
        wall_ms: u64,
    ) -> CheckResult<Command> {
        let command = match line.verb {
            "open" => self.open(&mut line)?,
            "close" => Command::Close(Close {
                session: self.of(&mut line)?,
                stalled: line.flag("stalled"),
            }),
            "expire" => Command::Expire(Expire {
                session: SessionKey::from(&self.of(&mut line)?),
                stalled: line.flag("stalled"),
            }),
            "acquire" => Command::Acquire(Acquire {
                session: self.of(&mut line)?,
                wanted: line.wanted()?,
                request_id: line.request_id()?,
                terms: line.terms()?,
                wait: wait(&mut line)?,
                reissue: line.flag("reissue"),
            }),
            "acquire-many" => {
                let session = self.of(&mut line)?;
                let scopes = line
                    .words
                    .drain(..)
                    .map(scope)
                    .collect::<CheckResult<_>>()?;
                Command::AcquireMany(AcquireMany {
                    scopes: Scopes::new(scopes).map_err(text)?,
                    session,
                    request_id: line.request_id()?,
                    terms: line.terms()?,
                })
            }
            "cancel-wait" => Command::CancelWait(CancelWait {
                session: self.of(&mut line)?,
                scope: line.words.pop_front().map(scope).transpose()?,
                request_id: line.request_id()?,
            }),
            "end-wait" => Command::EndWait(EndWait {
                session: SessionKey::from(&self.of(&mut line)?),
                request_id: line.request_id()?,
            }),
            "end-delay" => Command::EndDelay(EndDelay {
                scope: line.scope()?,
                epoch: line.epoch()?,
            }),
            "transfer" => Command::Transfer(Transfer {
                session: self.of(&mut line)?,
                scope: line.scope()?,
                epoch: line.epoch()?,
                to: self.session(line.required("to")?)?.hash(),
            }),
            "resume" => self.resume(&mut line)?.into(),
            "release" => Command::Release(Release {
                session: self.of(&mut line)?,
                scope: line.scope()?,
                epoch: line.epoch()?,
                unclaimed: line.flag("unclaimed"),
            }),
            "revoke" => Command::Revoke(Revoke {
                scope: line.scope()?,
                epoch: line.words.pop_front().map(epoch).transpose()?,
                by: line.by()?,
            }),
            "transfer-leader" => Command::TransferLeader(TransferLeader {
                node: number(line.word("a node")?)?,
                by: line.by()?,
            }),
            "permit" | "forbid" | "add-token" | "remove-token" | "set-limits" => {
                operator_command(&mut line)?
            }
            "clear-task" => clear_task(&mut line)?,
            "sweep" => crate::commands::Sweep.into(),
            "begin-history" => crate::commands::BeginHistory.into(),
            "raise-format" => Command::RaiseFormat(RaiseFormat {
                to: Format(byte(line.word("a format")?)?),
                by: line.by()?,
            }),
            "put-rule" | "remove-rule" | "fetched" => super::identity::command(&mut line)?,
            "put" | "delete" => self.write(&mut line)?,
            verb => match trust::command(&mut line, state, wall_ms)? {
                Some(command) => command,
                None => return Err(format!("unknown command {verb}")),
            },
        };
        line.end()?;
        Ok(command)
    }

    fn open(&mut self, line: &mut ScriptLine<'_>) -> CheckResult<Command> {
        let name = line.word("a name")?;
        let stall = line.optional("stall").map(milliseconds).transpose()?;
        let holder_key = line.optional("key").map(byte).transpose()?;
        Ok(Command::Open(Open {
            open_id: self.open_id(line.optional("open-id").unwrap_or(name)),
            holder: Holder::parse(line.optional("holder").unwrap_or(name)).map_err(text)?,
            ttl: Ttl::from_ms(milliseconds(line.optional("ttl").unwrap_or("10s"))?)
                .map_err(text)?,
            stall_limit: stall.map(Ttl::from_ms).transpose().map_err(text)?,
            principal: line.optional("principal").map(principal).transpose()?,
            holder_key: holder_key.map(|byte| [byte; 32]),
            attempt: match line.optional("task") {
                Some(task) => {
                    let terms = attempt(task, number(line.required("attempt")?)?);
                    Some(match line.flag("forget") {
                        true => forgotten(terms),
                        false => terms,
                    })
                }
                None => None,
            },
        }))
    }

    pub(super) fn resume(&self, line: &mut ScriptLine<'_>) -> CheckResult<Resume> {
        let step = line.required("step")?;
        let beside_from = line.optional("beside-from").unwrap_or(step);
        let given_up = line.optional("given-up").into_iter();
        let given_up = given_up.flat_map(|list| list.split(',')).map(str::parse);
        let given_up = given_up.collect::<Result<_, _>>().map_err(text)?;
        let attempt = line.optional("attempt").map(str::parse).transpose();
        let holder = line.optional("holder").map(Holder::parse).transpose();
        Ok(Resume {
            session: self.of(line)?,
            scope: line.scope()?,
            first_epoch: line.epoch()?,
            request_id: line.request_id()?,
            step: step.parse().map_err(text)?,
            attempt: attempt.map_err(text)?,
            beside_from: beside_from.parse().map_err(text)?,
            given_up: GivenUp::new(given_up).map_err(text)?,
            holder: holder.map_err(text)?,
            metadata: line
                .optional("metadata")
                .map(Metadata::new)
                .transpose()
                .map_err(text)?,
        })
    }

    fn write(&mut self, line: &mut ScriptLine<'_>) -> CheckResult<Command> {
        let value = match line.verb {
            "put" => Some(value(line.required("value")?)?),
            _ => None,
        };
        let intent = line.optional("intent").map(IntentId::parse);
        let intent = intent.transpose().map_err(text)?;
        let ttl = line.optional("ttl").map(milliseconds).transpose()?;
        let expected = line.optional("expect").map(stamp);
        let id = line.optional("id").map(number).transpose()?;
        Ok(Command::WriteRecord(WriteRecord {
            request_id: id.map(RequestId::new).transpose().map_err(text)?,
            session: self.of(line)?,
            scope: line.scope()?,
            epoch: line.epoch()?,
            is_call_id: intent
                .as_ref()
                .is_some_and(|id| id.as_str().starts_with("call-")),
            ttl: ttl.map(RecordTtl::from_ms).transpose().map_err(text)?,
            intent: intent.map(|id| IntentDigest::of(&id, value.as_ref())),
            value,
            expected_revision: expected.transpose()?,
        }))
    }
}

fn clear_task(line: &mut ScriptLine<'_>) -> CheckResult<Command> {
    let name = line.word("a task")?.parse().map_err(text)?;
    let owner = line.optional("principal").map(principal).transpose()?;
    Ok(Command::ClearTask(ClearTask {
        by: line.by()?,
        task: crate::TaskKey::new(owner.as_ref(), &name),
        name,
    }))
}

fn operator_command(line: &mut ScriptLine<'_>) -> CheckResult<Command> {
    let by = line.by()?;
    let principal = line.principal()?;
    Ok(match line.verb {
        "permit" => Command::GrantPermission(GrantPermission {
            by,
            permission: Permission {
                principal,
                verbs: verbs(line.word("verbs")?)?,
                prefix: line.prefix()?,
            },
        }),
        "forbid" => Command::RevokePermission(RevokePermission {
            by,
            principal,
            prefix: line.prefix()?,
        }),
        "add-token" => Command::AddToken(AddToken {
            by,
            principal,
            label: label(line.word("a label")?)?,
            hash: line.token()?,
            expires_ms: match line.optional("expires") {
                Some(ms) => NonZeroU64::new(number(ms)?),
                None => None,
            },
        }),
        "remove-token" => Command::RemoveToken(RemoveToken {
            by,
            principal,
            label: label(line.word("a label")?)?,
        }),
        _ => Command::SetLimits(SetLimits {
            by,
            principal,
            limits: Limits {
                sessions: line.limit("sessions")?,
                grants: line.limit("grants")?,
                waits: line.limit("waits")?,
                requests_per_second: line.limit("rate")?,
                record_bytes: line.limit("record-bytes")?.map(u64::from),
                tasks: line.limit("tasks")?,
                drill: line.limit("drill")?,
            },
        }),
    })
}

fn principal(word: &str) -> CheckResult<Principal> {
    Principal::parse(word).map_err(text)
}

fn label(word: &str) -> CheckResult<TokenLabel> {
    TokenLabel::parse(word).map_err(text)
}

/// Parses a list such as `acquire,read`.
fn verbs(word: &str) -> CheckResult<Verbs> {
    let verbs = word.split(',').map(verb).collect::<CheckResult<Vec<_>>>()?;
    Verbs::new(verbs).map_err(text)
}

pub(super) fn verb(word: &str) -> CheckResult<Verb> {
    Verb::parse(word).ok_or_else(|| format!("{word:?} is not a verb"))
}

pub(super) fn byte(word: &str) -> CheckResult<u8> {
    u8::try_from(number(word)?).map_err(text)
}

/// Parses a record's value. It is either literal text, or a repetition: `4096xZ` means the letter Z
/// 4,096 times.
fn value(word: &str) -> CheckResult<Value> {
    let many = word.split_once('x').and_then(|(count, letter)| {
        let count: usize = count.parse().ok()?;
        Some(letter.repeat(count))
    });
    let bytes = many.unwrap_or_else(|| word.to_owned());
    Value::new(bytes.as_bytes()).map_err(text)
}

fn scope(word: &str) -> CheckResult<Scope> {
    Scope::parse(word).map_err(text)
}

fn epoch(word: &str) -> CheckResult<Epoch> {
    Epoch::new(stamp(word)?).map_err(text)
}

/// Parses `1000+1`: the milliseconds, and the count within that millisecond.
fn stamp(word: &str) -> CheckResult<u64> {
    match word.split_once('+') {
        Some((ms, count)) => Ok((number(ms)? << 10) + number(count)?),
        None => number(word),
    }
}

fn wait(line: &mut ScriptLine<'_>) -> CheckResult<Wait> {
    let ms = line.optional("wait").map_or(Ok(0), milliseconds)?;
    Wait::from_ms(ms).map_err(text)
}

/// Parses a duration such as `10s` or `1500ms`.
fn milliseconds(word: &str) -> CheckResult<u64> {
    match (word.strip_suffix("ms"), word.strip_suffix('s')) {
        (Some(ms), _) => number(ms),
        (None, Some(seconds)) => Ok(number(seconds)? * 1_000),
        (None, None) => Err(format!("{word:?} is not a duration")),
    }
}

pub(super) fn number(word: &str) -> CheckResult<u64> {
    word.parse()
        .map_err(|_no| format!("{word:?} is not a number"))
}

pub(super) fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
