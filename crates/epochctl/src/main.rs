//! The command line of epochd.
//!
//! Data goes to stdout, messages to stderr. The exit codes are in [`exit`].

mod acquire;
mod args;
mod audit;
mod backup;
mod chain;
mod cluster;
mod escape;
mod exit;
mod files;
mod grant;
mod guard;
mod held;
mod key;
mod member;
mod messages;
mod output;
mod permission;
mod proof;
mod record;
mod run;
mod scope;
mod session;
mod signals;
mod statement;
mod times;
mod token;
mod verify;
mod watch;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::CommandFactory as _;
use epoch_client::{Client, Endpoint, Error, Options};

use crate::args::{Args, BackupCommand, Command, VersionCommand};
use crate::exit::Failure;
use crate::output::Output;

fn main() -> ExitCode {
    signals::unblock();
    let code = run_to_the_end();
    messages::flush();
    code
}

fn run_to_the_end() -> ExitCode {
    let given: Vec<_> = std::env::args_os()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    let args = match Args::read() {
        Ok(args) => args,
        Err(error) => return args::refused(error, &given),
    };
    let output = Output::new(args.output);
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            let failure = Failure::local(format!("cannot start: {error}"), "try again");
            return output.failure(&failure);
        }
    };
    let ended = runtime.block_on(Box::pin(dispatch(args, output)));
    // Whatever is left in the background (a dropped session's close, say) had its chance.
    runtime.shutdown_background();
    match ended {
        Ok(code) => code,
        Err(failure) => output.failure(&failure),
    }
}

async fn dispatch(args: Args, output: Output) -> Result<ExitCode, Failure> {
    // Those of the commands that call nobody are not read.
    let calls_nobody = match &args.command {
        Command::Verify(verify) => verify.pin.is_none() || verify.bundle.is_some(),
        Command::Guard(command) => !guard::calls_the_cluster(command),
        command => matches!(
            command,
            Command::Completion { .. }
                | Command::Held(_)
                | Command::Backup(BackupCommand::Status { .. })
        ),
    };
    let options = match calls_nobody {
        true => Options::default(),
        false => args.options()?,
    };
    let Args {
        endpoints,
        deadline,
        connection,
        command,
        ..
    } = args;
    let endpoints: Vec<_> = endpoints.into_iter().flat_map(|given| given.0).collect();
    let connect = |endpoints: &[Endpoint]| Client::connect(endpoints.to_vec(), options.clone());
    let client = || {
        let client = connect(&endpoints)?;
        tokio::spawn(note_retries(client.unreachable(), deadline, output));
        Ok(client)
    };
    match command {
        Command::Session(command) => session::session(&client()?, output, command).await?,
        Command::Acquire(command) => acquire::acquire(&client()?, output, *command).await?,
        Command::CancelWait(command) => acquire::cancel_wait(&client()?, output, command).await?,
        Command::Transfer(command) => grant::transfer(&client()?, output, command).await?,
        Command::Release(command) => grant::release(&client()?, output, command).await?,
        Command::Certify(command) => grant::certify(&client()?, output, command).await?,
        Command::Revoke(command) => scope::revoke(&client()?, output, command).await?,
        Command::Get(command) => scope::get(&client()?, output, command).await?,
        Command::List(command) => scope::list(&client()?, output, command).await?,
        Command::Watch(command) => watch::watch(&client()?, output, command).await?,
        Command::Record(command) => record::record(&client()?, output, command).await?,
        Command::Permission(command) => {
            permission::permission(&client()?, output, command).await?;
        }
        Command::Audit(command) => audit::audit(&client()?, output, command).await?,
        Command::Status => {
            let each = endpoints.chunks(1).filter_map(|one| connect(one).ok());
            cluster::status(&connect(&endpoints)?, each, output).await?;
        }
        Command::Member(command) => member::member(&client()?, output, command).await?,
        Command::Backup(command) => backup::backup(client, output, command).await?,
        Command::Leader(command) => cluster::leader(&client()?, output, &command).await?,
        Command::Version { command: None } => cluster::version(&client()?, output).await?,
        Command::Version {
            command: Some(VersionCommand::Raise),
        } => cluster::raise_version(&client()?, output).await?,
        Command::Verify(command) => {
            verify::verify(client, output, *command, &connection, deadline).await?
        }
        Command::Guard(command) => return guard::guard(client, output, *command, deadline).await,
        Command::Key(command) => key::key(client, output, *command).await?,
        Command::Statement(command) => statement::statement(client, output, *command).await?,
        Command::HolderKey(command) => proof::holder_key(output, command)?,
        Command::Proof(command) => proof::proof(output, &command)?,
        Command::Run(command) => return run::run(client()?, output, *command).await,
        Command::Held(command) => return held::held(output, &command),
        Command::Completion { shell } => {
            // Into memory first: the generator panics where it cannot write.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Args::command(), "epochctl", &mut script);
            // A reader that has gone away has had what it wanted.
            drop(std::io::stdout().write_all(&script));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Says at once, and once only, why a command is about to take long.
async fn note_retries(
    unreachable: impl Future<Output = Error>,
    deadline: Duration,
    output: Output,
) {
    let (why, deadline) = (unreachable.await, humantime::format_duration(deadline));
    output.note(&format!("{why}; trying again (--deadline is {deadline})"));
}
