//! Runs shell scripts under `epochctl run`. A script reports by writing files into its working
//! folder.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};
use tokio::process::Command;

/// Writes the script's process id to `ready`, and runs until the test calls [`RunJob::go`].
pub(super) const UNTIL_GO: &str = "echo $$ > ready; until test -e go; do sleep 0.05; done";

/// A scope, and a folder for the scripts that run under it.
pub(super) struct RunJob<'a> {
    shell: &'a Shell,
    pub(super) scope: &'a str,
    pub(super) folder: PathBuf,
}

/// Returns a process's state letter, if the process exists: `T` is stopped, `Z` has ended and is
/// not reaped.
fn state_of(pid: &str) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The state follows the name, which is in parentheses and may contain anything.
    stat.rsplit_once(") ")?.1.chars().next()
}

pub(super) async fn until_state(pid: impl ToString, state: char) -> Result<()> {
    wait::until(&format!("the process is in state {state}"), async || {
        let found = state_of(&pid.to_string());
        ensure!(found == Some(state), "it is in {found:?}");
        Ok(())
    })
    .await
}

pub(super) fn pid(id: impl ToString) -> Result<Pid> {
    Pid::from_raw(id.to_string().parse()?).context("process id 0")
}

/// Lists a process and its descendants, parents first.
fn family(id: String) -> Vec<String> {
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
    let children = children.unwrap_or_default();
    let below = (children.split_whitespace()).flat_map(|child| family(child.to_owned()));
    std::iter::once(id).chain(below).collect()
}

pub(super) fn watchdog_of(run: &Subprocess) -> Result<String> {
    let is_watchdog = |id: &String| {
        fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|name| name == "epoch-watchdog\n")
    };
    let found = family(run.id()?.to_string()).into_iter().find(is_watchdog);
    found.context("no watchdog")
}

pub(super) fn signal_group(run: &Subprocess, signal: Signal) -> Result<()> {
    Ok(kill_process_group(pid(run.id()?)?, signal)?)
}

/// Signals `run` and then each of its descendants, as systemd does.
pub(super) fn signal_all(run: &Subprocess, signal: Signal) -> Result<()> {
    for member in family(run.id()?.to_string()) {
        // A short-lived process may have ended meanwhile.
        _ = kill_process(pid(member)?, signal);
    }
    Ok(())
}

impl<'a> RunJob<'a> {
    pub(super) fn new(shell: &'a Shell, scope: &'a str) -> Result<Self> {
        let folder = shell.cluster.path().join(format!("job-{scope}"));
        fs::create_dir(&folder)?;
        Ok(Self {
            shell,
            scope,
            folder,
        })
    }

    /// Builds the `epochctl run` command for a script. Unless `flags` set a TTL, the session
    /// outlives the test.
    pub(super) fn command(&self, flags: &str, script: &str) -> Result<Command> {
        self.command_under(None, flags, script)
    }

    /// Like [`command`](Self::command), with a signal option for `env`.
    pub(super) fn command_under(
        &self,
        env: Option<&str>,
        flags: &str,
        script: &str,
    ) -> Result<Command> {
        let ttl = if flags.contains("--ttl") {
            ""
        } else {
            "--ttl 10m"
        };
        let line = format!("run {} --holder runner {ttl} {flags} -- sh -c", self.scope);
        self.in_folder(env, &line, script)
    }

    /// Spawns a script as a later step of the grant whose handle is in the file `grant`.
    pub(super) fn resume(&self, flags: &str, script: &str) -> Result<Subprocess> {
        let line = format!("run --resume grant {flags} -- sh -c");
        Subprocess::spawn(&mut self.in_folder(None, &line, script)?)
    }

    fn in_folder(&self, env: Option<&str>, line: &str, script: &str) -> Result<Command> {
        let mut command = self.shell.command_under(env, line)?;
        command.arg(script).current_dir(&self.folder);
        // Use the job's folder as `TMPDIR`, because a `run` that is killed together with its
        // watchdog leaves its own folder behind.
        command.env("TMPDIR", &self.folder);
        Ok(command)
    }

    pub(super) fn spawn(&self, flags: &str, script: &str) -> Result<Subprocess> {
        Subprocess::spawn(&mut self.command(flags, script)?)
    }

    /// Spawns a script, and waits until it has written `ready`.
    pub(super) async fn start(&self, flags: &str, script: &str) -> Result<Subprocess> {
        let run = self.spawn(flags, script)?;
        self.read("ready").await.map(|_pid| run)
    }

    /// Like [`start`](Self::start), in a process group of its own, as a shell with job control does.
    pub(super) async fn start_as_group(&self, flags: &str, script: &str) -> Result<Subprocess> {
        let run = Subprocess::spawn(self.command(flags, script)?.process_group(0))?;
        self.read("ready").await?;
        let watchdog = pid(watchdog_of(&run)?)?;
        wait::until("the watchdog has left the group", async || {
            ensure!(getpgid(Some(watchdog))? == watchdog);
            Ok(())
        })
        .await?;
        Ok(run)
    }

    /// Starts a script that keeps writing the file `beat` from another process session. Then stops
    /// the script's `run` with `signal`.
    pub(super) async fn suspended(&self, flags: &str, signal: Signal) -> Result<Subprocess> {
        // The script uses `sleep &`, which forks. A plain `sleep` would vfork, and a shell that is
        // stopped in the middle of a vfork never shows state `T`.
        let script = "echo $EPOCH_CERT_FILE > certificate
            setsid sh -c 'echo $$ > ready
                until test -e go; do echo > beat; sleep 0.02 & wait; done' &
            wait; exit 7";
        // In the tests' own process group, the kernel may discard SIGTSTP.
        let run = self.start_as_group(flags, script).await?;
        self.read("beat").await?;
        run.signal(signal)?;
        until_state(self.read("ready").await?, 'T').await?;
        until_state(run.id()?, 'T').await?;
        fs::remove_file(self.folder.join("beat"))?;
        Ok(run)
    }

    /// Waits until the script has written a whole line to a file, and returns it.
    pub(super) async fn read(&self, name: &str) -> Result<String> {
        wait::until(&format!("{} writes {name}", self.scope), async || {
            let text = fs::read_to_string(self.folder.join(name))?;
            Ok(text.strip_suffix('\n').context("half a line")?.to_owned())
        })
        .await
    }

    pub(super) fn go(&self) -> Result<()> {
        Ok(fs::write(self.folder.join("go"), "")?)
    }

    /// Checks that the process whose id is in a file has ended. It need not be reaped yet.
    pub(super) async fn has_ended(&self, name: &str) -> Result<()> {
        let state = state_of(&self.read(name).await?);
        ensure!(
            matches!(state, None | Some('Z' | 'X')),
            "{name} is in {state:?}"
        );
        Ok(())
    }

    /// Waits until the process whose id is in a file has ended.
    pub(super) async fn ends(&self, name: &str) -> Result<()> {
        wait::until(&format!("{name} ends"), async || self.has_ended(name).await).await
    }

    /// Checks that the scope was released, not left to expire.
    pub(super) async fn is_released(&self) -> Result<()> {
        let state = self.shell.http()?.scope(self.scope).await?;
        ensure!(state["held"] == false, "{state}");
        Ok(())
    }
}
