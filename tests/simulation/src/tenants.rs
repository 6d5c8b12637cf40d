//! This file has the tenants' clients, which call the whole API at random on a few shared scopes.
//! It also has the operator who manages their access.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Cursor, NodeId, Reason, Scope, SessionId};
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::permission_service_client::PermissionServiceClient;
use epoch_proto::{reason_of, v1};
use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use crate::caller::{ANSWER_WITHIN, Caller};
use crate::cluster::OPERATOR;
use crate::ledger::{Outcome, Watch};
use crate::operations::{Answer, Event, Operation, PREFIX, Read, Value, Wanted, Write, open_id};
use crate::{MachineId, Millis, recording, sets};

const TENANTS: [&str; 2] = ["ann", "bob"];
/// The number of scopes that all tenants share.
const SCOPES: u8 = 3;
/// With this many records of 4 KiB, an append is large enough to use the bulk connection.
pub(crate) const BURST: usize = 24;
/// How long a client sleeps in `doze`. It is longer than the time within which a session must claim
/// a grant.
const DOZE: Millis = 12_000;

/// What the tenants' clients know of each other.
#[derive(Clone, Default)]
pub(crate) struct Board(Arc<Mutex<Posted>>);

#[derive(Default)]
struct Posted {
    /// The number of each tenant's newest token.
    tokens: BTreeMap<&'static str, u64>,
    sessions: BTreeMap<MachineId, SessionId>,
}

impl Board {
    fn posted(&self) -> MutexGuard<'_, Posted> {
        self.0.lock()
    }

    /// The tenant's newest token. Now and then it returns the previous token instead, which may
    /// have been removed.
    fn token(&self, tenant: &str) -> String {
        let newest = self.posted().tokens.get(tenant).copied().unwrap_or(0);
        let number = newest.saturating_sub(one_in(16).into());
        format!("{tenant}-{number}")
    }

    fn session_of_another(&self, machine: MachineId) -> Option<SessionId> {
        let posted = self.posted();
        let others = posted
            .sessions
            .iter()
            .filter(|(other, _)| **other != machine);
        fastrand::choice(others.map(|(_, id)| *id).collect::<Vec<_>>())
    }
}

fn one_in(count: u8) -> bool {
    fastrand::u8(0..count) == 0
}

async fn pause(longest: Millis) {
    sleep(Duration::from_millis(fastrand::u64(0..longest))).await;
}

fn any_scope() -> Scope {
    Scope::parse(&format!("{PREFIX}{}", fastrand::u8(0..SCOPES))).unwrap()
}

/// One client of a tenant.
pub(crate) struct Tenant {
    caller: Caller,
    board: Board,
    name: &'static str,
    /// The counter from which request ids, open ids and values are drawn.
    counter: u64,
    /// The grants of the client's session. They may have ended.
    grants: Vec<(Scope, u64)>,
    revision: u64,
    last: Option<Write>,
    /// The session's record writes, of which the client sends late copies.
    written: Vec<Write>,
    until: Millis,
}

impl Tenant {
    /// Works in one session after another until `until`.
    pub(crate) async fn work(caller: Caller, board: Board, until: Millis) {
        let mut tenant = Self {
            name: TENANTS[usize::from(caller.machine.is_multiple_of(2))],
            counter: caller.machine << 20,
            caller: caller.clone(),
            board: board.clone(),
            grants: Vec::new(),
            revision: 0,
            last: None,
            written: Vec::new(),
            until,
        };
        let name = tenant.name;
        let working = async {
            loop {
                let session = tenant.open().await;
                tokio::select! {
                    () = renew(&caller, &board, name, session) => {}
                    () = async { while tenant.act(session).await {} } => {}
                }
            }
        };
        let watching = async {
            while caller.machine.is_multiple_of(3) {
                watch(&caller, board.token(name)).await;
            }
        };
        let reopening = reopen(&caller, &board, name);
        let all = Box::pin(futures::future::join3(working, watching, reopening));
        let _elapsed = tokio::time::timeout(Duration::from_millis(until), all).await;
    }

    fn count(&mut self, numbers: u64) -> u64 {
        self.counter += numbers;
        self.counter - numbers
    }

    async fn call(&self, node: NodeId, operation: Operation) -> Option<Outcome> {
        let token = self.board.token(self.name);
        self.caller.call(node, Some(&token), operation).await
    }

