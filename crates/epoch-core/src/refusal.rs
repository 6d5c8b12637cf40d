//! A guard's refusals, and their mapping to the public reasons.

use crate::id::{ClusterId, Epoch, Incarnation};
use crate::name::Scope;
use crate::reason::Reason;
use crate::verify::VerifyError;

/// Why a guard refused a write or a barrier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The write has no certificate. Guards deny by default.
    #[error("no certificate came with the write; acquire the scope and attach its certificate")]
    NoCertificate,
    /// The certificate does not verify.
    #[error("the certificate does not verify: {0}")]
    Certificate(VerifyError),
    /// The certificate is for another scope than the resource's.
    #[error(
        "the certificate is for scope {certificate:?}, the resource is {resource:?}; present the certificate of the resource's own scope"
    )]
    ScopeDiffers {
        /// The resource's scope.
        resource: Scope,
        /// The certificate's scope.
        certificate: Scope,
    },
    /// The certificate comes from a revoke, so its epoch has no holder.
    #[error(
        "the certificate has no holder and is valid only for barriers; a write needs the certificate of a grant"
    )]
    Holderless,
    /// A SQLite file belongs to another cluster, or cannot tell to which one it belongs.
    #[error(
        "{} (upgrade step \"Name a SQLite file's cluster\" in the changelog of 0.3.0)",
        wrong_cluster(*named, *presented)
    )]
    WrongCluster {
        /// The cluster that the file names, if any.
        named: Option<ClusterId>,
        /// The certificate's cluster.
        presented: ClusterId,
    },
    /// The fence has a higher epoch than the certificate. This is also returned if the fence was
    /// [forgotten](Self::forgotten), and may have had a higher epoch.
    #[error("{}", superseded(*presented, *fence, *intent_recorded))]
    Superseded {
        /// The certificate's epoch.
        presented: Epoch,
        /// The fence's epoch. It equals `presented` if the fence is forgotten.
        fence: Epoch,
        /// Whether this intent, with this payload, had taken effect before.
        intent_recorded: bool,
    },
    /// The fence has a higher incarnation.
    #[error("incarnation {presented} is below the fence's {fence}; {}", Reason::IncarnationVoid.next_step())]
    IncarnationVoid {
        /// The certificate's incarnation.
        presented: Incarnation,
        /// The fence's incarnation.
        fence: Incarnation,
    },
    /// Two different grants have the same (incarnation, epoch).
    #[error("epoch {epoch} was admitted here for another grant; {}", Reason::EpochForked.next_step())]
    Forked {
        /// The epoch that was issued twice.
        epoch: Epoch,
    },
    /// The intent id was used before with another payload.
    #[error(
        "the intent id was used before with another payload; use a new intent id for a new action"
    )]
    IntentReused,
    /// The content is not at the expected revision.
    #[error(
        "the content is at revision {actual}, not {expected}; read again and redo the change on what is there"
    )]
    RevisionDiffers {
        /// The revision that the caller expected.
        expected: u64,
        /// The current revision.
        actual: u64,
    },
}

fn wrong_cluster(named: Option<ClusterId>, presented: ClusterId) -> String {
    let install = "epochctl guard install --database FILE --pin PIN";
    match named {
        Some(named) => format!(
            "the SQLite file belongs to cluster {named}, the certificate to {presented}; check the \
             endpoints and the file's path; if the cluster was replaced on purpose, the file's \
             owner runs `{install} --replace-pin` once"
        ),
        None => format!(
            "the SQLite file names no cluster, and has fences of another incarnation than this \
             certificate of cluster {presented}; check the endpoints and the file's path; if that \
             cluster was restored or replaced, the file's owner runs `{install}` once"
        ),
    }
}

fn superseded(presented: Epoch, fence: Epoch, intent_recorded: bool) -> String {
    if presented == fence {
        return format!(
            "epoch {presented} is as old as scopes that this guard has forgotten, so it may have \
             been replaced; if the work is still to be done, acquire the scope again"
        );
    }
    // The write may have had no intent, so the message mentions an intent only if one is recorded.
    let recorded = if intent_recorded {
        "this intent took effect before; "
    } else {
        ""
    };
    let next_step = Reason::EpochSuperseded.next_step();
    format!("epoch {presented} is below the fence at {fence}; {recorded}{next_step}")
}

impl Refusal {
    /// Builds the refusal for a scope whose fence may have been deleted as unused ("forgotten"). It
    /// applies if the scope has no fence, and the epoch is not above the floor (the highest epoch
    /// of the deleted fences). The result is a [`Superseded`](Self::Superseded), so that code that
    /// stops on that refusal also stops on this one.
    #[must_use]
    pub fn forgotten(presented: Epoch) -> Self {
        Self::Superseded {
            presented,
            fence: presented,
            intent_recorded: false,
        }
    }

    /// The stable reason that the API reports for this error.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self {
            Self::NoCertificate | Self::ScopeDiffers { .. } | Self::Holderless => {
                Reason::CertificateInvalid
            }
            Self::Certificate(error) => error.reason(),
            Self::WrongCluster { .. } => Reason::WrongCluster,
            Self::Superseded { .. } => Reason::EpochSuperseded,
            Self::IncarnationVoid { .. } => Reason::IncarnationVoid,
            Self::Forked { .. } => Reason::EpochForked,
            Self::IntentReused => Reason::IntentReused,
            Self::RevisionDiffers { .. } => Reason::RevisionMismatch,
        }
    }
}

impl From<VerifyError> for Refusal {
    fn from(error: VerifyError) -> Self {
        Self::Certificate(error)
    }
}
