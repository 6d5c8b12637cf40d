//! Random commands from a seed.

mod trust;

use std::num::NonZeroU64;

use epoch_core::{
    Epoch, Holder, IntentId, OpenId, Principal, RequestId, Scope, ScopeSet, SessionId,
};
use uuid::Uuid;

use super::golden::{attempt, forgotten};
use crate::commands::{
    Acquire, AcquireMany, AddToken, CancelWait, Close, EndDelay, EndWait, Expire, GrantPermission,
    Open, Release, RemoveToken, Revoke, RevokePermission, SetLimits, Transfer, TransferLeader,
    WriteRecord,
};
use crate::{
    Command, Format, GrantEvent, GrantEventKind, GrantTerms, IntentDigest, Limits, LockDelay,
    Metadata, Outcome, Permission, Prefix, RecordTtl, Scopes, SessionKey, SetId, State, StateEvent,
    TokenHash, TokenLabel, Ttl, Value, Verbs, Wait, Wanted, WantedRef,
};
use trust::trust_command;

/// splitmix64: small, and the same on every platform.
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub(crate) fn one_in(&mut self, odds: u64) -> bool {
        self.below(odds) == 0
    }

    pub(super) fn of<'a, T>(&mut self, all: &'a [T]) -> Option<&'a T> {
        let length = u64::try_from(all.len()).unwrap();
        (length > 0).then(|| &all[usize::try_from(self.below(length)).unwrap()])
    }
}

/// The mix of commands in a run. If a field has the value `n`, one command in `n` is of that
/// field's kind. The rest are clients' commands.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Workload {
    /// How often a command changes permissions, tokens or limits. With `None`, sessions have no
    /// principal.
    access: Option<u64>,
    /// Bundles, keys and statements.
    trust: Option<u64>,
    /// Whether the run is at format 4 or later, where sessions end in pieces.
    pub(super) sweeps: bool,
    /// With `sweeps`, whether the run is at format 5, where record writes have request ids.
    pub(super) orders_writes: bool,
    /// Whether sessions name tasks. That needs format 4.
    attempts: bool,
    /// With `sweeps`, whether the run is at format 6, where acquires name sets, and attempts can
    /// be forgotten.
    pub(super) sets: bool,
}

impl Workload {
    pub(super) const CLIENTS: Self = Self::new(None, None);
    pub(super) const NEWEST: Self = Self {
        sweeps: true,
        orders_writes: true,
        ..Self::CLIENTS
    };
    pub(super) const SETS: Self = Self {
        sets: true,
        ..Self::NEWEST
    };
    pub(super) const PRINCIPALS: Self = Self::new(Some(12), None);
    pub(super) const OPERATORS: Self = Self::new(Some(2), Some(3));
    pub(super) const ATTEMPTS: Self = Self {
        sweeps: true,
        attempts: true,
        ..Self::CLIENTS
    };

    const fn new(access: Option<u64>, trust: Option<u64>) -> Self {
        Self {
            access,
            trust,
            sweeps: false,
            orders_writes: false,
            attempts: false,
            sets: false,
        }
    }

    pub(super) fn of_seed(seed: u64) -> Self {
        let every = |nth| seed.is_multiple_of(nth).then_some(12);
        Self {
            sweeps: seed % 2 == 1,
            orders_writes: seed % 8 != 7,
            attempts: seed % 4 == 3,
            sets: matches!(seed % 8, 3 | 5),
            ..Self::new(every(3), every(2))
        }
    }
}

/// A grant that a client believes it holds.
type BelievedGrant = (Scope, SessionId, Epoch);

/// Plays the clients, operators and leader. Commands refer to recent sessions, grants and waits,
/// some of which have ended.
#[derive(Debug, Default)]
pub(super) struct CommandSource {
    sessions: Vec<SessionId>,
    believed: Vec<BelievedGrant>,
    waits: Vec<(Option<Scope>, SessionKey, RequestId)>,
    delays: Vec<(Scope, Epoch)>,
    /// Commands whose answer was lost.
    unanswered: Vec<Command>,
    /// Commands that were answered, to be sent again as late duplicates.
    answered: Vec<Command>,
    request_ids: u64,
    workload: Workload,
}

