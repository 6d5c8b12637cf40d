//! Who the caller is, and whether it may make a call.

pub(crate) mod access;
pub(crate) mod credential;
pub(crate) mod login;
pub(crate) mod needs;
