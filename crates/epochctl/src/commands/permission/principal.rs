//! The principal that a `permission` command is about.

use epoch_core::Principal;

#[derive(Debug, clap::Args)]
pub(crate) struct PrincipalArg {
    /// The principal: a name that tokens log in as, or the URI of a client certificate, 1 to 256 bytes.
    /// The principal's holders must have this name, or begin with this name and a slash.
    pub(super) principal: Principal,
}