impl CommandSource {
    const KNOWN_MAX: usize = 24;
    const SESSIONS_KNOWN: usize = 14;
    const UNANSWERED_MAX: usize = 8;
    const SCOPES: u64 = 6;
    const OPEN_IDS: u64 = 12;

    pub(super) fn new(workload: Workload) -> Self {
        Self {
            workload,
            ..Self::default()
        }
    }

    pub(super) fn observe(&mut self, events: &[StateEvent]) {
        for event in events {
            match event {
                StateEvent::Grant(GrantEvent {
                    kind: GrantEventKind::Granted | GrantEventKind::Transferred,
                    scope,
                    epoch,
                    who: Some((_, session)),
                    ..
                }) => {
                    let believed = (scope.clone(), *session, *epoch);
                    push_bounded(&mut self.believed, believed, Self::KNOWN_MAX);
                }
                StateEvent::WaitBegun {
                    wanted,
                    session,
                    request_id,
                    ..
                } => {
                    let scope = matches!(wanted, Wanted::One(_)).then(|| wanted.first().clone());
                    let wait = (scope, *session, *request_id);
                    push_bounded(&mut self.waits, wait, Self::KNOWN_MAX);
                }
                // One client in eight keeps using its ended session.
                StateEvent::SessionEnded { session, .. } if session.index % 8 > 0 => {
                    let ended = |id: &SessionId| SessionKey::from(id) == *session;
                    self.sessions.retain(|id| !ended(id));
                    self.believed.retain(|believed| !ended(&believed.1));
                }
                StateEvent::DelayBegun { scope, epoch, .. } => {
                    let delay = (scope.clone(), *epoch);
                    push_bounded(&mut self.delays, delay, 3);
                }
                _ => {}
            }
        }
    }

    pub(super) fn answered(&mut self, command: Command, outcome: &Outcome, lost: bool) {
        if let Outcome::Opened { session, .. } = outcome {
            push_bounded(&mut self.sessions, *session, Self::SESSIONS_KNOWN);
            return;
        }
        if lost && !matches!(outcome, Outcome::Released { .. }) {
            push_bounded(&mut self.unanswered, command, Self::UNANSWERED_MAX);
        } else if matches!(
            command,
            Command::Acquire(_) | Command::AcquireMany(_) | Command::WriteRecord(_)
        ) {
            push_bounded(&mut self.answered, command, Self::KNOWN_MAX);
        }
    }

    pub(super) fn command(&mut self, random: &mut Random, state: &State, wall_ms: u64) -> Command {
        if self.workload.trust.is_some_and(|odds| random.one_in(odds)) {
            return trust_command(random, state, wall_ms);
        }
        if self.workload.access.is_some_and(|odds| random.one_in(odds)) {
            return operator_command(random);
        }
        if state.needs_sweep() && random.one_in(30) {
            return crate::commands::Sweep.into();
        }
        match random.below(200) {
            0..20 => self.open(random),
            20..23 => Command::Close(Close {
                session: self.session(random),
                stalled: false,
            }),
            23..28 => Command::Expire(Expire {
                session: SessionKey::from(&self.session(random)),
                stalled: false,
            }),
            28..102 => self.acquire(random),
            102..106 => self.acquire_many(random),
            106..140 => self.release(random),
            140..152 => self.revoke(random),
            152..162 => self.cancel_wait(random),
            162..166 => self.end_wait(random),
            166..170 => self.end_delay(random),
            170..176 => self.transfer(random),
            176..186 => self.write(random, state.format()),
            186..190 => match random.of(&self.answered).cloned() {
                Some(command) => command,
                None => self.acquire(random),
            },
            _ => match self.unanswered.pop() {
                Some(command) => command,
                None => self.acquire(random),
            },
        }
    }

