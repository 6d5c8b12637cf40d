//! The clients: workers that take scopes, and an operator who changes the cluster.

use std::sync::Arc;
use std::time::Duration;

use epoch_client::{Client, Clock, Connector, Error, Grant, OpenOptions, Options, Session};
use epoch_core::{Holder, NodeId, OpenId, Scope};
use epoch_lab::{AnsweredGrant, LoggedGrant};
use epoch_proto::v1;
use epochd_node::bootstrap::{BootstrapFile, JoinToken};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::sleep;
use uuid::Uuid;

use crate::caller::Caller;
use crate::cluster::{OPERATOR, addresses};
use crate::constants::WORK_PREFIX;
use crate::network::Network;
use crate::operations::Wanted;
use crate::recording::{self, Receipt, Release};
use crate::scenario::Work;
use crate::writers::write_records;
use crate::{MachineId, Millis, sets};

const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long an acquire may queue.
const WAIT: Duration = Duration::from_secs(2);
const LOCK_DELAY: Duration = Duration::from_millis(500);
/// How far the clock of a worker's second process is ahead.
const HELPER_AHEAD: [Millis; 2] = [0, 5_000];

pub(crate) fn connect(caller: &Caller) -> Client {
    connect_ahead(caller, 0)
}

fn connect_ahead(caller: &Caller, ahead: Millis) -> Client {
    let network = &caller.network;
    let machine = caller.machine;
    let nodes = caller.nodes;
    let links = network.clone();
    let time = network.clone();
    let options = Options {
        clock: Clock::given(move || time.now() + ahead),
        connector: Some(Connector::new(move |uri| {
            links.clone().connect(machine, uri)
        })),
        token: caller.is_guarded.then(|| OPERATOR.parse().unwrap()),
        ..Options::default()
    };
    let endpoint = |node: NodeId| {
        addresses((machine + node) % nodes + 1)
            .client
            .parse()
            .unwrap()
    };
    Client::connect((0..nodes).map(endpoint), options).unwrap()
}

/// Works in `work.sessions` sessions at once, forever.
pub(crate) async fn work(caller: Caller, work: Work) {
    let client = connect(&caller);
    let helper = connect_ahead(&caller, HELPER_AHEAD[usize::from(caller.machine % 2 == 1)]);
    let slots = (1..=work.sessions).map(|slot| {
        work_in_slot(
            &caller.network,
            [&client, &helper],
            (caller.machine, slot),
            work,
        )
    });
    join_all(slots).await;
}

