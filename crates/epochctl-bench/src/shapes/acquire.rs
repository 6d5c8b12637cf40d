//! Clients acquire new scopes, and keep or release them.

use anyhow::Result;

use crate::figure::Findings;
use crate::load::Load;
use crate::rival::Rival;
use crate::statistics::counted;
use crate::system::{Caller, LeaseStore};
use crate::{Calls, Settings, Shape, scopes};

const CLIENTS_MAX: usize = 256;

/// What a client does with a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    Keep,
    Release,
}

pub(super) async fn keeping<L: LeaseStore>(settings: &Settings) -> Result<Findings> {
    let mut findings = Findings::default();
    if settings.calls != Some(Calls::Batched) {
        let counts: &[usize] = match settings.scorecard {
            true => &[1, 16, CLIENTS_MAX],
            false => &[1, 16, 64, CLIENTS_MAX],
        };
        findings.append(single::<L>(settings, counts, Then::Keep).await?);
    }
    if settings.calls != Some(Calls::Single) {
        findings.append(batched::<L>(settings).await?);
    }
    Ok(findings)
}

pub(super) async fn releasing<L: LeaseStore>(settings: &Settings) -> Result<Findings> {
    single::<L>(settings, &[1, 64], Then::Release).await
}

async fn single<L: LeaseStore>(
    settings: &Settings,
    counts: &[usize],
    then: Then,
) -> Result<Findings> {
    let mut store = L::start(settings).await?;
    let mut findings = Findings::default();
    for clients in settings.clients_or(counts) {
        let load = start(store.callers(clients).await?, then)?;
        let window = store.measure(load, settings).await?;
        findings.add(&counted(clients, "client"), window.figures());
    }
    Ok(findings)
}

/// Measures batched calls. It starts new servers, so that no system still holds the scopes from the
/// single calls.
async fn batched<L: LeaseStore>(settings: &Settings) -> Result<Findings> {
    let mut store = L::start(settings).await?;
    let clients = settings.most_clients_or(CLIENTS_MAX);
    let load = start(store.batching_callers(clients).await?, Then::Keep)?;
    let window = store.measure(load, settings).await?;
    let mut findings = Findings::default();
    let case = format!("{}, batched", counted(clients, "client"));
    findings.add(&case, window.figures());
    let rivals = [
        (Rival::Etcd, "etcd's client"),
        (Rival::Postgres, "the lease table's client"),
    ];
    let is_compared = |(rival, _): &(Rival, &str)| settings.compares(Shape::Acquire, *rival);
    for (_, client) in rivals.into_iter().filter(is_compared) {
        let remark =
            format!("{client} does not batch: in acquire's batched case it makes single calls");
        findings.remarks.push(remark);
    }
    Ok(findings)
}

/// Starts a client for each caller. An operation includes the release, if there is one, but the
/// recorded latency is only that of the acquire.
pub(super) fn start(callers: Vec<impl Caller>, then: Then) -> Result<Load> {
    let mut load = Load::new()?;
    for mut caller in callers {
        let meter = load.meter();
        load.spawn(async move {
            while meter.is_running() {
                let scope = scopes::fresh();
                let began = epoch_os::clock::boot();
                let held = caller.acquire(scope).await?;
                let latency = epoch_os::clock::since(began);
                if then == Then::Release {
                    caller.release(held).await?;
                }
                meter.record(latency);
            }
            Ok(())
        });
    }
    Ok(load)
}
