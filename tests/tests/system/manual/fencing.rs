//! The SQL of "Fence a write" under races, on real databases: see `tests/interop/fence_race.py`.

use anyhow::Result;
use epoch_tests::binaries::installed;
use epoch_tests::command_line::run;
use epoch_tests::postgres::Postgres;
use tokio::process::Command;

use super::{EXAMPLES, ROOT};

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

#[tokio::test]
async fn no_interleaving_lets_a_late_write_into_postgresql() -> Result<()> {
    let postgres = Postgres::start().await?;
    race("postgres", &postgres.url("test", "postgres")).await
}
