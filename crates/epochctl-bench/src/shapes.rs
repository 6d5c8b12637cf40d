//! Measuring a shape. Each shape has its own file, and starts the clusters that it needs.

mod acquire;
mod failover;
mod flood;
mod growth;
mod guard;
mod handover;
mod hold;
mod idle;
mod job;
mod keepalive;
mod memory;
mod restart;
mod stability;
mod steady;
mod verify;
mod watch;

use anyhow::{Result, bail};

use crate::Settings;
use crate::figure::Findings;
use crate::rival::Rival;
use crate::shape::Shape;
use crate::system::etcd::Etcd;
use crate::system::postgres::LeaseTable;
use crate::system::{Cluster, System};

impl Shape {
    /// Runs the shape once on `rival`. Fails if the rival has no equivalent of this shape.
    pub(crate) async fn measure_on(self, rival: Rival, settings: &Settings) -> Result<Findings> {
        match (rival, self) {
            (_, Self::Job) => Box::pin(job::measure(Some(rival), settings)).await,
            (Rival::Etcd, _) => Box::pin(self.measure::<Etcd>(settings)).await,
            (Rival::Postgres, Self::Acquire) => acquire::keeping::<LeaseTable>(settings).await,
            (Rival::Postgres, Self::AcquireRelease) => {
                acquire::releasing::<LeaseTable>(settings).await
            }
            (Rival::Postgres | Rival::PostgresAlone, _) => {
                bail!("a lease table has no counterpart")
            }
        }
    }

    /// Runs the shape once on the system `S`. `S` must be epochd for the shape `job`, and for every
    /// shape that does not [run on etcd](Self::runs_on_etcd).
    pub(crate) async fn measure<S: System>(self, settings: &Settings) -> Result<Findings> {
        match self {
            Self::Job => Box::pin(job::measure(None, settings)).await,
            Self::Acquire => acquire::keeping::<Cluster<S>>(settings).await,
            Self::AcquireRelease => acquire::releasing::<Cluster<S>>(settings).await,
            Self::Handover => handover::measure::<S>(settings).await,
            Self::Keepalive => keepalive::measure::<S>(settings).await,
            Self::Watch => watch::measure::<S>(settings).await,
            Self::Idle => idle::measure::<S>(settings).await,
            Self::Flood => flood::measure(settings).await,
            Self::Hold => hold::measure(settings).await,
            Self::Failover => failover::measure::<S>(settings).await,
            Self::Restart => restart::measure::<S>(settings).await,
            Self::Memory => memory::measure::<S>(settings).await,
            Self::Verify => verify::measure(settings).await,
            Self::Guard => Box::pin(guard::measure(settings)).await,
            Self::Growth => growth::measure(settings).await,
            Self::Steady => steady::measure(settings).await,
            Self::Stability => Box::pin(stability::measure::<S>(settings)).await,
        }
    }
}