    async fn open(&mut self) -> SessionId {
        let open = Write::Open {
            open_id: open_id(self.count(1)),
            tenant: self.name.to_owned(),
            has_key: fastrand::bool(),
        };
        loop {
            let opening = self.call(self.caller.any_node(), Operation::Write(open.clone()));
            if let Some(Ok(Answer::Opened(session))) = opening.await {
                self.grants = Vec::new();
                self.last = None;
                self.written = Vec::new();
                self.board
                    .posted()
                    .sessions
                    .insert(self.caller.machine, session);
                return session;
            }
            pause(400).await;
        }
    }

    /// Makes one call, or a few at once. Returns whether to keep the session.
    async fn act(&mut self, session: SessionId) -> bool {
        pause(250).await;
        let operations = match fastrand::u8(0..80) {
            // The client dies, without closing its session.
            0 | 1 => return false,
            2 => vec![
                Operation::Write(self.acquire(session)),
                Operation::Write(Write::Close(session)),
            ],
            3..25 => vec![Operation::Read(self.draw_read(session))],
            25 if !self.grants.is_empty() => (0..BURST)
                .map(|_| Operation::Write(self.record(session, 4_096)))
                .collect::<Vec<_>>(),
            26..34 if self.caller.network.now() + DOZE < self.until => {
                self.doze(session).await;
                return true;
            }
            _ => {
                let retry = self.last.take().filter(|_| one_in(6));
                let write = retry.unwrap_or_else(|| self.draw_write(session));
                self.last = Some(write.clone());
                vec![Operation::Write(write)]
            }
        };
        let node = self.caller.any_node();
        let outcomes = join_all(
            operations
                .iter()
                .map(|operation| self.call(node, operation.clone())),
        )
        .await;
        let mut is_live = true;
        for (operation, outcome) in operations.into_iter().zip(outcomes) {
            is_live &= outcome != Some(Err(Reason::SessionExpired))
                || operation.session() != Some(session);
            if let Some(Ok(answer)) = outcome {
                self.learn(operation, answer);
            }
        }
        is_live
    }

    /// Disconnects from a waiting acquire, lets the acquire be granted, and never asks for the
    /// outcome. The scope belongs to this client alone, because other clients would revoke a shared
    /// scope long before the cluster ends the unclaimed grant.
    async fn doze(&mut self, session: SessionId) {
        let machine = self.caller.machine;
        let node = self.caller.any_node();
        let scope = Scope::parse(&format!("{PREFIX}doze-{machine}")).unwrap();
        let blocker = self.open().await;
        self.board.posted().sessions.insert(machine, session);
        let [blocking, waiting] = [blocker, session].map(|session| {
            Operation::Write(Write::Acquire {
                session,
                request: self.count(1),
                wanted: Wanted::One(scope.clone()),
                lock_delay: 0,
                waits: true,
                reissues: false,
            })
        });
        self.call(node, blocking).await;
        let calling = self.call(node, waiting);
        let _unanswered = tokio::time::timeout(Duration::from_millis(100), calling).await;
        pause(200).await;
        self.call(node, Operation::Write(Write::Close(blocker)))
            .await;
        sleep(Duration::from_millis(DOZE)).await;
    }

    fn learn(&mut self, operation: Operation, answer: Answer) {
        match (operation, answer) {
            (Operation::Write(_), Answer::Granted { grants, .. }) => self.grants.extend(grants),
            (Operation::Read(Read::Session(_)), Answer::Grants(grants, _)) => self.grants = grants,
            (_, Answer::Written(revision) | Answer::Record(Some((_, revision)))) => {
                self.revision = revision
            }
            _ => {}
        }
        self.grants.drain(..self.grants.len().saturating_sub(2));
    }

    fn grant(&self) -> Option<(Scope, u64)> {
        fastrand::choice(&self.grants).cloned()
    }

    fn acquire(&mut self, session: SessionId) -> Write {
        let wanted = match fastrand::u8(0..5) {
            0 | 1 => Wanted::Any(sets::draw(PREFIX, SCOPES.into())),
            _ => Wanted::One(any_scope()),
        };
        Write::Acquire {
            session,
            request: self.count(1),
            lock_delay: if one_in(3) { 1_200 } else { 0 },
            waits: fastrand::bool(),
            reissues: wanted.one().is_some() && one_in(3),
            wanted,
        }
    }

