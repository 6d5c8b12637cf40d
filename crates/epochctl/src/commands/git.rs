//! `git`: pushes that move a branch and its scope's fence ref in one atomic step.
//! [`crate::git`] does the work. The server's side is `guard git`.

mod push_args;

use crate::git::upkeep::{Converted, FenceRepository};
use crate::git::{FencedPush, Git, PushOutput, Pusher, Stream, needs_other_repository};
use epoch_core::ClusterId;
use epoch_guard::repair::{Ahead, FenceHeight};
use serde_json::json;

use self::push_args::GitPushArgs;
use crate::args::Globals;
use crate::exit::{CliError, CliResult};
use crate::output::{Printer, remark, revision_text};
use crate::pruning::{self, IntentAgeArg, PruneArgs};
use crate::repairing::{Fresh, RepairArgs, Repairable, other_cluster};
use crate::termination::before_termination;
use crate::writer::{BarrierArgs, FencedWriteArgs, VerifiedWriter, WriterArgs};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum GitCommand {
    /// Push as `git push` does, unless a later holder has reached the remote.
    Push {
        #[command(flatten)]
        write: FencedWriteArgs,
        /// How to print the result. This command has no short form, because `-o` is git's
        /// --push-option.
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
    /// Raise the scope's fence without a push. This is the barrier: run it before you fetch or clone.
    Advance {
        /// A remote's name or URL. Default: the one that `git push` would use.
        remote: Option<String>,
        #[command(flatten)]
        barrier: BarrierArgs,
    },
    /// Remove the fences of idle scopes. No branch changes. Without --yes, it only reports.
    Prune {
        #[command(flatten)]
        at: RepositoryArg,
        #[command(flatten)]
        args: PruneArgs,
    },
    /// Show or set the lifetime of the repository's intents, and show the floors that prunes have left.
    Retention {
        #[command(flatten)]
        at: RepositoryArg,
        #[command(flatten)]
        change: IntentAgeArg,
    },
    /// Replace the fences and floors that are ahead of the cluster, as after a leaked key, with fresh
    /// epochs. Without --yes, it only lists them, and exits with 1 if there is one.
    Repair {
        #[command(flatten)]
        at: RepositoryArg,
        #[command(flatten)]
        args: RepairArgs,
    },
    /// Convert the fences that an epochctl before 0.3.0 has created. No branch changes. Afterwards,
    /// only newer workers can push to those scopes.
    Convert {
        #[command(flatten)]
        at: RepositoryArg,
        /// Only scopes that begin with this text. Default: all.
        #[arg(long, allow_hyphen_values = true)]
        prefix: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RepositoryArg {
    /// On the server, the repository's folder. In a clone, a remote's name or URL; if the server has
    /// the guard's hook, changes from a clone are refused. Default: the remote that `git push` would
    /// use.
    repository: Option<String>,
}

impl GitCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        before_termination(crate::git::terminate_running_git)?;
        match self {
            Self::Push { write, push, .. } => fenced_push(cli, write, &push).await,
            Self::Advance { remote, barrier } => advance(cli, remote.as_deref(), &barrier).await,
            Self::Prune { at, args } => {
                let repository = FenceRepository::open(at.repository.as_deref()).await?;
                let prune = args.ask_cluster(cli).await?;
                pruning::print_report(cli, &prune, &repository.prune(&prune).await?)
            }
            Self::Retention { at, change } => {
                let repository = FenceRepository::open(at.repository.as_deref()).await?;
                if let Some(age) = change.intent_age {
                    repository.set_intent_age(age).await?;
                }
                pruning::print_retention(cli, &repository.retention().await?)
            }
            Self::Repair { at, args } => {
                let mut repair = GitRepair {
                    repository: FenceRepository::open(at.repository.as_deref()).await?,
                    damaged: Vec::new(),
                };
                args.run(cli, &mut repair).await?;
                pruning::check_undamaged(&repair.damaged)
            }
            Self::Convert { at, prefix } => convert(cli, &at, &prefix.unwrap_or_default()).await,
        }
    }
}

struct GitRepair {
    repository: FenceRepository,
    /// The error of each fence that could not be read. It does not stop the repair of the others.
    damaged: Vec<String>,
}

impl Repairable for GitRepair {
    async fn ahead(&mut self, cluster: ClusterId, ceiling: FenceHeight) -> CliResult<Vec<Ahead>> {
        let (scan, damaged) = self.repository.ahead(cluster, ceiling).await?;
        self.damaged = damaged;
        scan.finish().map_err(|other| other_cluster(other, cluster))
    }

    async fn replace(&mut self, found: &Ahead, fresh: &Fresh<'_>) -> CliResult<bool> {
        Ok(self
            .repository
            .replace_ahead(found, fresh.certificate)
            .await?)
    }
}

async fn fenced_push(cli: &Globals, write: FencedWriteArgs, args: &GitPushArgs) -> CliResult {
    let opening = async { Ok(Git::open(None).await?) };
    let (git, writer) = tokio::try_join!(opening, write.writer.verify(cli))?;
    let push = FencedPush::write(
        &git,
        pusher(&writer),
        &args.0,
        write.intent,
        write.expected_revision,
        output(cli),
    )
    .await?;
    let accepted = push.run(|| renewed(cli, &write.writer)).await?;
    // Stdout is reserved for git's own output, which --porcelain makes machine-readable.
    match cli.printer {
        Printer::Json => cli.printer.result(&accepted, String::new)?,
        Printer::Table if accepted.replayed => remark(revision_text(accepted.revision, true)),
        Printer::Table => {}
    }
    Ok(())
}

async fn advance(cli: &Globals, remote: Option<&str>, args: &BarrierArgs) -> CliResult {
    let raise = async |git: Git| {
        let writer = args.writer.verify(cli).await?;
        let push = FencedPush::barrier(
            &git,
            pusher(&writer),
            remote,
            args.replace_cluster,
            output(cli),
        )?;
        let accepted = push.run(|| renewed(cli, &args.writer)).await?;
        writer.print_receipt(cli, !accepted.replayed)
    };
    let mut result = match Git::open(None).await {
        Ok(git) => raise(git).await,
        Err(error) => Err(error.into()),
    };
    // A barrier is raised before the clone, so the current folder may have no repository, or a
    // repository whose hash function differs from the remote's. In those cases, push from a temporary
    // repository.
    for hash in ["sha1", "sha256"] {
        if remote.is_some()
            && let Err(error) = &result
            && needs_other_repository(&error.message)
        {
            let scratch =
                tempfile::tempdir().map_err(|error| CliError::local(error, "check TMPDIR"))?;
            result = raise(Git::create(scratch.path(), hash).await?).await;
        }
    }
    result
}

async fn convert(cli: &Globals, at: &RepositoryArg, prefix: &str) -> CliResult {
    let repository = FenceRepository::open(at.repository.as_deref()).await?;
    let Converted { count, damaged } = repository.convert(prefix).await?;
    let json = json!({"converted": count, "damaged": damaged});
    cli.printer
        .result(&json, || format!("fences converted: {count}"))?;
    pruning::check_undamaged(&damaged)
}

fn pusher(writer: &VerifiedWriter) -> Pusher {
    Pusher {
        scope: writer.scope.clone(),
        token: writer.token.clone(),
        certificate: writer.certificate.clone(),
        bundles: writer.chain.bundles.clone(),
        statements: writer.chain.statements.clone(),
    }
}

/// Reads the certificate again, because `run` may have replaced it with a fresh one.
async fn renewed(cli: &Globals, args: &WriterArgs) -> Option<Pusher> {
    let writer = args.verify(cli).await.ok()?;
    Some(pusher(&writer))
}

fn output(cli: &Globals) -> PushOutput {
    let git_stdout = match cli.printer {
        Printer::Table => Stream::Stdout,
        Printer::Json => Stream::Stderr,
    };
    PushOutput {
        git_stdout,
        on_remark: remark,
    }
}
