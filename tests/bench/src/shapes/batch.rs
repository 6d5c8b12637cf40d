//! Clients acquire new scopes, and keep them. Their concurrent calls are sent together, if the
//! system's own client library does so.

use anyhow::Result;

use super::acquire;
use crate::figure::Findings;
use crate::settings::Settings;
use crate::statistics::counted;
use crate::system::cluster::{CONNECTIONS_MAX, Cluster};
use crate::system::epochd::Epochd;
use crate::system::etcd::Etcd;
use crate::system::{Caller, System};

const CLIENTS: usize = 256;

pub(super) async fn on_epochd(settings: &Settings) -> Result<Findings> {
    let cluster = Cluster::<Epochd>::start(settings).await?;
    let sessions = cluster.sessions(settings.most_clients_or(CLIENTS)).await?;
    let callers = cluster.library_callers(CONNECTIONS_MAX, sessions)?;
    measure(cluster, callers, settings).await
}

/// Makes single calls, because etcd's client does not batch.
pub(super) async fn on_etcd(settings: &Settings) -> Result<Findings> {
    let cluster = Cluster::<Etcd>::start(settings).await?;
    let callers = cluster.clients(settings.most_clients_or(CLIENTS)).await?;
    measure(cluster, callers, settings).await
}

async fn measure(
    mut cluster: Cluster<impl System>,
    callers: Vec<impl Caller>,
    settings: &Settings,
) -> Result<Findings> {
    let case = counted(callers.len(), "client");
    let window = cluster.measure(acquire::start(callers)?, settings).await?;
    Ok(Findings::of(&case, window.figures()))
}