    fn record(&mut self, session: SessionId, size: usize) -> Write {
        let (scope, epoch) = self.grant().unwrap();
        let number = self.count(1);
        let value = (!one_in(8)).then_some(Value { number, size });
        let expected = one_in(3).then_some(self.revision);
        let request = (!one_in(4)).then_some(number);
        let has_intent = request.is_some() && value.is_some() && fastrand::bool();
        let write = Write::Record {
            session,
            scope,
            epoch,
            value,
            expected,
            has_intent,
            request,
        };
        self.written.push(write.clone());
        write
    }

    fn draw_write(&mut self, session: SessionId) -> Write {
        let another = self.board.session_of_another(self.caller.machine);
        match (fastrand::u8(0..24), self.grant(), another) {
            (0..5, Some((scope, epoch)), _) => Write::Release(session, scope, epoch),
            (5..10, Some(_), _) => self.record(session, 16),
            (10..12, Some((scope, epoch)), Some(to)) => {
                Write::Transfer(session, scope, epoch, to.hash())
            }
            (12, Some((scope, epoch)), _) => {
                Write::Revoke(self.name.to_owned(), scope, Some(epoch))
            }
            (13, ..) => Write::Revoke(self.name.to_owned(), any_scope(), None),
            (14, ..) => {
                let mut scopes = vec![any_scope(), any_scope()];
                scopes.dedup();
                Write::AcquireMany {
                    session,
                    request: self.count(2),
                    scopes,
                }
            }
            (15 | 16, ..) => match self.last_acquire(session) {
                Some((request, scope)) => Write::CancelWait(session, request, scope),
                None => self.acquire(session),
            },
            // The session may belong to another tenant.
            (17, _, Some(other)) if one_in(3) => Write::Close(other),
            (18..20, ..) if !self.written.is_empty() => {
                fastrand::choice(&self.written).unwrap().clone()
            }
            _ => self.acquire(session),
        }
    }

    fn last_acquire(&self, id: SessionId) -> Option<(u64, Option<Scope>)> {
        recording::with(|recording| {
            let mut calls = recording.ledger.calls.iter().rev();
            calls.find_map(|call| match &call.operation {
                Operation::Write(Write::Acquire {
                    session,
                    request,
                    wanted,
                    ..
                }) if *session == id => Some((*request, wanted.one().cloned())),
                _ => None,
            })
        })
    }

    fn draw_read(&self, session: SessionId) -> Read {
        let another = self.board.session_of_another(self.caller.machine);
        match (fastrand::u8(0..10), self.grant(), another) {
            (0, ..) => Read::Held,
            (1 | 2, ..) => Read::Session(session),
            (3, Some((scope, epoch)), _) => Read::Certify(session, scope, epoch),
            (4, _, Some(other)) => Read::KeepAlive(other),
            (5 | 6, ..) => Read::Record(any_scope()),
            _ => Read::Scope(any_scope()),
        }
    }
}

/// Renews a session, and returns once the session is lost.
async fn renew(caller: &Caller, board: &Board, tenant: &str, session: SessionId) {
    loop {
        let token = board.token(tenant);
        let renewal = Operation::Read(Read::KeepAlive(session));
        match caller.call(caller.any_node(), Some(&token), renewal).await {
            Some(Err(Reason::SessionExpired | Reason::SessionStalled)) => return,
            Some(Ok(_)) => pause(caller.ttl / 2).await,
            _ => pause(300).await,
        }
    }
}

/// Opens sessions, renews each only by repeating its Open, and lets it expire.
async fn reopen(caller: &Caller, board: &Board, tenant: &str) {
    for number in caller.machine << 40..=u64::MAX {
        let open = Operation::Write(Write::Open {
            open_id: open_id(number),
            tenant: tenant.to_owned(),
            has_key: false,
        });
        let send = async || {
            let token = board.token(tenant);
            caller
                .call(caller.any_node(), Some(&token), open.clone())
                .await;
        };
        send().await;
        pause(caller.ttl).await;
        send().await;
    }
}

