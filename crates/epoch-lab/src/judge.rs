//! Turns a history into records, and gives those to the checkers of P1 to P6.
//!
//! A call with an unknown outcome may or may not have taken effect. So it never has to be in the
//! log, and it explains at most one grant there.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Incarnation, Position, Reason};

use crate::entry::{Answer, Entry, Event, LoggedKind, Request};
use crate::history::{History, calls};
use crate::promise::{self, Suspect, Violation, broken};
use crate::record::{
    AdmittedWrite, AnsweredGrant, AppliedEntry, CommittedGrant, KeepaliveAck, LoggedGrant,
    ObservedExpiry,
};

/// What a history shows about one promise.
pub(crate) struct Judged {
    pub(crate) name: &'static str,
    /// How many records the promise was checked on.
    pub(crate) checked: usize,
    /// What those records are.
    pub(crate) unit: &'static str,
    pub(crate) result: Result<(), Violation>,
}

type Checked = (usize, Result<(), Violation>);

pub(crate) fn promises(history: &History) -> [Judged; 6] {
    let all = history.entries.as_slice();
    let lives = all.split(|entry| entry.event == Event::RolledBack);
    let lives: Vec<_> = lives.map(Life::of).collect();
    let in_each_life = |check: fn(&Life<'_>) -> Checked| {
        let add = |(sum, first): Checked, (count, next): Checked| (sum + count, first.and(next));
        lives.iter().map(check).fold((0, Ok(())), add)
    };
    let answers: Vec<_> = lives.iter().flat_map(Life::answered).collect();
    let rising = (answers.len(), promise::unique_and_rising(&answers));
    [
        ("P1 unique and rising", "grants", rising),
        (
            "P2 committed before seen",
            "grants",
            in_each_life(committed),
        ),
        ("P3 exactly one", "acquires", in_each_life(exactly_one)),
        ("P4 provenance", "certificates", in_each_life(provenance)),
        (
            "P5 no late write",
            "writes and barriers",
            no_late_write(all),
        ),
        ("P6 no early loss", "renewals", no_early_loss(all)),
    ]
    .map(|(name, unit, (checked, result))| Judged {
        name,
        checked,
        unit,
        result,
    })
}

/// The part of a history between two rollbacks.
struct Life<'a> {
    entries: &'a [Entry],
    answers: Vec<Received<'a>>,
    /// The log index of each grant. The log's events carry no request ids.
    log: BTreeMap<LoggedGrant, u64>,
    /// The watched parts of the log: from an exclusive start to an exclusive end.
    watched: BTreeMap<(Incarnation, u64), u64>,
}

struct Received<'a> {
    answer: AnsweredGrant,
    position: Position,
    certificate_fault: Option<&'a str>,
}

impl Received<'_> {
    fn as_logged(&self) -> LoggedGrant {
        LoggedGrant {
            request_id: None,
            ..self.answer.grant.clone()
        }
    }
}

impl<'a> Life<'a> {
    fn of(entries: &'a [Entry]) -> Self {
        let (mut log, mut watched) = (BTreeMap::new(), BTreeMap::new());
        for entry in entries {
            match entry.event {
                Event::Logged {
                    kind: LoggedKind::Granted,
                    incarnation,
                    index,
                    ref scope,
                    epoch,
                    session,
                } => {
                    let (scope, request_id) = (scope.clone(), None);
                    log.insert(
                        LoggedGrant {
                            scope,
                            incarnation,
                            epoch,
                            session,
                            request_id,
                        },
                        index,
                    );
                }
                Event::Watched {
                    incarnation,
                    after,
                    before,
                } => {
                    watched.insert((incarnation, after), before);
                }
                _ => {}
            }
        }
        let answers = calls(entries).filter_map(|(returned, call)| {
            let Request::Acquire {
                scope, request_id, ..
            } = &call.request
            else {
                return None;
            };
            let Answer::Granted {
                incarnation,
                epoch,
                position,
                ref certificate_fault,
            } = call.answer
            else {
                return None;
            };
            let (scope, session, request_id) = (scope.clone(), call.session?, Some(*request_id));
            let grant = LoggedGrant {
                scope,
                incarnation,
                epoch,
                session,
                request_id,
            };
            Some(Received {
                answer: AnsweredGrant {
                    grant,
                    sent: call.sent_us,
                    returned,
                },
                position,
                certificate_fault: certificate_fault.as_deref(),
            })
        });
        Self {
            entries,
            answers: answers.collect(),
            log,
            watched,
        }
    }

    fn answered(&self) -> Vec<AnsweredGrant> {
        self.answers.iter().map(|it| it.answer.clone()).collect()
    }

    /// A watch loses events if all nodes that had them restart. Such grants cannot be judged.
    fn was_watched(&self, received: &Received<'_>) -> bool {
        let (incarnation, index) = (received.answer.grant.incarnation, received.position.index);
        let mut earlier = self.watched.range((incarnation, 0)..(incarnation, index));
        earlier
            .next_back()
            .is_some_and(|(_, before)| index < *before)
    }
}

