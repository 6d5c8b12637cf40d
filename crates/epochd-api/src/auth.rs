//! Authentication and authorization of callers.

pub(crate) mod access;
pub(crate) mod credential;
pub(crate) mod login;
pub(crate) mod needs;
pub(crate) mod visible;
