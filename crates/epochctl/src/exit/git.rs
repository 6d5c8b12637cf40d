//! The exit code, reason and next step for each error of the git guard.

use crate::git::hook::HookError;
use crate::git::install::InstallError;
use crate::git::upkeep::UpkeepError;
use crate::git::{FENCE_REFS, PlanError, PushError, RepositoryError};
use epoch_core::Reason;

use crate::exit::CliError;
use crate::files;

const CONVERSION_STEP: &str =
    r#"(upgrade step "Convert the git fences" in the changelog of 0.3.0)"#;

impl From<RepositoryError> for CliError {
    fn from(error: RepositoryError) -> Self {
        use RepositoryError as E;
        match error {
            E::CannotRunGit(_) => Self::local(error, "install it, and check PATH"),
            E::GitFailed { .. } => Self::local(error, "correct that, and try again"),
            E::GitTooOld => Self::local(error, "install version 2.31 or later"),
            E::UnwritableHook { path, source } => {
                files::unwritable(Self::local, "hook", &path, &source)
            }
            E::MalformedRecord { .. } | E::OtherScope { .. } => Self::local(
                error,
                "restore that ref on the server, or upgrade if a newer epochctl wrote it",
            ),
            E::Unconverted { .. } => Self::local(
                error,
                format!(
                    "once the scope's old workers have stopped, the repository's owner runs \
                     `epochctl git convert` {CONVERSION_STEP}"
                ),
            ),
            E::DamagedPin { .. } | E::DamagedTrust { .. } => {
                Self::local(error, "remove the guard, and install it again")
            }
            E::InvalidScope { .. } => Self::usage(error, "use another name"),
        }
    }
}

impl From<PlanError> for CliError {
    fn from(error: PlanError) -> Self {
        use PlanError as E;
        let next_step = match &error {
            E::SeveralUrls { .. } => "push to one URL at a time",
            E::Mirror => "name the branches, and push to a remote that is no mirror",
            E::NotAtomic => "leave --no-atomic out",
            E::Submodules => "run `epochctl git push` in each submodule first",
            E::DeleteWithoutNames => "write --delete REMOTE BRANCH",
            E::AllWithRefspecs => "give one or the other",
            E::ForceWithoutTarget { refspec, .. } => &format!("write {refspec}:BRANCH"),
            E::NoBranch | E::DefaultIsNothing | E::NoUpstream => {
                "name what to push, as in: epochctl git push -u origin BRANCH"
            }
            E::CoversFences { .. } => "name branches or tags",
            E::CoversForgeRefs { .. } => "push to a branch, and open the review from that",
        };
        Self::usage(error, next_step)
    }
}

impl From<PushError> for CliError {
    fn from(error: PushError) -> Self {
        use PushError as E;
        match error {
            E::Plan(error) => error.into(),
            E::Repository(error) => error.into(),
            E::UnreadableFence { is_final: true, .. } => {
                Self::local(error, "check the remote's name and your credentials")
            }
            E::UnreadableFence { .. } => {
                Self::unavailable(error, "check the server, and try again")
            }
            E::UnreadableMemory { .. } => Self::local(error, "make that folder readable"),
            E::Denied(denied) => denied.into(),
            E::BelowRememberedFence { reason, .. } => Self::refused(reason, error),
            E::WrongCluster { .. } => Self::refused(Reason::WrongCluster, error).with_next_step(
                "check the endpoints, or run `epochctl guard git --replace-pin` there",
            ),
            E::LocalRefsChanged => Self::local(error, "push again"),
            E::IntentHadOtherOptions | E::IntentHadOtherRefs | E::IntentLacksRefs { .. } => {
                Self::refused(Reason::IntentReused, error)
            }
            // The hook's message already says what to do next, so add no advice.
            E::RefusedByHook { reason, .. } => Self::refused(reason, error).with_next_step(""),
            E::OutdatedHook => Self::local(
                error,
                format!("run the new `epochctl guard git` on the server {CONVERSION_STEP}"),
            ),
            E::AtomicUnsupported => Self::refused(Reason::Unimplemented, error)
                .with_next_step("set receive.advertiseAtomic there, or use another server"),
            E::FenceRejected(_) => Self::local(
                error,
                format!("let this user fetch and force-push {FENCE_REFS}*"),
            ),
            E::PushOptionsUnsupported => Self::local(
                error,
                "run `epochctl guard git` there; if it is only a copy, delete that ref",
            ),
            E::RefLocked(_) => Self::refused(Reason::Overloaded, error).with_next_step(
                "try again; if the server's git has died, remove the lock file that it names",
            ),
            E::InconsistentFence => Self::refused(Reason::Overloaded, error).with_next_step(
                "check it for a lagging replica, and for hideRefs settings that cover refs/x-epoch",
            ),
            E::Contended => Self::unavailable(error, "try again"),
            E::PartlyRejected {
                is_intent_spent: true,
            } => Self::local(error, "push again, with a new intent id or none"),
            E::PartlyRejected { .. } | E::Failed(_) => {
                Self::local(error, "correct what git reports, and push again")
            }
            E::OutcomeUnknown(_) => Self::unavailable(error, "run the same command again"),
        }
    }
}

impl From<HookError> for CliError {
    fn from(error: HookError) -> Self {
        use HookError as E;
        match error {
            E::Repository(error) => error.into(),
            E::NoSettings => Self::local(error, "run `epochctl guard git` on the server"),
            E::Unfenced { .. } => Self::refused(Reason::CertificateInvalid, error)
                .with_next_step("only the scope's holder may push, with `epochctl git push`"),
            E::Denied(denied) => denied.into(),
        }
    }
}

impl From<InstallError> for CliError {
    fn from(error: InstallError) -> Self {
        use InstallError as E;
        match error {
            E::Repository(error) => error.into(),
            E::RunByRoot { owner } => {
                Self::usage(error, format!("run this with sudo -u '#{owner}'"))
            }
            E::ForeignHook { .. } => Self::local(error, "use `epochctl git push` without the hook"),
            E::UpdatesWorktree => {
                Self::local(error, "check them out in a post-receive hook instead")
            }
            E::NotInstalled => Self::usage(
                error,
                "give --pin, as `epochctl key pin` prints it, and --branch BRANCH=SCOPE",
            ),
            E::OtherPin { .. } => Self::usage(error, "check yours, or add --replace-pin"),
            E::FormerPin => Self::usage(
                error,
                "list the pins oldest first; only `--replace-pin` brings a dropped pin back",
            ),
            E::NoSuchRule { .. } => {
                Self::usage(error, "list the rules with `epochctl guard git REPOSITORY`")
            }
            E::InvalidBranch { .. } => Self::usage(error, "give a name, or its beginning and a *"),
        }
    }
}

impl From<UpkeepError> for CliError {
    fn from(error: UpkeepError) -> Self {
        use UpkeepError as E;
        match error {
            E::Repository(error) => error.into(),
            E::Remote(error) => error.into(),
            E::Folder(error) => error.into(),
            E::NoRepository(_) => Self::usage(
                error,
                "give the repository's folder on the server, or run this in a clone",
            ),
            E::Guarded => Self::refused(Reason::PermissionDenied, error).with_next_step(
                "run this on the server, as the repository's owner, with its folder",
            ),
            E::HookAhead { .. } => Self::local(
                error,
                "check that --endpoints are not from before a restore; after a leak, first give \
                 the new pin to `epochctl guard git --replace-pin`",
            ),
            E::Contended => Self::unavailable(error, "try again"),
        }
    }
}
