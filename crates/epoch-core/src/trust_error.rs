//! Why a bundle is not trusted. Both `signed_bundle.rs`, which checks one link of a chain, and
//! `trust.rs`, which checks a whole chain, return this error.

use crate::bundle::BundleRank;
use crate::id::ClusterId;
use crate::jws::JwsError;
use crate::keys::KeyId;

/// Why a bundle is not trusted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustError {
    /// A signature does not verify.
    #[error("a signature of the bundle: {0}")]
    Jws(#[from] JwsError),
    /// There is no bundle in the chain.
    #[error("the chain has no bundle; fetch it again")]
    EmptyChain,
    /// The bundle belongs to another cluster.
    #[error("the bundle is of cluster {found}, expected {expected}; check the address and the pin")]
    OtherCluster {
        /// The cluster that the bundle names.
        found: ClusterId,
        /// The pinned cluster.
        expected: ClusterId,
    },
    /// The bundle names another root key.
    #[error(
        "the bundle has another root key than the pin (key ids {found} and {expected}); compare \
         the pin with `epochctl key pin`, and ask the cluster's operator which one is current"
    )]
    OtherRoot {
        /// The root key that the bundle names.
        found: KeyId,
        /// The pinned root key.
        expected: KeyId,
    },
    /// The bundle needs the root key's signature.
    #[error(
        "bundle {rank} must be signed by the root key: no trusted bundle precedes it; \
         fetch the chain from the last root-signed bundle"
    )]
    NotRootSigned {
        /// The refused bundle.
        rank: BundleRank,
    },
    /// A signer is neither the root nor in the previous bundle.
    #[error("the bundle is signed by the key {kid}, which may not sign it; fetch the chain again")]
    UnknownSigner {
        /// The key.
        kid: KeyId,
    },
    /// A root-signed bundle is not newer than its predecessor.
    #[error("bundle {rank} is not newer than {last}, which it follows; fetch the chain again")]
    NotNewer {
        /// The refused bundle.
        rank: BundleRank,
        /// The previous bundle.
        last: BundleRank,
    },
    /// The chain has a gap.
    #[error(
        "bundle {rank} is not the next after {last}; fetch the chain from the last root-signed"
    )]
    NotNext {
        /// The refused bundle.
        rank: BundleRank,
        /// The previous bundle.
        last: BundleRank,
    },
    /// Too few nodes signed the bundle.
    #[error("signatures by different nodes: {found}, needed: {needed}; do not accept the bundle")]
    TooFewNodes {
        /// How many nodes signed.
        found: usize,
        /// How many nodes must sign.
        needed: usize,
    },
    /// Nodes changed more than the keys and the dates. That needs the root key.
    #[error(
        "bundle {rank} changes more than its keys and dates, or was issued before the last; \
         only the root key may do that"
    )]
    TermsChanged {
        /// The refused bundle.
        rank: BundleRank,
    },
    /// The chain's newest bundle ranks below the trusted one.
    #[error(
        "the newest bundle offered is {offered}, {current} is trusted already; the node was \
         rolled back or lags: ask another one"
    )]
    Rollback {
        /// The chain's newest bundle.
        offered: BundleRank,
        /// The trusted bundle.
        current: BundleRank,
    },
    /// Two different bundles have the same rank.
    #[error(
        "there are two different bundles {rank}; stop and call an operator: \
         keys were stolen or disks rolled back"
    )]
    Fork {
        /// The rank of both bundles.
        rank: BundleRank,
    },
    /// The verifier has a plain key set instead of a pinned root.
    #[error("this verifier has a plain key set, no pinned root; give it the pin")]
    NotPinned,
    /// The verifier takes its keys from bundles.
    #[error("this verifier has a pinned root; give it bundles, not a plain key set")]
    Pinned,
}
