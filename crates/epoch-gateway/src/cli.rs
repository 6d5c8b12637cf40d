//! The command line, the log and the exit code.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _, stderr};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{CommandFactory as _, FromArgMatches as _};
use tokio::signal::unix::{SignalKind, signal};
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;

use crate::mcp::stdio::{Front, Relay};
use crate::operate::{Init, Operation};
use crate::settings::{Settings, WrongSettings, ledger_place};
use crate::{http, mcp};

/// Fences an HTTP API or an MCP server: a worker that was replaced can no longer write to it.
#[derive(clap::Parser)]
#[command(
    name = "epoch-gateway",
    args_conflicts_with_subcommands = true,
    arg_required_else_help = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: Settings,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create a resource's SQLite ledger. Run this once, on one host.
    Init(Init),
    /// Start an MCP server, and fence the tool calls on its standard input.
    Stdio {
        /// The server's program and arguments.
        #[arg(last = true, required = true)]
        server: Vec<OsString>,
        #[command(flatten)]
        flags: Box<Settings>,
    },
    /// Connect an unchanged agent to a wrapper elsewhere, under the certificate of `epochctl run`.
    Relay(Relay),
    #[command(flatten)]
    Operate(Operation),
}

/// Runs the program. `version` is the text for `--version`.
pub fn run(version: &'static str) -> ExitCode {
    let matches = Cli::command().version(version).try_get_matches();
    let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
    let cli = cli.unwrap_or_else(|error| exit_with(&error));
    let result = tokio::runtime::Runtime::new()
        .map_err(Into::into)
        .and_then(|runtime| {
            let result = runtime.block_on(execute(cli));
            // Do not wait for the runtime's threads, because a read of standard input cannot be
            // cancelled.
            runtime.shutdown_background();
            result
        });
    result.unwrap_or_else(|error| {
        drop(writeln!(stderr(), "error: {error:#}"));
        ExitCode::from(if error.is::<WrongSettings>() { 2 } else { 1 })
    })
}

/// Prints a usage error or the help, and exits. If the user passes a PEM key instead of its file
/// name, this hides clap's message: the key begins with dashes, so clap would print it as an
/// unknown flag.
fn exit_with(error: &clap::Error) -> ! {
    if error.use_stderr() && error.to_string().contains("-----BEGIN") {
        let message = "an argument is the content of a PEM file; give the file's name\n";
        clap::Error::raw(error.kind(), message).exit()
    }
    error.exit()
}

async fn execute(cli: Cli) -> Result<ExitCode> {
    let (flags, server) = match cli.command {
        Some(Command::Operate(operation)) => {
            return operation.run().await.map(|()| ExitCode::SUCCESS);
        }
        Some(Command::Init(init)) => return init.run().await.map(|()| ExitCode::SUCCESS),
        Some(Command::Relay(relay)) => return relay.run().await,
        Some(Command::Stdio { flags, server }) => (*flags, server),
        None => (cli.flags, Vec::new()),
    };
    ledger_place::refuse_password(&flags).context(WrongSettings)?;
    // Drills and tests set this variable, so that the gateway ends if they are killed.
    if std::env::var("EPOCHD_DIE_WITH_PARENT").is_ok_and(|value| value == "true") {
        crate::platform::die_with_parent()?;
    }
    // If the client has started this process, run as the front process, which starts the wrapper.
    // Decide that before reading the settings: their file may be a pipe, which only one of the two
    // processes could read.
    if !server.is_empty() && Front::of_this_process().is_none() {
        return Front::run().await;
    }
    let settings = flags.load().context(WrongSettings)?;
    let _flushes = start_log(settings.log.as_deref().unwrap_or("info")).context(WrongSettings)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    match server.split_first() {
        Some((program, arguments)) => {
            let settings = settings.for_stdio();
            ledger_place::refuse_role_at_worker(&flags, &settings).context(WrongSettings)?;
            mcp::stdio::wrap(&settings, program, arguments, stop).await
        }
        None => http::server::serve(flags, settings, stop)
            .await
            .map(|()| ExitCode::SUCCESS),
    }
}

/// Starts logging to standard error. If nobody reads the log, its lines are dropped.
fn start_log(filter: &str) -> Result<WorkerGuard> {
    // Put `warn` first, as the default level. An unknown word in the filter counts as a module's
    // name, and without a default it would hide the errors of all other modules.
    let filter = EnvFilter::try_new(format!("warn,{}", filter.replace(' ', ""))).context("log")?;
    let (writer, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(4_096)
        .finish(stderr());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .log_internal_errors(false)
        .with_writer(writer);
    match stderr().is_terminal() {
        true => log.init(),
        false => log.json().flatten_event(true).init(),
    }
    Ok(guard)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn wrong_arguments_are_named_and_exit_with_2() {
        let id = uuid::Uuid::nil().to_string();
        for (arguments, cause) in [
            ("--scope a --body-max much", "much"),
            ("stdio --scope a", "SERVER"),
            ("resolve ID --done", "--note"),
            ("resolve ID --note a", "--done"),
            ("resolve ID --note a --done --not-done", "--not-done"),
        ] {
            let line = format!("epoch-gateway {arguments}").replace("ID", &id);
            let error = Cli::try_parse_from(line.split(' ')).err().expect(arguments);
            assert_eq!(error.exit_code(), 2, "{arguments}");
            // Look only at the text before "Usage:". The usage line names every required argument,
            // not only the wrong one.
            let text = error.to_string();
            let message = text.split("Usage:").next().unwrap();
            assert!(message.contains(cause), "{arguments}: {text}");
        }
    }
}
