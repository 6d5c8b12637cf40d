//! Measuring a shape. Each shape has its own file, and starts the clusters that it needs.

mod acquire;
mod batch;
mod failover;
mod flood;
mod growth;
mod handover;
mod hold;
mod job;
mod keepalive;
mod memory;
mod restart;
mod stability;

use anyhow::{Result, bail};

use crate::figure::Findings;
use crate::rival::Rival;
use crate::settings::Settings;
use crate::shape::Shape;
use crate::system::epochd::Epochd;
use crate::system::etcd::Etcd;

/// Runs `shape` once on epochd.
pub(crate) async fn on_epochd(shape: Shape, settings: &Settings) -> Result<Findings> {
    match shape {
        Shape::Job => Box::pin(job::measure(None, settings)).await,
        Shape::Acquire => acquire::measure::<Epochd>(settings).await,
        Shape::Batch => batch::on_epochd(settings).await,
        Shape::Handover => handover::measure::<Epochd>(settings).await,
        Shape::Keepalive => keepalive::measure::<Epochd>(settings).await,
        Shape::Flood => flood::measure(settings).await,
        Shape::Hold => hold::measure(settings).await,
        Shape::Failover => failover::measure::<Epochd>(settings).await,
        Shape::Restart => restart::measure::<Epochd>(settings).await,
        Shape::Stability => Box::pin(stability::measure::<Epochd>(settings)).await,
        Shape::Memory => memory::measure::<Epochd>(settings).await,
        Shape::Growth => growth::measure(settings).await,
    }
}

/// Runs `shape` once on `rival`. Fails if the rival has no counterpart of this shape.
pub(crate) async fn on_rival(shape: Shape, rival: Rival, settings: &Settings) -> Result<Findings> {
    match (shape, rival) {
        (Shape::Job, _) => Box::pin(job::measure(Some(rival), settings)).await,
        (Shape::Acquire, Rival::Etcd) => acquire::measure::<Etcd>(settings).await,
        (Shape::Batch, Rival::Etcd) => batch::on_etcd(settings).await,
        (Shape::Handover, Rival::Etcd) => handover::measure::<Etcd>(settings).await,
        (Shape::Keepalive, Rival::Etcd) => keepalive::measure::<Etcd>(settings).await,
        (Shape::Failover, Rival::Etcd) => failover::measure::<Etcd>(settings).await,
        (Shape::Restart, Rival::Etcd) => restart::measure::<Etcd>(settings).await,
        (Shape::Stability, Rival::Etcd) => Box::pin(stability::measure::<Etcd>(settings)).await,
        (Shape::Memory, Rival::Etcd) => memory::measure::<Etcd>(settings).await,
        _ => bail!("{} has no counterpart of {shape}", rival.name()),
    }
}
