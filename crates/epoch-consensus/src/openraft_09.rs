//! What openraft 0.9 lacks. Each file is named for the feature that would replace it.

mod heartbeat_worker;
pub(crate) mod leader_transfer;
mod pre_vote;
pub(crate) mod seeded_runtime;
pub(crate) mod step_down;
pub(crate) mod stream_append;
