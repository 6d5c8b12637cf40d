//! Why a session or a grant is lost.

use std::fmt;

/// Why a session is lost. Every loss is final.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The cluster no longer has the session. If it had a task,
    /// [`Session::replaced_by`](crate::Session::replaced_by) says whether a retry has ended it.
    Expired,
    /// No keepalive was acknowledged for a TTL, or the keepalive task has ended. Another session
    /// may hold the scopes by now.
    Lapsed,
    /// The work was stuck: [`Session::progress`](crate::Session::progress) was not called within
    /// the stall limit, so the cluster stopped renewing the session.
    Stalled,
    /// Keepalives were denied for a TTL, because the client's token, certificate or permissions
    /// were removed.
    Denied,
    /// This client closed the session, or stopped renewing it on purpose.
    Closed,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "the cluster no longer has the session",
            Self::Lapsed => "no keepalive was acknowledged within its TTL",
            Self::Stalled => "it reported no progress, and was not renewed within its TTL",
            Self::Denied => {
                "its keepalives were denied for its TTL: the token was removed, or has no permission"
            }
            Self::Closed => "it was closed",
        })
    }
}

/// Why a grant is lost. Every loss is final.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantLoss {
    /// The grant's session is lost.
    Session(Loss),
    /// The cluster ended the grant: it was revoked, or a higher epoch was granted.
    Superseded,
    /// This client transferred the grant to another session, or may have.
    Transferred,
    /// This client released the grant.
    Released,
}

impl fmt::Display for GrantLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session(loss) => write!(f, "its session is lost: {loss}"),
            Self::Superseded => f.write_str("it was revoked, or followed by a higher epoch"),
            Self::Transferred => f.write_str("it was given to another session"),
            Self::Released => f.write_str("it was released"),
        }
    }
}
