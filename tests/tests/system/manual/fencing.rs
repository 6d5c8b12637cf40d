//! This file tests the SQL of the page "Fence a write" under races, on real databases. See
//! `tests/interop/fence_race.py`.

mod slow {
    use anyhow::Result;
    use epoch_tests::binaries::binary;
    use epoch_tests::postgres::Postgres;

    use crate::manual::ROOT;
    use crate::python::Python;

    #[tokio::test]
    #[ignore = "needs tools (shell, python, postgres): run scripts/test long"]
    async fn no_interleaving_lets_a_late_write_into_sqlite_or_postgresql() -> Result<()> {
        let (folder, postgres) = (tempfile::tempdir()?, Postgres::start().await?);
        let script = format!("{ROOT}/tests/interop/fence_race.py");
        let file = folder.path().join("fences.db").display().to_string();
        let url = postgres.url("test", "postgres");
        let mut python = Python::without_cluster()?;
        python.command.env("EPOCHD_BIN", binary("epochd")?);
        python.run(&["-B", &script, &file, &url]).await
    }
}
