//! The state that a node needs to admit callers. The permission check itself is in `epochd-api`.

pub(crate) mod denials;
pub(crate) mod gate;
pub mod issuer_keys;
pub(crate) mod key_fetches;
pub(crate) mod quotas;
pub(crate) mod rate_limits;
