//! The SQL of "Fence a write" under races, on real databases: see `tests/interop/fence_race.py`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Result;
use epoch_tests::binaries::installed;
use epoch_tests::command_line::run;
use epoch_tests::wait;
use tokio::process::Command;

use super::{EXAMPLES, ROOT};

/// The user `nobody`: PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

async fn race(kind: &str, place: &str) -> Result<()> {
    let mut race = Command::new(installed("venv/bin/python")?);
    race.args([
        "-B",
        &format!("{ROOT}/tests/interop/fence_race.py"),
        kind,
        place,
    ]);
    run(race.env("PYTHONPATH", EXAMPLES)).await?.says(0, &[])
}

#[tokio::test]
async fn no_interleaving_lets_a_late_write_into_sqlite() -> Result<()> {
    let folder = tempfile::tempdir()?;
    race(
        "sqlite",
        &folder.path().join("fences.db").display().to_string(),
    )
    .await
}

/// A program of PostgreSQL's. Debian keeps them off the `PATH`.
fn postgres(program: &str, folder: &Path) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let bins = versions.map(|version| version.path().join("bin"));
    let bin = bins.filter(|bin| bin.join("initdb").exists()).max();
    let mut command = Command::new(bin.unwrap_or_else(PathBuf::new).join(program));
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command
        .current_dir(folder)
        .env("LC_ALL", "C")
        .kill_on_drop(true);
    command
}

#[tokio::test]
async fn no_interleaving_lets_a_late_write_into_postgresql() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (folder, socket) = (folder.path(), folder.path().display().to_string());
    fs::set_permissions(folder, Permissions::from_mode(0o777))?;
    let init = [
        "--pgdata=data",
        "--username=test",
        "--auth=trust",
        "--no-sync",
        "--encoding=UTF8",
    ];
    run(postgres("initdb", folder).args(init))
        .await?
        .says(0, &[])?;
    let mut server = postgres("postgres", folder);
    server.args(["-D", "data", "-F", "-h", "", "-k", &socket]);
    let _server = server.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let place = format!("host={socket} user=test dbname=postgres");
    wait::until("PostgreSQL is ready", async || {
        run(postgres("pg_isready", folder).args(["-d", &place]))
            .await?
            .says(0, &[])
    })
    .await?;
    race("postgres", &place).await
}
