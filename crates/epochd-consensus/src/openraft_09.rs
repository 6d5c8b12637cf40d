//! Implements the features that openraft 0.9 lacks. Each file is named after the openraft feature that
//! would replace it.

pub(crate) mod commit_notice;
pub(crate) mod heartbeat_worker;
mod initialize_after_vote;
pub(crate) mod leader_transfer;
pub(crate) mod log_probe;
mod pre_vote;
pub(crate) mod step_down;
