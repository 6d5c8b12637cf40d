//! These workers open a session and acquire a new scope in one call. They send that call several
//! times, to random nodes, and also after they have closed the session.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::{Epoch, Incarnation, Scope};
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_proto::{duration, v1};
use epochd_consensus::clock;
use tokio::time::sleep;
use uuid::Uuid;

use crate::caller::Caller;
use crate::cluster::OPERATOR;
use crate::constants::FIRST_WALL;
use crate::{Millis, recording};

pub(crate) const PREFIX: &str = "once/";
const PAUSE_MAX: Millis = 800;
const COPIES: usize = 4;

/// The epochs of each call's scope.
#[derive(Debug, Default)]
pub(crate) struct OneCallGrants {
    logged: BTreeMap<(Incarnation, Scope), BTreeSet<Epoch>>,
    answered: Vec<v1::Grant>,
}

impl OneCallGrants {
    pub(crate) fn applied(&mut self, incarnation: Incarnation, scope: &Scope, epoch: Epoch) {
        let epochs = self.logged.entry((incarnation, scope.clone()));
        epochs.or_default().insert(epoch);
    }

    /// Checks two promises: all copies of a call yield at most one epoch (P3), and each answer
    /// carries that epoch (P2).
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(((_, scope), _)) = self.logged.iter().find(|(_, epochs)| epochs.len() > 1) {
            return Err(format!(
                "P3 exactly one is broken: a copy of an Open got {scope} again"
            ));
        }
        for grant in &self.answered {
            let scope = Scope::parse(&grant.scope).unwrap();
            let logged = self
                .logged
                .get(&(grant.incarnation.parse().unwrap(), scope));
            if logged.is_none_or(|epochs| !epochs.contains(&Epoch::new(grant.epoch).unwrap())) {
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

pub(crate) async fn work(caller: Caller, until: Millis) {
    while caller.network.now() < until {
        tokio::spawn(job(caller.clone()));
        pause().await;
    }
    // Never return, because this process must outlive the last jobs.
    std::future::pending().await
}

async fn pause() {
    sleep(Duration::from_millis(fastrand::u64(0..PAUSE_MAX))).await;
}

async fn job(caller: Caller) {
    let number = fastrand::u64(..);
    let request = v1::OpenRequest {
        holder: OPERATOR.to_owned(),
        ttl: Some(duration::from_ms(caller.ttl)),
        open_id: Some(Uuid::from_u64_pair(caller.machine, number).to_string()),
        acquire: Some(first_acquire(&caller, &format!("{PREFIX}{number}"))),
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
            record(grant, is_closed);
            if fastrand::bool() {
                let closing = Box::pin(sessions.close(v1::CloseRequest { session_id }));
                is_closed |= caller.bounded(node, caller.ttl, closing).await.is_ok();
            }
        }
        pause().await;
    }
}

fn record(grant: Option<v1::Grant>, is_closed: bool) {
    recording::with(|recording| {
        if is_closed {
            recording.reach("a copy of an Open after its close");
        }
        if let Some(mut grant) = grant {
            recording.reach("a grant from an Open");
            // Drop the certificate, because its random id would make equal runs differ.
            grant.certificate.clear();
            recording.one_call.answered.push(grant);
        }
    });
}
