//! The server's command line.

use std::ffi::OsStr;
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use epochd::dev::{Dev, DevArgs};
use epochd::init::{self, InitArgs};
use epochd::inspect::{self, InspectArgs};
use epochd::join::{self, JoinArgs};
use epochd::restore::{self, BackupArgs, RestoreArgs};
use epochd::server::Server;
use epochd::settings::{NodeArgs, SettingsError};
use mimalloc::MiMalloc;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// glibc's allocator has an arena for each thread, and free memory stays scattered over them: under steady
/// load a node grew by 14 MB a minute.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// A Raft-replicated cluster that hands out epochs: fencing tokens that only ever rise, with
/// signed certificates that say where they came from.
#[derive(Debug, Parser)]
#[command(name = "epochd", version)]
struct Cli {
    /// What to log: error, warn, info, debug or trace, or a tracing filter such as info,epochd=debug.
    /// The consensus library is left out unless the filter names it (info,openraft=info).
    #[arg(long, env = "EPOCHD_LOG", global = true, default_value = "info")]
    log: String,
    /// For drills: add as many milliseconds to the wall clock as this file says, whenever it does.
    #[arg(
        long,
        env = "EPOCHD_BEND_CLOCK",
        hide = true,
        global = true,
        value_name = "FILE"
    )]
    bend_clock: Option<PathBuf>,
    /// For drills: read the format after the newest, too, so that a cluster can be raised to it.
    #[arg(long, env = "EPOCHD_NEXT_FORMAT", global = true, hide = true)]
    next_format: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run three nodes in this process, on loopback.
    Dev(DevArgs),
    /// Run one node.
    Serve(ServeArgs),
    /// Make a cluster: one seed folder for each of its first nodes.
    Init(InitArgs),
    /// Make the folder of a node that is to join a running cluster.
    Join(JoinArgs),
    /// Begin a new life of a cluster from a backup: one folder for each of its nodes. Every epoch of the
    /// new life outranks every one before, and what the old one's sessions still write is refused.
    Restore(RestoreArgs),
    /// Make a backup from the data folder of a node that is not running, as where a majority is lost.
    /// (`epochctl backup save` makes one of a running cluster.)
    Backup(BackupArgs),
    /// Tell what is in the data folder of a node that is not running, every checksum verified.
    /// Changes nothing. Exits with 1 if anything is damaged.
    Inspect(InspectArgs),
}

#[derive(Debug, Args)]
struct ServeArgs {
    /// A settings file (TOML). The environment beats it, and flags beat both.
    #[arg(long, env = "EPOCHD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Exit code for wrong arguments, as clap's.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let matches = without_empty_variables(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match run(cli) {
        Ok(code) => code,
        Err(error) => {
            // The log may not be set up yet, and nobody may be listening.
            drop(writeln!(std::io::stderr(), "epochd: {error:#}"));
            if error.is::<SettingsError>() {
                ExitCode::from(EXIT_USAGE)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

/// An empty environment variable counts as unset: templates and unit files leave them so.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| std::env::var(name).is_ok_and(|value| value.trim().is_empty());
    command
        .mut_args(|arg| match arg.get_env().is_some_and(is_empty) {
            true => arg.env(None),
            false => arg,
        })
        .mut_subcommands(without_empty_variables)
}

fn run(mut cli: Cli) -> anyhow::Result<ExitCode> {
    // Removed after the runtime has ended: a write that is still under way would keep it in place.
    let _temporary = match &mut cli.command {
        Command::Dev(args) => args.use_temporary_folder()?,
        _ => None,
    };
    run_command(cli)
}

#[tokio::main]
async fn run_command(cli: Cli) -> anyhow::Result<ExitCode> {
    epochd::log::start(&cli.log)?;
    if cli.next_format {
        epoch_store::read_drill_format();
    }
    // A file beyond the limit on file sizes is then an error, as on a full disk, and not the end.
    drop(signal(SignalKind::from_raw(Signal::XFSZ.as_raw()))?);
    if let Some(by) = cli.bend_clock {
        epochd::clock::bend(by)?;
    }
    match cli.command {
        Command::Init(args) => {
            let made = init::run(&args)?;
            tell_made(&made.folders, &made.to_keep())
        }
        Command::Join(args) => {
            let node = join::run(&args)?;
            let next = format!(
                "Start node {node} with `epochd serve`. Then `epochctl member promote {node}` or `epochctl \
                 member replace` makes it a voter."
            );
            tell_made(&[args.data_dir], &next)
        }
        Command::Restore(args) => {
            let restored = restore::run(&args)?;
            tell_made(&restored.folders, &restored.to_know(&args.root_key))
        }
        Command::Backup(args) => {
            let reaches = std::time::UNIX_EPOCH + restore::backup(&args)?;
            let reaches = humantime::format_rfc3339_millis(reaches);
            say(&format!(
                "{} has the state as of {reaches}",
                args.file.display()
            ))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Inspect(args) => {
            epochd::fatal::stop_on_panic();
            let report = inspect::run(&args)?;
            if args.json {
                say(&serde_json::to_string(&report)?)?;
            } else {
                say(&report.tables())?;
            }
            let sound = report.is_sound();
            Ok(if sound {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            })
        }
        Command::Dev(args) => {
            epochd::fatal::stop_on_panic();
            epochd::fatal::raise_open_files_limit();
            let stopping = stop_signal()?;
            let mut dev = Dev::default();
            let running = async {
                dev.start(&args).await?;
                tracing::info!(endpoints = dev.endpoints(), "three nodes are up");
                dev.ready().await;
                tracing::info!(endpoints = dev.endpoints(), "the cluster is ready");
                std::future::pending().await
            };
            let ended = tokio::select! {
                failed = running => failed,
                () = stopping => Ok(ExitCode::SUCCESS),
            };
            dev.stop().await;
            ended
        }
        Command::Serve(args) => {
            epochd::fatal::stop_on_panic();
            epochd::fatal::raise_open_files_limit();
            let file = match &args.config {
                Some(path) => NodeArgs::read(path)?,
                None => NodeArgs::default(),
            };
            let settings = args.node.over(file).settings()?;
            let mut stopping = pin!(stop_signal()?);
            let hangup = signal(SignalKind::hangup())?;
            // Stopped while it starts, it may end anywhere, as in a crash.
            let server = tokio::select! {
                started = Server::start(&settings, Some(hangup)) => started?,
                () = &mut stopping => return Ok(ExitCode::SUCCESS),
            };
            tracing::info!(client = %server.client_address(), "up");
            stopping.await;
            server.drain().await;
            server.stop().await;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Names the folders that were made, and what is to be known of them.
fn tell_made(folders: &[PathBuf], to_know: &str) -> anyhow::Result<ExitCode> {
    for folder in folders {
        say(&folder.display().to_string())?;
    }
    // All is made, whoever hears of it.
    drop(writeln!(std::io::stderr(), "{to_know}"));
    Ok(ExitCode::SUCCESS)
}

fn say(line: &str) -> anyhow::Result<()> {
    match writeln!(std::io::stdout(), "{line}") {
        // Whoever reads has seen enough.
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
