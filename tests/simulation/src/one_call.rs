//! These workers open a session and acquire a new scope in one call. They send that call several
//! times, to random nodes, and also after they have closed the session.
//!
//! In a run with sets, every second call asks for any scope of a small pool instead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::{Epoch, Incarnation, RequestId, Scope};
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::{duration, v1};
use epochd_consensus::clock;
use epochd_machine::GrantEvent;
use tokio::time::sleep;
use uuid::Uuid;

use crate::caller::Caller;
use crate::cluster::OPERATOR;
use crate::constants::FIRST_WALL;
use crate::{Millis, recording, sets};

pub(crate) const PREFIX: &str = "once/";
const POOL_PREFIX: &str = "once/pool/";
const POOL_SCOPES: u64 = 3;
const PAUSE_MAX: Millis = 800;
const COPIES: usize = 4;

/// The grants of each call. A call is named by its scope, or by its metadata if it is for a set.
#[derive(Debug, Default)]
pub(crate) struct OneCallGrants {
    logged: BTreeMap<(Incarnation, String), BTreeSet<(Scope, Epoch)>>,
    answered: Vec<(String, v1::Grant)>,
}

fn call_name(scope: &str, metadata: &str) -> String {
    if metadata.is_empty() { scope } else { metadata }.to_owned()
}

impl OneCallGrants {
    pub(crate) fn applied(&mut self, incarnation: Incarnation, event: &GrantEvent) {
        // The other request id belongs to a wait.
        if event.request_id == Some(RequestId::FIRST) {
            let call = call_name(event.scope.as_str(), event.metadata.as_str());
            let grants = self.logged.entry((incarnation, call)).or_default();
            grants.insert((event.scope.clone(), event.epoch));
        }
    }

    /// Checks two promises: all copies of a call yield at most one epoch (P3), and each answer
    /// carries that epoch (P2).
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(grants) = self.logged.values().find(|grants| grants.len() > 1) {
            return Err(format!(
                "P3 exactly one is broken: a copy of an Open got another grant: {grants:?}"
            ));
        }
        for (call, grant) in &self.answered {
            let scope = Scope::parse(&grant.scope).unwrap();
            let logged = self
                .logged
                .get(&(grant.incarnation.parse().unwrap(), call.clone()));
            if logged
                .is_none_or(|grants| !grants.contains(&(scope, Epoch::new(grant.epoch).unwrap())))
            {
                return Err(format!("P2 is broken: no log has {}", grant.scope));
            }
        }
        Ok(())
    }
}

/// Returns the part of an Open request that acquires `scope`. It gives the current time as the time
/// of the first try.
pub(crate) fn first_acquire(caller: &Caller, scope: &str) -> v1::FirstAcquire {
    v1::FirstAcquire {
        scope: scope.to_owned(),
        request_id: 1,
        first_sent_ms: clock::ms(FIRST_WALL) + caller.network.now(),
        ..v1::FirstAcquire::default()
    }
}

pub(crate) async fn work(caller: Caller, has_sets: bool, until: Millis) {
    while caller.network.now() < until {
        tokio::spawn(job(caller.clone(), has_sets && fastrand::bool()));
        pause().await;
    }
    // Never return, because this process must outlive the last jobs.
    std::future::pending().await
}

async fn pause() {
    sleep(Duration::from_millis(fastrand::u64(0..PAUSE_MAX))).await;
}

async fn job(caller: Caller, is_for_set: bool) {
    let number = fastrand::u64(..);
    let mut first = first_acquire(&caller, &format!("{PREFIX}{number}"));
    if is_for_set {
        let set = sets::draw(POOL_PREFIX, POOL_SCOPES);
        first.scope.clear();
        first.any_of = Some((&set).into());
        first.metadata = format!("{}\n{number}", sets::metadata(&set));
    }
    let request = v1::OpenRequest {
        holder: OPERATOR.to_owned(),
        ttl: Some(duration::from_ms(caller.ttl)),
        open_id: Some(Uuid::from_u64_pair(caller.machine, number).to_string()),
        acquire: Some(first.clone()),
        ..v1::OpenRequest::default()
    };
    let mut is_closed = false;
    for _ in 0..COPIES {
        let node = caller.any_node();
        let mut sessions = SessionServiceClient::new(caller.connection(node, OPERATOR));
        let opening = Box::pin(sessions.open(request.clone()));
        if let Ok(opened) = caller.bounded(node, caller.ttl, opening).await {
            let v1::Session {
                session_id, grant, ..
            } = opened.into_inner();
            let waits = is_for_set && grant.is_none() && !is_closed;
            record(&first, grant, is_closed);
            if waits {
                wait(&caller, &first, session_id.clone()).await;
            }
            if fastrand::bool() {
                let closing = Box::pin(sessions.close(v1::CloseRequest { session_id }));
                is_closed |= caller.bounded(node, caller.ttl, closing).await.is_ok();
            }
        }
        pause().await;
    }
}

/// Queues for the set, so that later Open calls meet waits that they must not overtake.
async fn wait(caller: &Caller, first: &v1::FirstAcquire, session_id: String) {
    let request = v1::AcquireRequest {
        any_of: first.any_of.clone(),
        metadata: first.metadata.clone(),
        session_id,
        request_id: first.request_id + 1,
        wait: Some(duration::from_ms(PAUSE_MAX)),
        ..v1::AcquireRequest::default()
    };
    let node = caller.any_node();
    let mut client = EpochServiceClient::new(caller.connection(node, OPERATOR));
    drop(
        caller
            .bounded(node, caller.ttl, Box::pin(client.acquire(request)))
            .await,
    );
}

fn record(first: &v1::FirstAcquire, grant: Option<v1::Grant>, is_closed: bool) {
    recording::with(|recording| {
        if is_closed {
            recording.reach("a copy of an Open after its close");
        }
        if let Some(mut grant) = grant {
            recording.reach(match first.any_of {
                Some(_) => "a grant of a set from an Open",
                None => "a grant from an Open",
            });
            // Drop the certificate, because its random id would make equal runs differ.
            grant.certificate.clear();
            let call = call_name(&first.scope, &first.metadata);
            recording.one_call.answered.push((call, grant));
        }
    });
}
