//! The file of trust bundles that `run` keeps for its command.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use epoch_core::{SignedBundle, Trust, Verifier};
use epoch_tests::clock::unix_ms;
use epoch_tests::eventually;
use epoch_tests::shell::Shell;
use serde_json::Value;

use super::job::{RunJob, UNTIL_GO};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_bundle_file_drops_a_retired_key_that_the_command_does_not_use() -> Result<()> {
    let mut shell = Shell::with_nodes(3).await?;
    let job = RunJob::new(&shell, "job")?;
    let script = format!(
        "echo $EPOCH_BUNDLE_FILE > bundles; echo $EPOCH_CERT_FILE > certificate; echo > ready
        {UNTIL_GO}"
    );
    let run = job.start("", &script).await?;
    let file = job.read("bundles").await?;
    let trust = || -> Result<Trust> {
        let chain: Value = serde_json::from_str(&fs::read_to_string(&file)?)?;
        let texts: Vec<String> = serde_json::from_value(chain["bundles"].clone())?;
        let bundles = texts.iter().map(|text| SignedBundle::parse(text));
        let mut trust = Trust::new(shell.cluster.pin()?);
        trust.adopt(&bundles.collect::<Result<Vec<_>, _>>()?)?;
        Ok(trust)
    };
    eventually!(trust().is_ok());
    let certificate_file = job.read("certificate").await?;
    let certificate = fs::read_to_string(&certificate_file)?;
    let verified = Verifier::pinned(trust()?).verify(certificate.trim(), unix_ms())?;
    let keys = || -> Result<Vec<_>> {
        let trust = trust()?;
        let keys = trust.bundle().context("no bundle")?.keys().iter();
        Ok(keys.map(|key| key.key.id()).collect())
    };
    let unused = keys()?.into_iter().find(|key| *key != verified.key());
    let unused = unused.context("no other key")?;
    let retire = ["key", "retire", "--", &unused.to_string()];
    shell.cluster.epochctl_ok(&retire).await?;
    eventually!(!keys()?.contains(&unused));
    ensure!(fs::read_to_string(&certificate_file)? == certificate);
    job.go()?;
    run.output().await?.exits(0, &[])?;
    shell.cluster.unharmed()
}
