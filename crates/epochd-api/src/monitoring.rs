//! What metrics and traces record of a call.

pub(crate) mod latency;
pub(crate) mod spans;