    fn session(&mut self, random: &mut Random) -> SessionId {
        let known = random.of(&self.sessions).copied();
        match known {
            Some(session) if !random.one_in(30) => session,
            // A forged id: a real position with another open id.
            Some(session) => SessionId {
                open_id: open_id(random),
                ..session
            },
            None => SessionId {
                open_id: open_id(random),
                index: 0,
                offset: 0,
            },
        }
    }

    /// Picks a request id. It is usually fresh, but sometimes some session has already used it.
    fn request_id(&mut self, random: &mut Random) -> RequestId {
        if !random.one_in(5) {
            self.request_ids += 1;
        }
        let back = if random.one_in(8) {
            random.below(20)
        } else {
            0
        };
        RequestId::new(self.request_ids.saturating_sub(back).max(1)).unwrap()
    }

    fn acquire(&mut self, random: &mut Random) -> Command {
        let request_id = self.request_id(random);
        let wanted = match self.workload.sets && random.one_in(2) {
            true => any_of(random),
            false => scope(random).into(),
        };
        Command::Acquire(Acquire {
            wanted,
            session: self.session(random),
            request_id,
            terms: terms(random),
            wait: wait(random),
            reissue: random.one_in(10),
        })
    }

    fn acquire_many(&mut self, random: &mut Random) -> Command {
        let request_id = self.request_id(random);
        self.request_ids += 2;
        let first = scope(random);
        let mut scopes = vec![scope(random), scope(random)];
        scopes.retain(|scope| *scope != first);
        scopes.dedup();
        scopes.push(first);
        Command::AcquireMany(AcquireMany {
            scopes: Scopes::new(scopes).unwrap(),
            session: self.session(random),
            request_id,
            terms: terms(random),
        })
    }

    fn known_wait(&mut self, random: &mut Random) -> (Option<Scope>, SessionId, RequestId) {
        let known = random.of(&self.waits).cloned();
        if let Some((scope, session, request_id)) = known
            && !random.one_in(6)
        {
            let of = |id: &&SessionId| SessionKey::from(*id) == session;
            if let Some(session) = self.sessions.iter().find(of) {
                return (scope, *session, request_id);
            }
        }
        let session = self.session(random);
        let names_scope = !(self.workload.sets && random.one_in(2));
        let scope = names_scope.then(|| scope(random));
        (scope, session, self.request_id(random))
    }

    fn cancel_wait(&mut self, random: &mut Random) -> Command {
        let (scope, session, request_id) = self.known_wait(random);
        Command::CancelWait(CancelWait {
            scope,
            session,
            request_id,
        })
    }

    fn end_wait(&mut self, random: &mut Random) -> Command {
        let (_, session, request_id) = self.known_wait(random);
        Command::EndWait(EndWait {
            session: SessionKey::from(&session),
            request_id,
        })
    }

    fn end_delay(&mut self, random: &mut Random) -> Command {
        let known = random.of(&self.delays).cloned();
        let (scope, epoch) = known.unwrap_or_else(|| (scope(random), Epoch::new(1).unwrap()));
        let epoch = near(random, epoch);
        Command::EndDelay(EndDelay { scope, epoch })
    }

    /// Picks a grant. It is usually a recent one, but sometimes has the wrong session or epoch.
    fn grant(&mut self, random: &mut Random) -> BelievedGrant {
        let recent = self.believed.len().saturating_sub(8);
        let all = if random.one_in(3) {
            &self.believed
        } else {
            &self.believed[recent..]
        };
        match random.of(all).cloned() {
            Some((scope, _, epoch)) if random.one_in(20) => (scope, self.session(random), epoch),
            Some((scope, session, epoch)) => (scope, session, near(random, epoch)),
            None => {
                let epoch = Epoch::new(1 + random.below(1 << 50)).unwrap();
                (scope(random), self.session(random), epoch)
            }
        }
    }

    fn release(&mut self, random: &mut Random) -> Command {
        let (scope, session, epoch) = self.grant(random);
        Command::Release(Release {
            scope,
            session,
            epoch,
            unclaimed: false,
        })
    }

