//! The node's signing keys, what it signs for its peers, and the trust bundle that lists the keys.

pub(crate) mod cosigning;
pub(crate) mod keys;
pub(crate) mod signers;
pub(crate) mod trust;
