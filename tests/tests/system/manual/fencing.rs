//! This file tests the SQL of the page "Fence a write" under races, on real databases. See
//! `tests/interop/fence_race.py`.

use anyhow::Result;
use epoch_tests::binaries::installed;
use epoch_tests::command_line::run;
use epoch_tests::postgres::Postgres;
use tokio::process::Command;

use super::{EXAMPLES, ROOT};

#[tokio::test]
#[ignore = "needs tools (shell, python, postgres): run scripts/test system"]
async fn no_interleaving_lets_a_late_write_into_sqlite_or_postgresql() -> Result<()> {
    let (folder, postgres) = (tempfile::tempdir()?, Postgres::start().await?);
    let script = format!("{ROOT}/tests/interop/fence_race.py");
    for database in [
        ["sqlite", "fences.db"],
        ["postgres", &postgres.url("test", "postgres")],
    ] {
        let mut race = Command::new(installed("python/venv/bin/python")?);
        race.args(["-B", &script])
            .args(database)
            .current_dir(&folder);
        run(race.env("PYTHONPATH", EXAMPLES)).await?.exits(0, &[])?;
    }
    Ok(())
}
