//! Tests the PostgreSQL guard under a database administrator's routine work. It runs the Python
//! package's `tests/maintenance`, which start their own servers, and print their times.

mod optimised {
    use anyhow::Result;
    use epoch_tests::binaries::{binary, installed};

    use crate::python::{MAINTENANCE, Python};

    async fn run_pytest(file: &str) -> Result<()> {
        let mut python = Python::without_cluster()?;
        python
            .command
            .env("EPOCHD_BIN", binary("epochd")?)
            .env("EPOCHD_TEST_REPACK_ROOT", installed("pg-repack/root")?);
        let tests = format!("{MAINTENANCE}/{file}");
        python.run(&["-m", "pytest", "-qs", &tests]).await
    }

    #[tokio::test]
    #[ignore = "needs release builds and tools (python, postgres, pg-repack): run scripts/test long"]
    async fn a_week_under_load_passes_no_late_write_and_fails_no_writer() -> Result<()> {
        run_pytest("test_week.py").await
    }

    #[tokio::test]
    #[ignore = "needs release builds and tools (python, postgres, pg-repack): run scripts/test long"]
    async fn a_backfill_of_a_million_rows_takes_little_memory() -> Result<()> {
        run_pytest("test_backfill.py").await
    }
}
