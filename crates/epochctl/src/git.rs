//! `git`: pushes that move a branch and its scope's fence ref in one atomic step. The server's side,
//! `guard git`, is in `install` and `hook`.

mod arguments;
mod failure;
mod fence;
pub(crate) mod hook;
pub(crate) mod install;
mod memory;
mod pre_push;
mod program;
mod push;
mod remote;
mod settings;
mod targets;

use epoch_core::Intent;
use epoch_guard::document::Action;

use self::arguments::{GitPushArgs, PushPlan};
use self::program::Git;
use self::push::FencedPush;
use self::remote::GitRemote;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{Printer, note, revision_text};
use crate::writer::{BarrierArgs, FencedWriteArgs};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum GitCommand {
    /// Push as `git push` does, unless a later holder has reached the remote.
    Push {
        #[command(flatten)]
        write: FencedWriteArgs,
        /// How to print the result. Here, `-o` is git's option.
        #[arg(
            id = "output",
            long,
            env = "EPOCHCTL_OUTPUT",
            value_enum,
            value_name = "OUTPUT"
        )]
        printer: Option<Printer>,
        #[command(flatten)]
        push: GitPushArgs,
    },
    /// Raise the scope's fence without a push: the barrier. Run it before you fetch or clone.
    Advance {
        /// A remote's name or URL. Default: the one that `git push` takes.
        remote: Option<String>,
        #[command(flatten)]
        barrier: BarrierArgs,
    },
}

impl GitCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        program::end_git_on_termination()?;
        match self {
            Self::Push { write, push, .. } => fenced_push(cli, write, &push).await,
            Self::Advance { remote, barrier } => advance(cli, remote, &barrier).await,
        }
    }
}

async fn fenced_push(cli: &Globals, write: FencedWriteArgs, args: &GitPushArgs) -> CliResult {
    let (git, writer) = tokio::try_join!(Git::open(None), write.writer.verify(cli))?;
    let remote = GitRemote::new(&git, args.remote(), &writer.scope)?;
    let plan = args.plan(&git, &remote.name)?;
    let intent = match write.intent {
        Some(id) => Some(Intent {
            id,
            payload: plan.payload(&git).await?,
        }),
        None => None,
    };
    let action = Action::Write {
        intent,
        expected_revision: write.expected_revision,
    };
    let mut push = FencedPush {
        remote,
        writer,
        action,
        plan,
    };
    let accepted = push.run(cli, &write.writer).await?;
    // Stdout is git's, for --porcelain.
    match cli.printer {
        Printer::Json => cli.printer.result(&accepted, String::new)?,
        Printer::Table if accepted.replayed => note(revision_text(accepted.revision, true)),
        Printer::Table => {}
    }
    Ok(())
}

async fn advance(cli: &Globals, remote: Option<String>, args: &BarrierArgs) -> CliResult {
    let raise = async |git: Git| {
        let writer = args.writer.verify(cli).await?;
        let mut push = FencedPush {
            remote: GitRemote::new(&git, remote.as_deref(), &writer.scope)?,
            writer,
            action: Action::Barrier {
                replace_cluster: args.replace_cluster,
            },
            plan: PushPlan::default(),
        };
        let accepted = push.run(cli, &args.writer).await?;
        push.writer.print_receipt(cli, !accepted.replayed)
    };
    let mut result = async { raise(Git::open(None).await?).await }.await;
    // The barrier comes before the clone, so there may be no repository here, or one of another kind.
    for hash in ["sha1", "sha256"] {
        let causes = [
            "git failed: fatal: not a git repository",
            "mismatched algorithms",
            "hash algorithm",
        ];
        if remote.is_some()
            && result
                .as_ref()
                .is_err_and(|error| causes.iter().any(|it| error.message.contains(it)))
        {
            let scratch =
                tempfile::tempdir().map_err(|error| CliError::local(error, "check TMPDIR"))?;
            result = raise(Git::create(scratch.path(), hash).await?).await;
        }
    }
    result
}
