//! The server's command line.

use std::ffi::OsStr;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use epochd::dev::{self, DevArgs};
use epochd::drills::DrillArgs;
use epochd::offline::{CreatedFolders, backup, init, inspect, join, moving, restore};
use epochd::server::Server;
use epochd::settings::{NodeArgs, SettingsError};
use epochd_features as _;
use mimalloc::MiMalloc;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// The node uses mimalloc because glibc's allocator has an arena for each thread, and free memory
/// stays scattered over them: under steady load a node grew by 14 MB a minute.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// How long the exit waits for files that are being written. A disk that hangs must not prevent it.
const LAST_WRITES_WITHIN: Duration = Duration::from_secs(2);

/// A Raft-replicated cluster that hands out epochs: fencing tokens that only ever rise, with signed
/// certificates that say where they came from.
#[derive(Debug, Parser)]
#[command(name = "epochd", version = epochd_version::version!())]
struct EpochdCli {
    /// What to log: error, warn, info, debug or trace, or a tracing filter such as
    /// info,epochd=debug. The consensus library is left out unless the filter names it
    /// (info,openraft=info).
    #[arg(long, env = "EPOCHD_LOG", global = true, default_value = "info")]
    log: String,
    #[command(flatten)]
    drills: DrillArgs,
    #[command(subcommand)]
    command: EpochdCommand,
}

#[derive(Debug, Subcommand)]
enum EpochdCommand {
    /// Run three nodes in this process, on loopback.
    Dev(DevArgs),
    /// Run one node.
    Serve(Box<ServeArgs>),
    /// Create a cluster: one data folder for each of its first nodes.
    Init(init::InitArgs),
    /// Create the data folder of a node that is to join a running cluster.
    Join(join::JoinArgs),
    /// Begin a new incarnation of a cluster from a backup: one data folder for each node. Its
    /// epochs outrank all earlier ones, so guards refuse the writes of earlier sessions.
    Restore(restore::RestoreArgs),
    /// Write a backup from the data folder of a node that is not running, as after the loss of a
    /// majority. (`epochctl backup save` backs up a running cluster.)
    Backup(backup::BackupArgs),
    /// Tell a node that is not running its own new addresses, and those of other members. It needs no
    /// quorum, so all nodes can move at once: run it on each, with the same flags, and start them.
    Move(moving::MoveArgs),
    /// Report what is in the data folder of a node that is not running, and verify every checksum.
    /// Changes nothing. Exits with 1 if anything is damaged.
    Inspect(inspect::InspectArgs),
}

#[derive(Debug, Args)]
struct ServeArgs {
    /// A settings file (TOML). Environment variables override it, and flags override both.
    #[arg(long, env = "EPOCHD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
}

/// The exit code for wrong arguments or settings, the same as clap's. It is the only code after
/// which systemd does not restart the node, so it is never used for a failure that may be
/// temporary.
const EXIT_USAGE: u8 = 2;

/// Marks an error that makes the program exit with [`EXIT_USAGE`].
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct UsageError(anyhow::Error);

fn main() -> ExitCode {
    let matches = without_empty_variables(EpochdCli::command()).try_get_matches();
    let matches = matches.unwrap_or_else(|error| exit_with(&error));
    let cli = EpochdCli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let code = match run(cli) {
        Ok(code) => code,
        Err(error) => {
            epochd::log::write_plain(&format!("epochd: {error:#}"));
            if error.is::<SettingsError>() || error.is::<UsageError>() {
                ExitCode::from(EXIT_USAGE)
            } else {
                ExitCode::FAILURE
            }
        }
    };
    epochd::log::flush();
    code
}

/// Prints a usage error or the help, and exits. If a user passes a PEM key instead of its file's
/// name, the error is replaced: the key begins with dashes, so clap would print it as an unknown
/// flag.
fn exit_with(error: &clap::Error) -> ! {
    if error.use_stderr() && error.to_string().contains("-----BEGIN") {
        let message = "an argument is the content of a PEM file; give the file's name\n";
        clap::Error::raw(error.kind(), message).exit()
    }
    error.exit()
}

