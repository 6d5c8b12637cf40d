//! Tests the OpenAPI document against a node, by running `tests/interop/openapi/`.

use anyhow::{Result, ensure};
use epoch_tests::binaries::{binary, installed};
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn no_answer_breaks_the_openapi_document() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut pytest = Command::new(installed("python/venv/bin/python")?);
    pytest
        .args(["-B", "-m", "pytest", "-qs", "-p", "no:cacheprovider"])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/interop/openapi"))
        .env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
        .env("EPOCHD_BIN", binary("epochd")?)
        .current_dir(&folder);
    let status = pytest.kill_on_drop(true).status().await?;
    ensure!(status.success(), "{status}");
    Ok(())
}