/// Works in one session after another, forever.
async fn work_in_slot(
    network: &Network,
    [client, helper]: [&Client; 2],
    (machine, slot): (MachineId, u64),
    work: Work,
) {
    let has_lock_delay = work.has_sets && (machine + slot).is_multiple_of(2);
    let lock_delay = LOCK_DELAY * u32::from(has_lock_delay);
    let holder: Holder = format!("{OPERATOR}/{machine}").parse().unwrap();
    // Always use the same open id, as a restarted worker does, so that the worker resumes its old
    // session if the cluster has not ended it yet.
    let open_id = OpenId(Uuid::from_u64_pair(machine, slot));
    loop {
        let options = OpenOptions::new(Duration::from_millis(work.ttl));
        let Ok(session) = client.resume_session(open_id, &holder, options).await else {
            sleep(RETRY_AFTER).await;
            continue;
        };
        recording::with(|recording| {
            recording
                .sessions
                .insert((&session.id()).into(), session.clone())
        });
        recording::with(|recording| recording.holders.insert(session.hash(), holder.clone()));
        let working = async {
            sleep(Duration::from_millis(
                work.from.saturating_sub(network.now()),
            ))
            .await;
            while network.now() < work.until {
                if take_a_scope(network, [client, helper], &session, lock_delay, work)
                    .await
                    .is_err()
                {
                    recording::with(|recording| recording.failed_calls += 1);
                    // A rollback brings back grants that this worker has released.
                    for holding in session.unclaimed() {
                        if let Ok(Some(dropped)) = session.adopt(&holding.scope).await {
                            record_receipt(&dropped, Release::Sent);
                        }
                    }
                    sleep(RETRY_AFTER).await;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = session.lost() => recording::with(|recording| recording.lost_sessions += 1),
            () = working => {}
        }
    }
}

/// Draws what an acquire asks for, and how long it may wait.
fn draw_acquire(work: Work) -> (Wanted, Duration) {
    let scope = |name: u64| Wanted::One(Scope::parse(&format!("{WORK_PREFIX}{name}")).unwrap());
    match work.scopes {
        0 => (scope(fastrand::u64(..)), Duration::ZERO),
        shared if work.has_sets => {
            let wanted = match fastrand::u8(0..3) {
                0 => scope(fastrand::u64(0..shared)),
                _ => Wanted::Any(sets::draw(WORK_PREFIX, shared)),
            };
            (wanted, WAIT * u32::from(fastrand::u8(0..6) > 0))
        }
        shared => (
            scope(fastrand::u64(0..shared)),
            WAIT * u32::from(fastrand::u64(0..2) == 1),
        ),
    }
}

/// Counts the call, and makes it.
async fn acquire(
    session: &Session,
    wanted: &Wanted,
    wait: Duration,
    lock_delay: Duration,
) -> Result<Grant, Error> {
    let hash = session.hash();
    match wanted {
        Wanted::One(scope) => {
            let key = (hash, scope.clone());
            recording::with(|recording| *recording.acquires.entry(key).or_default() += 1);
            let request = session.request(scope).wait(wait);
            Box::pin(request.lock_delay(lock_delay).send()).await
        }
        Wanted::Any(set) => {
            let metadata = sets::metadata(set);
            let key = (hash, metadata.clone());
            recording::with(|recording| *recording.set_acquires.entry(key).or_default() += 1);
            let request = session.request_any(set).metadata(metadata).wait(wait);
            Box::pin(request.lock_delay(lock_delay).send()).await
        }
    }
}

async fn take_a_scope(
    network: &Network,
    [client, helper]: [&Client; 2],
    session: &Session,
    lock_delay: Duration,
    work: Work,
) -> Result<(), Error> {
    let (wanted, wait) = draw_acquire(work);
    let is_cancelled = work.has_sets && !wait.is_zero() && fastrand::u8(0..6) == 0;
    let sent = network.now();
    let reading = async {
        let get = v1::GetRequest {
            scope: wanted.scopes()[0].to_string(),
            queue_limit: 0,
        };
        join_all((0..work.reads).map(|_| client.get(get.clone()))).await;
        match is_cancelled {
            true => sleep(Duration::from_millis(fastrand::u64(1..=work.hold + 1))).await,
            false => std::future::pending().await,
        }
    };
    let grant = tokio::select! {
        biased;
        // The library cancels the dropped wait, and releases its grant if that came first.
        () = reading => return Ok(()),
        grant = acquire(session, &wanted, wait, lock_delay) => grant?,
    };
    record_acquired(network, &grant, sent);
    if work.writes > 0 {
        write_records(network, &grant, helper, work).await;
    }
    // With equal holds, the sessions would free all scopes of a set in the same entry.
    let hold = match work.has_sets {
        true => fastrand::u64(0..=work.hold * 2),
        false => work.hold,
    };
    sleep(Duration::from_millis(hold)).await;
    match work.scopes {
        0 => grant.keep(),
        _ => {
            record_receipt(&grant, Release::Sent);
            if grant.release().await? {
                record_receipt(&grant, Release::Confirmed);
            }
        }
    }
    Ok(())
}

/// Records the answer to an acquire that was sent at the time `sent`.
pub(crate) fn record_acquired(network: &Network, grant: &Grant, sent: Millis) -> LoggedGrant {
    let logged = record_receipt(grant, Release::NotSent);
    let answered = AnsweredGrant {
        grant: logged.clone(),
        sent,
        returned: network.now(),
    };
    recording::with(|recording| {
        recording.answered.push(answered);
        recording.certificates.push(grant.certificate());
    });
    logged
}

/// Records how far the release of a grant that has a receipt has come.
pub(crate) fn record_release(grant: &LoggedGrant, release: Release) {
    recording::with(|recording| {
        let known = recording.receipts.get_mut(grant).unwrap();
        known.release = release.max(known.release);
    });
}

/// Records that the worker has a grant, and how far its release has come.
fn record_receipt(grant: &Grant, release: Release) -> LoggedGrant {
    let logged = LoggedGrant {
        scope: grant.scope().clone(),
        incarnation: grant.incarnation(),
        epoch: grant.epoch(),
        session: grant.session().hash(),
        request_id: None,
    };
    recording::with(|recording| {
        let known = recording.receipts.entry(logged.clone());
        let position = grant.position();
        known.or_insert(Receipt { position, release });
    });
    record_release(&logged, release);
    logged
}

/// Asks the leader to transfer its leadership. The leader may refuse.
pub(crate) async fn transfer_leader(caller: Caller) {
    let client = connect(&caller);
    drop(
        client
            .transfer_leader(v1::TransferLeaderRequest { node: 0 })
            .await,
    );
}

/// Replaces a voter by a new node, which the world starts from the bootstrap file in `joining`.
pub(crate) async fn replace(
    caller: Caller,
    old: NodeId,
    joining: Arc<Mutex<Option<BootstrapFile>>>,
) {
    let client = connect(&caller);
    let mut expected = caller.nodes + 1;
    let added = loop {
        let new = addresses(expected);
        let request = v1::AddMemberRequest {
            client: new.client,
            peer: new.peer,
            admin: new.admin,
        };
        let node = match client.add_member(request).await {
            Ok(added) if added.node == expected => break added,
            Ok(added) => added.node,
            Err(_) => {
                sleep(RETRY_AFTER).await;
                continue;
            }
        };
        // The member got a higher id than expected, because an interrupted call has used up an id.
        // A simulated node's address follows from its id, so this member has the wrong address:
        // remove it, and try again.
        if client
            .remove_member(v1::RemoveMemberRequest { node })
            .await
            .is_ok()
        {
            expected = node + 1;
        }
    };
    let token = JoinToken::parse(&added.join_token).unwrap();
    *joining.lock() = Some(BootstrapFile::joining(&token));
    let node = added.node;
    let replaces = Some(old);
    let request = v1::PromoteMemberRequest { node, replaces };
    while client.promote_member(request).await.is_err() {
        sleep(RETRY_AFTER).await;
    }
    recording::with(|recording| recording.reach("a member that is replaced"));
}

/// Asks once to change a node's peer port.
pub(crate) async fn update(caller: Caller, node: NodeId, port: u16) {
    let first = addresses(node);
    let request = v1::UpdateMemberRequest {
        node,
        client: first.client,
        peer: format!("127.0.0.{node}:{port}"),
        admin: first.admin,
    };
    if connect(&caller).update_member(request).await.is_ok() {
        recording::with(|recording| recording.reach("a member that is updated"));
    }
}

/// Removes a voter, as soon as the cluster agrees.
pub(crate) async fn remove(caller: Caller, node: NodeId) {
    let client = connect(&caller);
    while client
        .remove_member(v1::RemoveMemberRequest { node })
        .await
        .is_err()
    {
        sleep(RETRY_AFTER).await;
    }
    recording::with(|recording| recording.reach("a member that is removed"));
}
