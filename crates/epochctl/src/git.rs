//! The git guard. A scope's fence is a ref on the server, and a holder moves its branches and that
//! ref in one atomic push, on the condition that the ref is unchanged.
//!
//! A [`FencedPush`] needs nothing but atomic pushes from the server, and binds only those who use it.
//! With the [`hook`], the server also verifies certificates, and refuses plain pushes to protected
//! branches. Both take the fencing decision from [`epoch_guard::document`].
//!
//! This is the inside of `epochctl git` and `epochctl guard git`. It never calls the cluster, and it
//! prints only what git prints.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Pusher | `plan.rs`, `plan/` | From the user's options to refspecs; the options and refs that cannot be fenced; an intent's payload. |
//! | | `push.rs` | The loop that reads the fence, decides and pushes. |
//! | | `push/remote.rs` | Which remote is meant, and fetching its fence. |
//! | | `push/memory.rs` | The highest fence that a clone has seen. |
//! | | `push/pre_push.rs` | The settings of one push, and the user's `pre-push` hook. |
//! | | `push/failure.rs`, `push/recovery.rs` | Why a push failed; whether it took effect all the same. |
//! | | `push/replay.rs`, `push/dry_run.rs` | Whether a repeated push is the one that happened; what it would do now. |
//! | Server | `hook.rs`, `hook/` | The check of a push. |
//! | | `install.rs`, `install/` | Installing, changing and removing the guard. |
//! | Owner | `upkeep.rs`, `upkeep/by_push.rs` | Listing and changing the guard's refs, in the server's folder or from a clone. |
//! | | `upkeep/fences.rs` | Reading the fences of many scopes. |
//! | | `upkeep/prune.rs`, `upkeep/retention.rs` | Removing fences; setting the lifetime of intents. |
//! | | `upkeep/convert.rs` | Turning the commits of 0.2.0 and before into tags. |
//! | | `upkeep/repair.rs` | Replacing forged fences and floors. |
//! | Formats | `fence.rs`, `fence/past.rs` | The fence's ref and message; what it says about its earlier versions. |
//! | | `settings.rs` | The hook's rules and trust, and their ref. |
//! | | `retention.rs` | The ref with the lifetime of intents, and the floors. |
//! | | `protocol.rs` | What pusher and hook send each other. |
//! | Git | `repository.rs`, `program.rs` | A repository and its settings; running the `git` program. |
//! | | `records.rs` | The tags and commits that hold such messages. |
//! | | `script.rs` | Writing a hook's script. |
//! | Reports | `error.rs` | The errors that all operations share. Each has its own in its folder. |
//! | | `remark.rs` | What the user should know although the operation goes on. |

mod error;
mod fence;
pub(crate) mod hook;
pub(crate) mod install;
mod plan;
mod program;
mod protocol;
mod push;
mod records;
mod remark;
mod repository;
mod retention;
mod script;
mod settings;
pub(crate) mod upkeep;

pub(crate) use self::error::RepositoryError;
pub(crate) use self::fence::FENCE_REFS;
pub use self::fence::fuzz_fence;
pub(crate) use self::plan::{KnownOption, OptionValue, PlanError, PushArguments};
pub(crate) use self::program::{Stream, terminate_running_git};
pub(crate) use self::protocol::{Pusher, refusal_line};
pub(crate) use self::push::{FencedPush, PushError, PushOutput};
pub(crate) use self::repository::{Git, needs_other_repository};
pub(crate) use self::settings::HookSettings;
