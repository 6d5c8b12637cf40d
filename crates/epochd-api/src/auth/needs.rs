//! What a call requires of its caller. Each row of `rpcs.rs` states it, and `access.rs` checks it.

use epochd_machine::Verb;

/// What the access check knows of an RPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rpc {
    /// `Service.Method`, or the path of a route that is not in the proto.
    pub name: &'static str,
    /// What it requires of its caller.
    pub needs: Needs,
}

/// What a call requires of its caller, once the cluster has permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Not even a credential.
    Nothing,
    /// A valid credential, with or without permissions.
    Credential,
    /// Any permission other than `metrics`.
    AnyPermission,
    /// As `AnyPermission`. The handler also checks that the session is the caller's.
    OwnSession,
    /// This verb on the call's target. `operate` and `metrics` apply to the whole cluster.
    Verb(Verb),
}