    fn transfer(&mut self, random: &mut Random) -> Command {
        let (scope, session, epoch) = self.grant(random);
        let (_, waiting, _) = self.known_wait(random);
        Command::Transfer(Transfer {
            scope,
            session,
            epoch,
            to: waiting.hash(),
        })
    }

    fn write(&mut self, random: &mut Random, format: Format) -> Command {
        let (scope, session, epoch) = self.grant(random);
        let value = Value::new(&[u8::try_from(random.below(3)).unwrap(); 30]).ok();
        let value = value.filter(|_| !random.one_in(4));
        let id = IntentId::parse(&format!("intent {}", random.below(12))).unwrap();
        let intent = IntentDigest::of(&id, value.as_ref());
        let is_fourth = format >= Format::FOURTH;
        let ttl =
            (is_fourth && value.is_some() && random.one_in(2)).then(|| 1_000 + random.below(2_000));
        // Request id 0 means that the write has none.
        let request_id = if format >= Format::FIFTH {
            random.below(8)
        } else {
            0
        };
        Command::WriteRecord(WriteRecord {
            request_id: RequestId::new(request_id).ok(),
            ttl: ttl.map(|ms| RecordTtl::from_ms(ms).unwrap()),
            is_call_id: is_fourth && random.one_in(2),
            scope,
            session,
            epoch,
            value,
            expected_revision: random.one_in(4).then_some(0),
            intent: random.one_in(2).then_some(intent),
        })
    }

    fn revoke(&mut self, random: &mut Random) -> Command {
        let named = !random.one_in(4);
        let (of, _, epoch) = self.grant(random);
        Command::Revoke(Revoke {
            scope: if named { of } else { scope(random) },
            epoch: named.then_some(epoch),
            by: self.workload.access.and_then(|_| operator(random)),
        })
    }

    /// Makes an Open command. Usually its holder is named after the principal, as the rules
    /// require.
    fn open(&mut self, random: &mut Random) -> Command {
        let holder = ["agent-a", "agent-b"][usize::from(random.one_in(10))];
        let principal = match random.below(20) {
            0 => None,
            1 => Some("agent-b"),
            _ => Some(holder),
        };
        let principal = principal.filter(|_| self.workload.access.is_some());
        let below = if random.one_in(20) { "/7" } else { "" };
        Command::Open(Open {
            open_id: open_id(random),
            holder: Holder::parse(&format!("{holder}{below}")).unwrap(),
            ttl: Ttl::from_ms(10_000 - random.below(20) / 19).unwrap(),
            stall_limit: random.one_in(30).then(|| Ttl::from_ms(60_000).unwrap()),
            principal: principal.map(|name| Principal::parse(name).unwrap()),
            holder_key: random.one_in(30).then_some([7; 32]),
            attempt: (self.workload.attempts && random.one_in(2))
                .then(|| attempt(&format!("task-{}", random.below(6)), 1 + random.below(4)))
                .map(|terms| match self.workload.sets && random.one_in(3) {
                    true => forgotten(terms),
                    false => terms,
                }),
        })
    }
}

fn push_bounded<T>(all: &mut Vec<T>, one: T, bound: usize) {
    if all.len() == bound {
        all.remove(0);
    }
    all.push(one);
}

fn near(random: &mut Random, epoch: Epoch) -> Epoch {
    let off = if random.one_in(20) {
        random.below(5)
    } else {
        2
    };
    Epoch::new((epoch.get() + off).saturating_sub(2)).unwrap_or(epoch)
}

/// Sets that overlap: each has one to three neighbouring scopes.
static SETS: std::sync::LazyLock<Vec<ScopeSet>> = std::sync::LazyLock::new(|| {
    let mut random = Random::new(0);
    let scopes: std::collections::BTreeSet<_> = (0..100).map(|_| scope(&mut random)).collect();
    let scopes = Vec::from_iter(scopes);
    let windows = (1..=3).flat_map(|length| scopes.windows(length));
    windows
        .map(|window| ScopeSet::new(window.to_vec()).unwrap())
        .collect()
});

