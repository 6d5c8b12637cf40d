//! These constants are the same in every run.

use std::time::Duration;

use epoch_core::Incarnation;
use uuid::Uuid;

use crate::{MachineId, Millis};

/// The lowest machine id that does not belong to a node.
pub(crate) const FIRST_WORKER: MachineId = 100;

/// The workers' scopes begin with this.
pub(crate) const WORK_PREFIX: &str = "work/";

pub(crate) const INCARNATION: Incarnation = Incarnation(Uuid::from_u128(2));

/// The wall clock when a run begins.
pub(crate) const FIRST_WALL: Duration = Duration::from_secs(1_800_000_000);

/// The most time that a node's clock gains within a TTL or a lock delay, including rounding.
pub(crate) const DRIFT: Millis = 8;
