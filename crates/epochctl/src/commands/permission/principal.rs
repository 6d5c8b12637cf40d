//! The principal that a `permission` command is about.

use epoch_core::Principal;

#[derive(Debug, clap::Args)]
pub(crate) struct PrincipalArg {
    /// A name for tokens, or the URI of a client certificate: 1 to 256 bytes. Its holders have this
    /// name, or begin with it and a slash.
    pub(super) principal: Principal,
}
