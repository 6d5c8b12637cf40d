//! Remarks: warnings that an operation passes to its caller's callback.

use std::io;
use std::path::PathBuf;

use epoch_core::TrustError;

use crate::git::error::RepositoryError;

/// A problem that the user should know of, although the operation goes on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Remark {
    #[error("the fence has moved, and still admits this grant; pushing again")]
    FenceMoved,
    #[error("the certificate was renewed during the push; pushing again")]
    CertificateRenewed,
    #[error("an earlier holder keeps pushing; telling it to stop")]
    RaisingNotice,
    #[error("the push took effect, but its answer was lost; run `git fetch`")]
    AnswerLost,
    #[error("the fence records this push, but the remote's refs do not have it now")]
    ReplayNotOnRemote,
    #[error(
        "an older epochctl made this push, and recorded only its refspecs and commits; if its force, \
         push options or ref names differed, push again with a new intent id"
    )]
    ReplayWithoutDetails,
    #[error("this clone cannot remember the fence: {source}; make {} writable", folder.display())]
    UnwritableMemory { folder: PathBuf, source: io::Error },
    #[error("the pusher's trust bundles are ignored: {0}")]
    BundlesIgnored(#[source] TrustError),
    #[error("the newer trust bundle was not stored: {0}")]
    BundleNotStored(#[source] RepositoryError),
    #[error("there is no branch {0:?} yet; check its name")]
    MissingBranch(String),
}