/// Runs a watch, and resumes it on one node after another. Stops when the watch's next events are
/// no longer available, or when the token is refused.
async fn watch(caller: &Caller, token: String) {
    let mut known: Option<(usize, String)> = None;
    loop {
        pause(400).await;
        let node = caller.any_node();
        let called = recording::with(|recording| recording.ledger.last_step());
        let mut client = EpochServiceClient::new(caller.connection(node, &token));
        let request = v1::WatchRequest {
            prefix: PREFIX.to_owned(),
            after: known.as_ref().map(|(_, cursor)| cursor.clone()),
            ..v1::WatchRequest::default()
        };
        let reading = async {
            let opening = caller.bounded(node, ANSWER_WITHIN, client.watch(request));
            let mut replies = opening.await?.into_inner();
            while let Some(reply) = caller
                .bounded(node, ANSWER_WITHIN, replies.message())
                .await?
            {
                let number = known.as_ref().map(|(number, _)| *number);
                known = Some((enter(number, &token, called, &reply), reply.cursor));
            }
            tonic::Result::Ok(())
        };
        let reason = reading.await.err().as_ref().and_then(reason_of);
        if reason.is_some_and(|reason| !matches!(reason, Reason::NoLeader | Reason::NoQuorum)) {
            return;
        }
    }
}

/// Adds a reply to watch `number` in the ledger, or to a new watch if `number` is `None`. Returns
/// the watch's number.
fn enter(number: Option<usize>, token: &str, called: usize, reply: &v1::WatchResponse) -> usize {
    recording::with(|recording| {
        let ledger = &mut recording.ledger;
        let number = number.unwrap_or_else(|| {
            let token = token.to_owned();
            let begun = (called, ledger.last_step());
            ledger.watches.push(Watch {
                token,
                begun,
                events: Vec::new(),
                reached: 0,
            });
            ledger.watches.len() - 1
        });
        let watch = &mut ledger.watches[number];
        let cursor = reply.cursor.parse::<Cursor>().unwrap();
        watch.reached = cursor.index + u64::from(cursor.offset == u32::MAX);
        watch.events.extend(reply.events.iter().map(|event| {
            Event {
                kind: event.kind.clone(),
                scope: Scope::parse(&event.scope).unwrap(),
                epoch: event.epoch,
                session: event
                    .session
                    .as_ref()
                    .map(|session| session.parse().unwrap()),
            }
        }));
        number
    })
}

/// The operator: gives every tenant a token and a permission. Until `until`, it then replaces
/// tokens, withdraws permissions and takes backups.
pub(crate) async fn operate(caller: Caller, board: Board, until: Millis) {
    let insist = async |write: Write| {
        while caller
            .call(caller.any_node(), None, Operation::Write(write.clone()))
            .await
            .is_none()
        {
            pause(200).await;
        }
    };
    permit_operator(&caller).await;
    for tenant in TENANTS {
        insist(Write::AddToken(format!("{tenant}-0"))).await;
        insist(Write::Permit(tenant.to_owned())).await;
    }
    while caller.network.now() < until {
        let tenant = fastrand::choice(TENANTS).unwrap();
        match fastrand::u8(0..6) {
            0 | 1 => drop(
                caller
                    .call(caller.any_node(), None, Operation::Read(Read::Backup))
                    .await,
            ),
            2 => {
                insist(Write::Forbid(tenant.to_owned())).await;
                pause(300).await;
                insist(Write::Permit(tenant.to_owned())).await;
            }
            _ => {
                let old = board.posted().tokens.get(tenant).copied().unwrap_or(0);
                insist(Write::AddToken(format!("{tenant}-{}", old + 1))).await;
                board.posted().tokens.insert(tenant, old + 1);
                pause(300).await;
                insist(Write::RemoveToken(format!("{tenant}-{old}"))).await;
            }
        }
        pause(1_500).await;
    }
}

/// Grants the operator all verbs, because the library's workers and the probes use the operator's
/// token.
async fn permit_operator(caller: &Caller) {
    let request = v1::GrantPermissionRequest {
        principal: OPERATOR.to_owned(),
        prefix: Some(String::new()),
        verbs: ["acquire", "read", "revoke", "operate"]
            .map(str::to_owned)
            .into(),
    };
    // Try the nodes in turn. If only one node answers, random choices could keep missing it until
    // the run has ended.
    for node in (1..=caller.nodes).cycle() {
        let mut client = PermissionServiceClient::new(caller.connection(node, OPERATOR));
        if caller
            .bounded(node, caller.ttl, client.grant(request.clone()))
            .await
            .is_ok()
        {
            return;
        }
        pause(200).await;
    }
}