/// Treats an empty environment variable as unset, because templates and unit files leave unused
/// variables empty.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var(name).is_ok_and(|value| value.trim().is_empty());
    command
        .mut_args(|arg| match arg.get_env().is_some_and(is_empty) {
            true => arg.env(None),
            false => arg,
        })
        .mut_subcommands(without_empty_variables)
}

fn run(mut cli: EpochdCli) -> anyhow::Result<ExitCode> {
    // The temporary folder is removed only after the runtime has ended, because a write that is
    // still running would keep it from being removed.
    let _temporary = match &mut cli.command {
        EpochdCommand::Dev(args) => args.use_temporary_folder()?,
        _ => None,
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let ended = runtime.block_on(run_command(cli));
    runtime.shutdown_timeout(LAST_WRITES_WITHIN);
    ended
}

async fn run_command(cli: EpochdCli) -> anyhow::Result<ExitCode> {
    epochd::log::start(&cli.log).map_err(|error| UsageError(error.into()))?;
    // With a handler for SIGXFSZ, exceeding the file size limit is a write error, as on a full
    // disk, and does not kill the process.
    drop(signal(SignalKind::from_raw(Signal::XFSZ.as_raw()))?);
    cli.drills.apply()?;
    match cli.command {
        EpochdCommand::Init(args) => print_created(&init::run(&args)?)?,
        EpochdCommand::Join(args) => print_created(&join::run(&args)?)?,
        EpochdCommand::Restore(args) => print_created(&restore::run(&args)?)?,
        EpochdCommand::Backup(args) => print(&backup::run(&args)?)?,
        EpochdCommand::Move(args) => print(&moving::run(&args)?)?,
        EpochdCommand::Inspect(args) => {
            epochd::fatal::stop_on_panic();
            let report = inspect::inspect(&args.data_dir, args.index)?;
            match args.json {
                true => print(&serde_json::to_string(&report)?)?,
                false => print(&report.tables())?,
            }
            if !report.is_sound() {
                return Ok(ExitCode::FAILURE);
            }
        }
        EpochdCommand::Dev(args) => {
            prepare_to_serve();
            dev::run(&args, stop_signal()?).await?;
        }
        EpochdCommand::Serve(args) => {
            prepare_to_serve();
            serve(*args).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn prepare_to_serve() {
    epochd::fatal::stop_on_panic();
    // Install handlers for SIGUSR1 and SIGUSR2. Log rotation scripts send these signals, which by
    // default end a process. The handlers stay installed after their streams are dropped.
    for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
        drop(signal(kind));
    }
    // Raise the limit on open files, because running out of them would break not only connections,
    // but also the log and snapshots.
    if let Err(error) = epochd::platform::raise_open_files_limit() {
        tracing::warn!(%error, "the limit on open files cannot be raised");
    }
}

async fn serve(args: ServeArgs) -> anyhow::Result<()> {
    let given = match &args.config {
        Some(path) => args.node.or_from_file(path).map_err(UsageError)?,
        None => args.node,
    };
    let mut settings = given.settings()?;
    epochd::listeners::check(&mut settings)?;
    let mut stopping = pin!(stop_signal()?);
    let hangup = signal(SignalKind::hangup())?;
    let starting = async {
        epochd::enrolment::wait_if_empty(&settings).await?;
        Server::start(&settings, Some(hangup)).await
    };
    // A signal may interrupt the start at any point. That is safe, because a crash may do the same.
    let server = tokio::select! {
        started = starting => started?,
        () = &mut stopping => return Ok(()),
    };
    tracing::info!(client = %server.client_address(), page = server.page_url(), "up");
    stopping.await;
    server.drain().await;
    server.stop().await;
    Ok(())
}

/// Prints the folders to standard output, and the advice to standard error.
fn print_created(created: &CreatedFolders) -> anyhow::Result<()> {
    for folder in &created.folders {
        print(&folder.display().to_string())?;
    }
    epochd::log::write_plain(&created.advice.join("\n"));
    Ok(())
}

fn print(line: &str) -> anyhow::Result<()> {
    match writeln!(std::io::stdout(), "{line}") {
        // A closed pipe is no error: the reader has stopped reading on purpose.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("the output cannot be written"),
    }
}

/// Listens for SIGTERM and SIGINT from now on.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
    })
}
