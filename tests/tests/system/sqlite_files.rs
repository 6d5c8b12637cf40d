//! This file tests which cluster a guarded SQLite file belongs to, with real clusters and `epochctl`.

use std::path::Path;

use anyhow::Result;
use epoch_core::Reason;
use epoch_guard::sqlite::WriteError;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, run_offline};
use epoch_tests::report::{Byline, Reports, pinned_guard};
use rusqlite::Connection;

/// Writes a report under a new grant of `cluster`. Returns the guard's reason if it refuses.
async fn write(cluster: &Cluster, file: &Path) -> Result<Option<Reason>> {
    let (client, scope) = (cluster.library_client()?, "reports/note".parse()?);
    let ttl = std::time::Duration::from_secs(60);
    let session = client.open_session(&"worker".parse()?, ttl).await?;
    let grant = session.acquire(&scope).await?;
    let (_trust, guard) = pinned_guard(client, cluster.pin()?).await?;
    let byline = Byline("worker", grant.epoch().get());
    let written = Reports::open(file)?.write(&guard, &scope, &grant.certificate(), byline);
    session.close().await?;
    match written {
        Ok(_) => Ok(None),
        Err(WriteError::Guard(error)) => Ok(Some(error.reason())),
        Err(WriteError::Business(error)) => Err(error.into()),
    }
}

async fn guard(file: &Path, line: &str) -> Result<ProcessOutput> {
    run_offline(format!(
        "guard {line} -o json --database {}",
        file.display()
    ))
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_younger_cluster_is_refused_until_the_owner_replaces_the_pin() -> Result<()> {
    let mut own = Cluster::init_nodes(1, &[])?.started().await?;
    let mut younger = Cluster::init_nodes(1, &[])?.started().await?;
    let file = &own.path().join("reports.db");
    Reports::create(file)?;
    assert_eq!(write(&own, file).await?, None);
    assert_eq!(write(&younger, file).await?, Some(Reason::WrongCluster));
    assert_eq!(write(&own, file).await?, None);

    let install = format!("install --pin {}", younger.pin()?);
    let refused = guard(file, &install).await?;
    refused.exits(1, &["WRONG_CLUSTER", "--replace-pin"])?;
    let status = guard(file, "status").await?.json()?;
    assert_eq!(status["cluster"], own.pin()?.cluster.to_string());
    let replace = format!("{install} --replace-pin");
    guard(file, &replace).await?.exits(0, &[])?;
    assert_eq!(write(&own, file).await?, Some(Reason::WrongCluster));
    assert_eq!(write(&younger, file).await?, None);

    // A file of version 0.2.0 names no cluster, and has only the fences to go by.
    Connection::open(file)?.execute_batch("DROP TABLE epoch_cluster")?;
    assert_eq!(write(&own, file).await?, Some(Reason::WrongCluster));
    assert_eq!(write(&younger, file).await?, None);
    own.unharmed().and(younger.unharmed())
}
