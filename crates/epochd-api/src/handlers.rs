//! The handlers of the RPCs, by subject. The crate's documentation lists the steps that every
//! handler follows.

pub(crate) mod acquire;
pub(crate) mod addresses;
pub(crate) mod certify;
pub(crate) mod cluster;
pub(crate) mod first_acquire;
mod formats;
pub(crate) mod grants;
pub(crate) mod history;
pub(crate) mod identity;
pub(crate) mod keepalives;
pub(crate) mod lockout;
pub(crate) mod losses;
pub(crate) mod members;
pub(crate) mod notified;
pub(crate) mod permissions;
pub(crate) mod records;
pub(crate) mod rollback;
pub(crate) mod sessions;
pub(crate) mod steps;
pub(crate) mod tasks;
pub(crate) mod trust;
pub(crate) mod watches;
