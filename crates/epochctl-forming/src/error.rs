//! Why a run ends before its goal.

use epoch_client::ErrorKind;
use epoch_core::{ClusterId, NodeId, Reason};
use epochd_enrolment::FIRST_NODES_MAX;

use crate::store::StoreError;

pub(crate) type Result<T = ()> = std::result::Result<T, FormError>;

/// The advice for a node whose disk must not be used by a member of the cluster.
const EMPTY_IT: &str = "stop that node, empty its data folder, start it with the ticket, and run \
                        this again with --replace";
const LOST_KEYS: &str =
    "If the keys are lost, see \"The keys folder is lost\" in the manual's \"TLS\"";
pub(crate) const RESTORE: &str = "`epochd restore` (the runbook's \"Restore a backup\")";

/// Why the listed nodes are not all ready voters. What was done so far stays, and the next run
/// continues from there.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// The run's time is up. The text says what it was waiting for.
    #[error("{0}")]
    Unfinished(String),
    /// The operator has to decide or mend something.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The cluster has refused a call.
    #[error(transparent)]
    Cluster(epoch_client::Error),
    /// The key store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This machine could not make a key, a signature or a message.
    #[error(transparent)]
    Local(Box<dyn std::error::Error + Send + Sync>),
}

/// A problem that waiting cannot resolve. Nodes are named by their client address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum Refusal {
    #[error(
        "{0} has no forming secret: check --keys. To make one, run `epochctl cluster ticket`, and \
         start the nodes with that ticket. {LOST_KEYS}"
    )]
    NoSecret(String),
    #[error("{entry} in {store} is needed, and cannot be used: {why}. Put the right one back")]
    Entry {
        store: String,
        entry: String,
        why: String,
    },
    #[error(
        "{0} has another ticket: check --keys, or start that node with the ticket that `epochctl \
         cluster ticket` prints. {LOST_KEYS}"
    )]
    OtherTicket(String),
    #[error("{address} refuses: {why}")]
    ByNode { address: String, why: String },
    #[error(
        "{0} and {1} are the same node, or copies of one disk: list each node once, and empty the \
         data folder of a copy"
    )]
    Twice(String, String),
    #[error("{0} is the address of two listeners: give each its own")]
    SharedAddress(String),
    #[error("{0} nodes are listed; a cluster starts with 1 to {FIRST_NODES_MAX}")]
    Count(usize),
    #[error(
        "the node at {remote} could not reach {local}: use a name or address that all hosts can \
         dial. A member gets one with `epochd move` (the manual's \"Addresses\")"
    )]
    LocalAddress { local: String, remote: String },
    #[error(
        "{plaintext} serves in plaintext, and {tls} over TLS. For TLS, start all nodes with the \
         ticket. For plaintext, start all with --allow-plaintext"
    )]
    MixedTls { plaintext: String, tls: String },
    #[error(
        "{0} has no server certificate, and the other nodes have theirs from a CA that --keys does \
         not hold: start it with --tls-cert and --tls-key"
    )]
    NoServerCertificate(String),
    #[error(
        "the server certificate of {address} is not trusted: {why}. Give its CA with --ca, and list \
         the node by a name that the certificate has"
    )]
    Untrusted { address: String, why: String },
    #[error(
        "{0} belongs to a cluster already, and --keys has nothing of that cluster, so no node was \
         changed: give the keys that it was made with. {LOST_KEYS}"
    )]
    UnknownCluster(String),
    #[error(
        "{address} belongs to the cluster {found}, and not to {wanted}: check the list and --keys"
    )]
    OtherCluster {
        address: String,
        found: ClusterId,
        wanted: ClusterId,
    },
    #[error("{0} is a node from before the cluster's last restore: {EMPTY_IT}")]
    OldIncarnation(String),
    #[error(
        "{0} waits with keys that a member has had, so its disk was rolled back or copied: {EMPTY_IT}"
    )]
    UsedKeys(String),
    #[error(
        "{0} holds the keys of a cluster, and all listed nodes are empty, so nothing was formed. If \
         the cluster has other nodes, list them too. If its disks are lost, restore a backup with \
         {RESTORE}. For another cluster, which today's resources will not trust, use new --keys and \
         their ticket"
    )]
    AllLost(String),
    #[error(
        "{lost} of the {voters} voters have lost their disks, so the cluster has no quorum, and \
         nothing was formed or replaced. If the disks cannot be put back, save what {survivor} has \
         with `epochctl backup save --stale`, and restore that or a newer backup with {RESTORE}"
    )]
    MajorityLost {
        lost: usize,
        voters: usize,
        survivor: String,
    },
    #[error(
        "node {node} is gone, and an empty node waits at {address}. If its disk is only unmounted, \
         or its host only down, put that right. Otherwise run this again with --replace"
    )]
    NeedsReplace { node: NodeId, address: String },
    #[error(
        "node {node} at {address} is a member, and is not listed: list all nodes, or remove that one \
         with `epochctl member remove {node}`"
    )]
    Unlisted { node: NodeId, address: String },
    #[error("{address} runs node {node}, which was removed. Leave it out, or {EMPTY_IT}")]
    Removed { node: NodeId, address: String },
    #[error("node {node} at {address} has lost a part of its log: {EMPTY_IT}")]
    LostLog { node: NodeId, address: String },
    #[error(
        "the cluster does not trust the peer CA in {0}, so no peer certificate was issued. Put its current \
         peer-ca.pem and peer-ca-key.pem there: a restore may have made new ones. If they are lost, \
         give --new-ca peer"
    )]
    OtherPeerCa(String),
    #[error(
        "this machine's clock is {difference} the clock of {address}, so nothing was issued to that \
         node: set the wrong clock right, and run this again"
    )]
    Clock { difference: String, address: String },
    #[error(
        "{0} cannot change to a new CA, because it has no ticket, or does not use the files in its \
         tls/ folder: start it with the ticket, and run this again"
    )]
    TakesNoNewCa(String),
    #[error(
        "{0}, and the node cannot take a new one from this command: start it with the ticket, and \
         run this again. Or see \"Renew by hand\" in the manual's \"TLS\""
    )]
    TakesNoRenewal(String),
    #[error(
        "{0}, and the peer CA in --keys cannot mend that: put the cluster's current peer-ca.pem and \
         peer-ca-key.pem there, or give --new-ca peer. For a CA of your own, see \"Renew by hand\" in \
         the manual's \"TLS\""
    )]
    NotRenewed(String),
    #[error(
        "the server certificate of {0} is not from client-ca.pem in --keys, so no new server CA was \
         made. If that file is lost, copy it from a client. A CA of your own is yours to replace"
    )]
    OtherServerCa(String),
    #[error(
        "the nodes are in place, but too few can sign the trust bundle that drops the lost keys. \
         Put root-key.json back into --keys, and run this again. Or sign offline: `epochctl key bundle \
         >chain.json`, `epochctl key sign chain.json --root root-key.json {0} >next.jwt`, `epochctl key \
         submit @next.jwt`"
    )]
    NeedsRoot(String),
    #[error(
        "{0} would form a cluster of one node, which listens at neither of the last two ports: if \
         these are three nodes, put spaces between them. For one node, give only its client address"
    )]
    CommasBetweenNodes(String),
    #[error(
        "{0} is an operator, so its token would not be limited to a prefix: give the worker another name"
    )]
    WorkerOperates(String),
}

impl From<epoch_client::Error> for FormError {
    fn from(error: epoch_client::Error) -> Self {
        match error.kind() {
            ErrorKind::Unavailable(_)
            | ErrorKind::Refused(
                Reason::NoLeader
                | Reason::NoQuorum
                | Reason::NotReady
                | Reason::ClockUntrusted
                | Reason::Overloaded
                | Reason::RateLimited,
            ) => Self::Unfinished(error.to_string()),
            _ => Self::Cluster(error),
        }
    }
}

macro_rules! local_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for FormError {
            fn from(error: $error) -> Self {
                Self::Local(error.into())
            }
        }
    )*};
}

local_errors!(
    epoch_core::BundleError,
    epoch_core::RootKeyError,
    epoch_core::SigningKeyError,
    epoch_core::VerifyingKeyError,
    epochd_enrolment::IssueError,
    epochd_enrolment::MessageError,
    epochd_enrolment::secrets::NoRandomness,
    serde_json::Error
);
