//! The command line of epochd: arguments, printing and exit codes.
//! Data goes to stdout, and messages to stderr.
//!
//! # Commands
//!
//! `commands.rs` lists the commands. To add a command, write its file in `commands/`, and give it a
//! variant of `CtlCommand`, a line in `dispatch` and a group in `commands/help.rs`. A large command has
//! a folder beside its file.
//!
//! | Subject | File | Commands |
//! | --- | --- | --- |
//! | Holding | `commands/session.rs`, `commands/task.rs` | `session`; `task` |
//! | | `commands/acquire.rs` | `acquire`, `cancel-wait` |
//! | | `commands/grant.rs` | `release`, `transfer`, `certify` |
//! | | `commands/run.rs`, `commands/held.rs` | `run` and `held`, on top of `supervisor.rs` |
//! | Scopes | `commands/scope.rs`, `commands/watch.rs` | `get`, `list`, `revoke`; `watch` |
//! | History | `commands/history.rs`, `commands/explain.rs` | `history` and `explain`, which search it |
//! | | `commands/archive.rs` | `history export`, `history verify`, `history keys` |
//! | Resources | `commands/record.rs`, `commands/object.rs` | `record`; `object` |
//! | | `commands/git.rs` | `git`, on top of `git.rs` |
//! | | `commands/guard.rs`, `sqlite_file.rs` | `guard`, for PostgreSQL, SQLite and a git server; opening a SQLite file |
//! | Trust | `commands/verify.rs`, `commands/proof.rs` | `verify`; `holder-key`, `proof` |
//! | | `commands/key.rs`, `commands/statement.rs` | `key`; `statement` |
//! | Access | `commands/permission.rs`, `commands/identity.rs` | `permission`; `identity` |
//! | | `commands/whoami.rs`, `commands/audit.rs` | `whoami`; `audit` |
//! | Cluster | `commands/cluster.rs` | `status`, `leader`, `version` |
//! | | `commands/form.rs` | `cluster ticket` and `cluster form`, on top of [`epochctl_forming`] |
//! | | `commands/member.rs`, `commands/backup.rs` | `member`; `backup` |
//! | | `commands/drill.rs` | `drill` |
//!
//! # What commands share
//!
//! Except in tests, the following modules import no command.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | Input | `args.rs`, `args/` | The global options and their client, shared flags, value parsers, usage errors. |
//! | | `files.rs` | Bounded reads, and secret files. |
//! | | `handle_file.rs` | The file with the handle of a grant that spans steps. |
//! | | `times.rs`, `times/` | Parsing and printing times. |
//! | Output | `output.rs` | Tables, JSON, remarks and errors. |
//! | | `escape.rs`, `stderr.rs` | Escaping untrusted text; a stderr that never blocks. |
//! | Ending | `exit.rs`, `exit/` | The exit codes, and which error gets which. |
//! | | `termination.rs` | Cleaning up after a signal. |
//! | Calls | `paging.rs` | `--limit` and `--page`, and the notes on a list that was cut. |
//! | | `beforehand.rs` | Reading what exists before a removal, so that a retried removal is reported as done. |
//! | | `pruning.rs` | The flags and reports of `prune` and `retention`, and which scopes are held. |
//! | | `repairing.rs` | The flags and the report of `repair`, and its fresh epochs. |
//! | Sessions | `holder.rs` | The default name of a holder. |
//! | | `not_granted.rs` | The messages of `run` and `acquire` for a scope that was not granted. |
//! | Certificates | `chain.rs` | Trust bundles, from a file or from the cluster. |
//! | | `writer.rs` | Finding and verifying the caller's own certificate. |
//! | Tests | `testing.rs` | Fixtures. |

mod args;
mod beforehand;
mod chain;
mod commands;
mod escape;
mod exit;
mod files;
mod git;
mod handle_file;
mod holder;
mod not_granted;
mod output;
mod paging;
mod pruning;
mod repairing;
mod sqlite_file;
mod stderr;
mod supervisor;
mod termination;
#[cfg(test)]
mod testing;
mod times;
mod writer;

use std::process::ExitCode;

use crate::supervisor::signals;
use epochd_features as _;

use crate::commands::CtlArgs;
pub use crate::git::fuzz_fence;

const VERSION: &str = epochd_version::version!();

/// Runs the command that this process's arguments name.
pub fn main() -> ExitCode {
    // This program is also the watchdog of `run`, and the hook of a git server.
    if let Some(code) = commands::watchdog_main().or_else(commands::git_hook::main) {
        return code;
    }
    signals::unblock();
    let line: Vec<_> = std::env::args_os().collect();
    let code = match CtlArgs::read(&line) {
        Ok(args) => {
            let printer = args.globals.printer;
            commands::execute(args).unwrap_or_else(|error| printer.error(&error))
        }
        Err(error) => args::usage_error(error),
    };
    stderr::flush();
    code
}
