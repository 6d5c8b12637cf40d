//! What a call requires of its caller. Each row of `rpcs.rs` states a requirement, and `access.rs`
//! checks it.

use epochd_machine::Verb;

/// An RPC's name and access requirement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rpc {
    /// `Service.Method`, or the path of a route that is not in the proto.
    pub name: &'static str,
    /// What the RPC requires of its caller.
    pub needs: Needs,
}

/// What a call requires of its caller, once the cluster has permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Anyone may call, even without a credential.
    Nothing,
    /// The caller needs a valid credential, but needs no permission.
    Credential,
    /// Any permission other than `metrics`.
    AnyPermission,
    /// Any permission other than `metrics`. The handler also checks that the caller owns the
    /// session.
    OwnSession,
    /// This verb on the call's target. `operate` and `metrics` apply to the whole cluster.
    Verb(Verb),
}
