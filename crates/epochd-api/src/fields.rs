//! Conversions between the proto's fields and the state machine's types.

pub(crate) mod page;
pub mod parse;
pub(crate) mod reply;
mod sets;
