//! The command line of epochd.
//!
//! Each command's module holds its arguments and its code. Data goes to stdout, messages to stderr.
//! The exit codes are in [`exit`].

mod acquire;
mod archive;
mod args;
mod audit;
mod backup;
mod beforehand;
mod bench;
mod chain;
mod cluster;
mod drill;
mod escape;
mod exit;
mod explain;
mod files;
mod git;
mod grant;
mod guard;
mod held;
mod history;
mod identity;
mod key;
mod local_run;
mod member;
mod object;
mod output;
mod paging;
mod permission;
mod platform;
mod proof;
mod record;
mod run;
mod scope;
mod session;
mod signals;
mod statement;
mod stderr;
#[cfg(test)]
mod testing;
mod times;
mod verify;
mod watch;
mod whoami;
mod writer;

use std::io::Write as _;
use std::process::ExitCode;

use clap::CommandFactory as _;

use crate::args::{CtlArgs, CtlCommand, Globals};
use crate::exit::{CliError, CliResult};

fn main() -> ExitCode {
    if let Some(code) = run::watchdog::main().or_else(git::hook::main) {
        return code;
    }
    signals::unblock();
    let code = match CtlArgs::read() {
        Ok(args) => {
            let printer = args.globals.printer;
            execute(args).unwrap_or_else(|error| printer.error(&error))
        }
        Err(error) => args::usage_error(error),
    };
    stderr::flush();
    code
}

fn execute(args: CtlArgs) -> CliResult<ExitCode> {
    let runtime = tokio::runtime::Runtime::new()
        .map_err(|error| CliError::local(format!("cannot start: {error}"), "try again"))?;
    let CtlArgs { globals, command } = args;
    // `status` has looked already, and the other two may use clusters of their own.
    let explains = !matches!(
        command,
        CtlCommand::Status | CtlCommand::Drill(_) | CtlCommand::Bench(_)
    );
    let result = match runtime.block_on(Box::pin(dispatch(&globals, command))) {
        Err(error) if explains => Err(runtime.block_on(cluster::explain(&globals, error))),
        result => result,
    };
    // Do not wait for background work, such as closing a dropped session.
    runtime.shutdown_background();
    result
}

async fn dispatch(cli: &Globals, command: CtlCommand) -> CliResult<ExitCode> {
    match command {
        CtlCommand::Session(command) => command.run(cli).await?,
        CtlCommand::Acquire(args) => args.run(cli).await?,
        CtlCommand::CancelWait(args) => args.run(cli).await?,
        CtlCommand::Transfer(args) => args.run(cli).await?,
        CtlCommand::Release(grant) => grant.release(cli).await?,
        CtlCommand::Certify(args) => args.run(cli).await?,
        CtlCommand::Revoke(args) => args.run(cli).await?,
        CtlCommand::Get(args) => args.run(cli).await?,
        CtlCommand::List(args) => args.run(cli).await?,
        CtlCommand::Watch(args) => args.run(cli).await?,
        CtlCommand::History(args) => Box::pin(args.run(cli)).await?,
        CtlCommand::Explain(args) => Box::pin(args.run(cli)).await?,
        CtlCommand::Record(command) => command.run(cli).await?,
        CtlCommand::Permission(command) => command.run(cli).await?,
        CtlCommand::Identity(command) => command.run(cli).await?,
        CtlCommand::Whoami => whoami::run(cli).await?,
        CtlCommand::Audit(args) => args.run(cli).await?,
        CtlCommand::Status => cluster::status(cli).await?,
        CtlCommand::Member(command) => command.run(cli).await?,
        CtlCommand::Backup(command) => command.run(cli).await?,
        CtlCommand::Drill(command) => return command.run(cli).await,
        CtlCommand::Bench(args) => args.run(cli).await?,
        CtlCommand::Leader(command) => command.run(cli).await?,
        CtlCommand::Version { command } => cluster::version(cli, command).await?,
        CtlCommand::Verify(args) => args.run(cli).await?,
        CtlCommand::Guard(command) => return command.run(cli).await,
        CtlCommand::Git(command) => Box::pin(command.run(cli)).await?,
        CtlCommand::Object(command) => Box::pin(command.run(cli)).await?,
        CtlCommand::Key(command) => command.run(cli).await?,
        CtlCommand::Statement(command) => command.run(cli).await?,
        CtlCommand::HolderKey(command) => command.run(cli)?,
        CtlCommand::Proof(args) => args.run(cli)?,
        CtlCommand::Run(args) => return args.run(cli).await,
        CtlCommand::Held(args) => return args.run(cli),
        CtlCommand::Completion { shell } => {
            // Into memory first: the generator panics if it cannot write.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CtlArgs::command(), "epochctl", &mut script);
            // A closed pipe is no error: the reader has what it wanted.
            drop(std::io::stdout().write_all(&script));
        }
    }
    Ok(ExitCode::SUCCESS)
}