/// Every answer is in the log, and no grant that a client kept has disappeared.
fn committed(life: &Life<'_>) -> Checked {
    let watched = life.answers.iter().filter(|it| life.was_watched(it));
    let answered = watched.map(|it| AnsweredGrant {
        grant: it.as_logged(),
        ..it.answer
    });
    let answered: Vec<_> = answered.collect();
    let log: Vec<_> = life.log.keys().cloned().collect();
    let kept = life
        .entries
        .iter()
        .try_for_each(|entry| match &entry.event {
            Event::Kept {
                scope,
                epoch,
                found,
            } if *found != Some(*epoch) => {
                let evidence = format!("epoch {epoch} of {scope} was never released, and is gone");
                broken(
                    "P2 committed before seen",
                    evidence,
                    [Suspect::Grant(scope.clone(), *epoch)],
                )
            }
            _ => Ok(()),
        });
    (
        answered.len(),
        promise::committed_before_seen(&answered, &log).and(kept),
    )
}

/// The answers agree. Also, the log grants no session a scope more often than it asked, which
/// finds a second grant whose answer was lost.
fn exactly_one(life: &Life<'_>) -> Checked {
    let (mut count, mut asked) = (0, BTreeMap::<_, BTreeSet<_>>::new());
    for (_, call) in calls(life.entries) {
        if let (
            Request::Acquire {
                scope, request_id, ..
            },
            Some(session),
        ) = (&call.request, call.session)
        {
            asked
                .entry((session, scope))
                .or_default()
                .insert(request_id);
            count += 1;
        }
    }
    // Each grant uses up one request. A session that asked nothing is another program's.
    let explained = life.log.keys().try_for_each(|grant| {
        match asked
            .get_mut(&(grant.session, &grant.scope))
            .map(BTreeSet::pop_first)
        {
            Some(None) => {
                let evidence = format!("the log has {grant}, and no request id is left for it");
                broken("P3 exactly one", evidence, [grant])
            }
            _ => Ok(()),
        }
    });
    (count, promise::exactly_one(&life.answered()).and(explained))
}

/// Every certificate verifies, and names the log entry that the watch found its grant in.
fn provenance(life: &Life<'_>) -> Checked {
    let check = || {
        let (mut grants, mut entries) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for received in &life.answers {
            let (grant, position) = (&received.answer.grant, received.position);
            if let Some(fault) = received.certificate_fault {
                let evidence = format!("the certificate for {grant} is wrong: {fault}");
                return broken("P4 provenance", evidence, [grant]);
            }
            let Some(&index) = life.log.get(&received.as_logged()) else {
                continue;
            };
            if index != position.index {
                let evidence =
                    format!("{grant} is in log entry {index}, and its certificate says {position}");
                return broken("P4 provenance", evidence, [grant]);
            }
            // A watch does not say who wrote an entry, so all certificates must agree with the first.
            let Position { term, leader, .. } = position;
            let entry = AppliedEntry {
                index,
                term,
                leader,
                commands: u32::MAX,
            };
            entries.entry((grant.incarnation, index)).or_insert(entry);
            let of_incarnation = grants.entry(grant.incarnation).or_default();
            of_incarnation.push(CommittedGrant {
                grant: grant.clone(),
                position,
            });
        }
        grants.into_iter().try_for_each(|(incarnation, grants)| {
            let log = entries.range((incarnation, 0)..=(incarnation, u64::MAX));
            promise::provenance(&grants, &log.map(|(_, entry)| *entry).collect::<Vec<_>>())
        })
    };
    (life.answers.len(), check())
}

fn no_late_write(entries: &[Entry]) -> Checked {
    let mut resources = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        if let Event::Admitted {
            ref resource,
            kind,
            ref scope,
            incarnation,
            epoch,
        } = entry.event
        {
            let write = AdmittedWrite {
                scope: scope.clone(),
                incarnation,
                epoch,
                kind,
            };
            resources.entry(resource).or_default().push(write);
        }
    }
    let result = resources
        .values()
        .try_for_each(|it| promise::no_late_write(it));
    (resources.values().map(Vec::len).sum(), result)
}

fn no_early_loss(entries: &[Entry]) -> Checked {
    let (mut acks, mut expiries, mut closed) = (Vec::new(), Vec::new(), BTreeMap::new());
    for entry in entries {
        let seen_ms = entry.at_us.div_ceil(1_000);
        if let Event::Logged {
            kind: LoggedKind::Expired,
            session,
            ..
        } = entry.event
        {
            expiries.push(ObservedExpiry { session, seen_ms });
        }
        let Event::Call(call) = &entry.event else {
            continue;
        };
        let (Some(session), sent_ms) = (call.session, call.sent_us / 1_000) else {
            continue;
        };
        match (&call.request, &call.answer) {
            (Request::Close, _) => drop(closed.entry(session).or_insert(sent_ms)),
            (&(Request::Open { ttl_ms } | Request::Keepalive { ttl_ms }), Answer::Ok) => {
                acks.push(KeepaliveAck {
                    session,
                    sent_ms,
                    ttl_ms,
                });
            }
            (_, Answer::Refused { reason }) if reason == Reason::SessionExpired.as_str() => {
                expiries.push(ObservedExpiry { session, seen_ms });
            }
            _ => {}
        }
    }
    // Once a close is sent, it explains the session's end, whatever its outcome.
    expiries.retain(|it| {
        closed
            .get(&it.session)
            .is_none_or(|sent_ms| it.seen_ms < *sent_ms)
    });
    (acks.len(), promise::no_early_loss(&acks, &expiries))
}
