//! The errors of planning a push.

use crate::git::fence::FENCE_REFS;

/// The reason why a fenced push cannot be made from these arguments and settings. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error("the remote {remote} has several URLs, and each has its own fence")]
    SeveralUrls { remote: String },
    #[error("a mirror push would overwrite the fences")]
    Mirror,
    #[error("only an atomic push is fenced")]
    NotAtomic,
    #[error("a submodule's push would not be fenced")]
    Submodules,
    #[error("--delete takes only names of refs")]
    DeleteWithoutNames,
    #[error("--all takes no refspecs and no --tags")]
    AllWithRefspecs,
    #[error("remote.{remote}.push is set, so --force needs the target")]
    ForceWithoutTarget { remote: String, refspec: String },
    #[error("no branch with a commit is checked out")]
    NoBranch,
    #[error("push.default is `nothing`")]
    DefaultIsNothing,
    #[error("the current branch has no upstream of its name on this remote")]
    NoUpstream,
    #[error("the refspec {refspec} covers the fences in {FENCE_REFS}")]
    CoversFences { refspec: String },
    #[error(
        "the refspec {refspec} cannot be fenced: servers handle {prefix} outside the atomic push; \
         nothing was pushed"
    )]
    CoversForgeRefs {
        refspec: String,
        prefix: &'static str,
    },
}