/// Picks a set. A command may name it by its id although the state does not have it.
fn any_of(random: &mut Random) -> WantedRef {
    let set = random.of(&SETS).unwrap();
    match random.one_in(4) {
        true => WantedRef::StoredSet(SetId::of(set)),
        false => WantedRef::Given(Wanted::Any(set.clone())),
    }
}

/// The scopes that a random command wants.
pub(super) fn scopes_of(wanted: &WantedRef) -> Vec<Scope> {
    match wanted {
        WantedRef::Given(wanted) => wanted.scopes().to_vec(),
        WantedRef::StoredSet(id) => {
            let set = SETS.iter().find(|set| SetId::of(set) == *id);
            set.map_or_default(|set| set.scopes().to_vec())
        }
    }
}

fn scope(random: &mut Random) -> Scope {
    let number = random.below(CommandSource::SCOPES);
    Scope::parse(["a", "a/b", "b", "\u{e9}", "e\u{301}", "B"][usize::try_from(number).unwrap()])
        .unwrap()
}

fn open_id(random: &mut Random) -> OpenId {
    OpenId(Uuid::from_u128(u128::from(
        random.below(CommandSource::OPEN_IDS),
    )))
}

fn terms(random: &mut Random) -> GrantTerms {
    let delay = if random.one_in(6) { 5_000 } else { 0 };
    let metadata = if random.one_in(20) { "run 7" } else { "" };
    GrantTerms {
        lock_delay: LockDelay::from_ms(delay).unwrap(),
        metadata: Metadata::new(metadata).unwrap(),
    }
}

fn wait(random: &mut Random) -> Wait {
    let ms = if random.one_in(3) { 30_000 } else { 0 };
    Wait::from_ms(ms).unwrap()
}

/// Picks the sender of an operator's command. It is usually the principal that may operate.
fn operator(random: &mut Random) -> Option<Principal> {
    let name = match random.below(20) {
        0 => None,
        1 => Some("agent-a"),
        _ => Some("root"),
    };
    name.map(|name| Principal::parse(name).unwrap())
}

fn operator_command(random: &mut Random) -> Command {
    let by = operator(random);
    let one_of = |random: &mut Random, names: &[&'static str]| *random.of(names).unwrap();
    let name = one_of(random, &["agent-a", "agent-a", "agent-b", "root"]);
    let principal = Principal::parse(name).unwrap();
    let prefix = Prefix::parse(one_of(random, &["", "", "a", "a/", "\u{e9}"])).unwrap();
    let label = TokenLabel::parse(one_of(random, &["ci", "laptop"])).unwrap();
    match random.below(16) {
        0..8 => Command::GrantPermission(GrantPermission {
            by,
            permission: Permission {
                principal,
                prefix,
                verbs: match random.below(4) {
                    0 => Verbs::from_bits(u32::try_from(1 + random.below(15)).unwrap()).unwrap(),
                    _ => Verbs::OF_FIRST_FORMAT,
                },
            },
        }),
        8..11 => Command::RevokePermission(RevokePermission {
            by,
            principal,
            prefix,
        }),
        11..13 => Command::AddToken(AddToken {
            by,
            principal,
            label,
            hash: TokenHash([u8::try_from(random.below(4)).unwrap(); 32]),
            expires_ms: NonZeroU64::new(random.below(2)),
        }),
        13 => Command::RemoveToken(RemoveToken {
            by,
            principal,
            label,
        }),
        14 => Command::TransferLeader(TransferLeader {
            by,
            node: 1 + random.below(5),
        }),
        _ => {
            let mut limit = || (!random.one_in(3)).then(|| u32::try_from(random.below(6)).unwrap());
            Command::SetLimits(SetLimits {
                by,
                principal,
                limits: Limits {
                    sessions: limit(),
                    grants: limit(),
                    waits: limit(),
                    requests_per_second: limit(),
                    record_bytes: None,
                    tasks: None,
                    drill: None,
                },
            })
        }
    }
}
