//! Types a page's `sh` blocks into one shell, in order, and looks for its `text` blocks in the output.
//!
//! Only the ports are changed, so that a reader's own cluster and database are left alone.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::{binary, installed};
use epoch_tests::ports::Ports;
use epoch_tests::postgres::{Postgres, program};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

use super::page::ManualPage;
use super::{EXAMPLES, ROOT, rehearsal};

/// The time limit for a page, far more than the longest page takes. A waiting loop that reaches it
/// has hung.
const BOUND: Duration = Duration::from_secs(240);

/// The folder that a page tells its reader to work in.
#[derive(Debug, Clone, Copy)]
pub(super) enum PageFolder {
    /// The root of a checkout, with `epochd dev` running there.
    Checkout,
    /// Like `Checkout`, with a new PostgreSQL server.
    Database,
    /// A checkout, in a virtual environment that has the Python package.
    Python,
    /// An empty folder. The page starts its own nodes.
    Empty,
    /// An empty folder, in which `rehearsal.sh` starts nodes and causes the runbook's faults.
    Rehearsal,
    /// An empty folder and a new PostgreSQL server, for `root_key_cases.sh`.
    RootKey,
    /// Like `RootKey`, for `root_key_release.sh`, which begins with the last release's programs.
    ReleasedRootKey,
}

const START_DEV: &str = "epochd dev 2>dev.log &
until grep -qs 'the cluster is ready' dev.log; do sleep 0.1; done
";

pub(super) async fn run_page(page: &ManualPage, folder: PageFolder) -> Result<()> {
    let ports = Ports::claim()?;
    let outside = tempfile::tempdir()?;
    let [work, output, script] = ["work", "output", "script"].map(|name| outside.path().join(name));
    fs::create_dir(&work)?;
    let mut commands = "set -euo pipefail\ntrap 'echo \"FAILED: $BASH_COMMAND\"' ERR\n".to_owned();
    if matches!(
        folder,
        PageFolder::Checkout | PageFolder::Database | PageFolder::Python
    ) {
        std::os::unix::fs::symlink(Path::new(ROOT).join("crates"), work.join("crates"))?;
        commands += START_DEV;
    }
    if matches!(folder, PageFolder::Python) {
        crate::python::lay_out(&outside.path().join("epochd"))?;
    }
    let is_root_key = matches!(folder, PageFolder::RootKey | PageFolder::ReleasedRootKey);
    if is_root_key || matches!(folder, PageFolder::Python) {
        let (venv, package) = (installed("python/venv/bin")?, outside.path());
        let gateway = binary("epoch-gateway")?.with_file_name("");
        commands += &format!("export PATH={venv:?}:{gateway:?}:$PATH PYTHONPATH={package:?}\n");
    }
    if is_root_key {
        commands += &format!("EXAMPLES={EXAMPLES:?}\n");
        commands += &rehearsal::script_with(rehearsal::ROOT_KEY, page)?;
    }
    match folder {
        PageFolder::Rehearsal => commands += &rehearsal::script_with(rehearsal::RUNBOOK, page)?,
        PageFolder::RootKey => commands += rehearsal::ROOT_KEY_CASES,
        PageFolder::ReleasedRootKey => {
            let programs = epoch_tests::binaries::last_programs()?;
            commands += &format!("RELEASE={programs:?}\n{}", rehearsal::ROOT_KEY_RELEASE);
        }
        _ => commands.extend(page.blocks("sh")),
    }
    let postgres = if is_root_key || matches!(folder, PageFolder::Database) {
        Some(database().await?)
    } else {
        None
    };
    if let Some(postgres) = &postgres {
        commands = commands.replace(":5432/", &format!(":{}/", postgres.port()));
    }
    fs::write(&script, on_ports(&commands, &ports))?;

    let log = File::create(&output)?;
    let mut shell = shell(&ports)?;
    shell
        .arg(script)
        .current_dir(work)
        .stdout(log.try_clone()?)
        .stderr(log);
    let mut shell = shell.spawn()?;
    let group = Pid::from_raw(i32::try_from(shell.id().context("it has ended")?)?);
    let ended = tokio::time::timeout(BOUND, shell.wait()).await;
    // Kill the nodes that the page has left running, if any.
    let _none_left = kill_process_group(group.context("process id 0")?, Signal::KILL);

    let output = fs::read_to_string(output)?;
    let succeeded = matches!(ended, Ok(Ok(status)) if status.success());
    // Put the output's last lines first. They hold the cause, and the summary of a test run shows
    // only an error's first lines.
    let lines: Vec<_> = output.lines().collect();
    let last = lines[lines.len().saturating_sub(10)..].join("\n");
    ensure!(
        succeeded,
        "{} ended with {ended:?}:\n{last}\n\nIts whole output:\n{output}",
        page.name
    );
    let mut lines = output.lines();
    for expected in page.blocks("text").flat_map(str::lines) {
        let expected = on_ports(expected, &ports);
        let is_found = expected.is_empty() || lines.any(|line| fits(line, &expected));
        ensure!(
            is_found,
            "{} does not print {expected:?}:\n{output}",
            page.name
        );
    }
    Ok(())
}

async fn database() -> Result<Postgres> {
    let postgres = Postgres::start().await?;
    // The role is not a superuser, because the pages say that none is needed.
    let admin = "CREATE ROLE postgres LOGIN CREATEROLE; ALTER DATABASE postgres OWNER TO postgres";
    postgres.sql("postgres", admin).await?;
    Ok(postgres)
}

fn shell(ports: &Ports) -> Result<Command> {
    let mut path = Vec::new();
    for program in ["epochd", "epochctl"] {
        path.push(binary(program)?.parent().context("no folder")?.to_owned());
    }
    path.extend(program("psql").parent().map(Path::to_owned));
    path.extend(std::env::split_paths(&std::env::var("PATH")?));
    let mut shell = Command::new("bash");
    shell
        .env_clear()
        .env("PATH", std::env::join_paths(path)?)
        .envs(std::env::var("HOME").map(|home| ("HOME", home)))
        .env("EPOCHD_CLIENT_PORT", ports.client().to_string())
        .env("EPOCHD_PEER_PORT", ports.peer().to_string())
        .env("EPOCHD_ADMIN_PORT", ports.admin().to_string())
        .env(
            "EPOCHCTL_ENDPOINTS",
            on_ports("127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602", ports),
        )
        .env("PIP_NO_INDEX", "1")
        .envs(std::env::var("PYTHONPYCACHEPREFIX").map(|cache| ("PYTHONPYCACHEPREFIX", cache)))
        .stdin(Stdio::null())
        .process_group(0);
    Ok(shell)
}

/// Replaces the default ports of five nodes, a gateway and its upstream by the claimed ports.
fn on_ports(text: &str, ports: &Ports) -> String {
    let firsts = [
        (7600, ports.client()),
        (7610, ports.peer()),
        (7620, ports.admin()),
    ];
    let all = firsts
        .into_iter()
        .flat_map(|(from, to)| (0..5).map(move |n| (from + n, to + n)))
        .chain([(7680, ports.admin() + 5), (8025, ports.admin() + 6)]);
    all.fold(text.to_owned(), |text, (from, to)| {
        text.replace(&format!(":{from}"), &format!(":{to}"))
    })
}

/// Whether a line has the expected words in order. `…` stands for anything.
fn fits(line: &str, expected: &str) -> bool {
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = squeezed(line);
    let mut parts = expected.split('…').map(squeezed);
    parts
        .try_fold(line.as_str(), |rest, part| Some(rest.split_once(&part)?.1))
        .is_some()
}
