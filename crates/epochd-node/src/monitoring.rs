//! What a node reports of itself: status, readiness, metrics and traces.

pub(crate) mod clock_status;
pub mod disk_space;
mod expiring_tokens;
pub(crate) mod metrics;
mod principals;
pub(crate) mod readiness;
mod record_room;
pub(crate) mod status;
mod task_room;
pub mod traces;
