//! `guard git-hook`, which a git server runs for each push. [`crate::git::hook`] decides.

use std::io::{self, Write as _};
use std::process::ExitCode;

use crate::git::{hook, refusal_line};
use crate::supervisor::signals;
use epoch_guard::proc_receive::Push;

use crate::exit::{CliError, CliResult};
use crate::output::{Printer, remark};
use crate::{escape, stderr};

/// The hook's arguments. The hook scripts of installed guards contain them, so they must not change.
const ARGUMENTS: [&str; 2] = ["guard", "git-hook"];

/// The shell command that runs this program as the hook.
pub(super) fn shell_command() -> CliResult<String> {
    let program = std::env::current_exe().map_err(|error| CliError::local(error, "try again"))?;
    let program = escape::shell_word(&program.to_string_lossy());
    Ok(format!("{program} {}", ARGUMENTS.join(" ")))
}

/// Runs the hook if this process was started as the hook. Every push waits for the hook, so it skips
/// the program's general start-up.
pub(crate) fn main() -> Option<ExitCode> {
    if std::env::args_os().skip(1).ne(ARGUMENTS) {
        return None;
    }
    signals::unblock();
    let code = match answer_push() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = format!("cannot talk to git: {error}");
            Printer::Table.error(&CliError::local(message, "only git runs this command"))
        }
    };
    stderr::flush();
    Some(code)
}

fn answer_push() -> io::Result<()> {
    let push = Push::receive(&mut io::stdin(), &mut io::stdout())?;
    let checked = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(hook::check(&push, remark));
    let refusal = checked.err().map(CliError::from);
    if let Some(error) = &refusal {
        // Print the refusal before the answer, because git stops reading stderr after the answer.
        let line = refusal_line(&escape::line(&error.text()), error.reason);
        drop(writeln!(io::stderr(), "{line}"));
    }
    push.answer(&mut io::stdout(), refusal.map(|error| error.reason))
}
