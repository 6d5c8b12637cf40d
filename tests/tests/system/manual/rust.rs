//! This file tests the examples for Rust users, on a real cluster.

#[path = "../../../../crates/epochd/docs/examples/resource.rs"]
mod resource;
#[path = "../../../../crates/epochd/docs/examples/worker.rs"]
mod worker;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use rusqlite::Connection;

#[tokio::test]
#[ignore = "too slow for core: run scripts/test system"]
async fn the_worker_gives_its_scope_back_and_the_resource_refuses_a_late_write() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    worker::work(vec![cluster.endpoints().parse()?]).await?;

    let client = cluster.library_client()?;
    let (holder, scope) = ("next".parse()?, "reports/note".parse()?);
    let session = client.open_session(&holder, Duration::from_secs(60));
    let session = session.await?;
    let old = session.acquire(&scope).await?;
    let new = session.request(&scope).reissue().send().await?;
    let trust = resource::follow(client, &cluster.pin()?.to_string()).await?;
    let epoch = resource::epoch_of(&trust, "note", &old.certificate()).await?;
    assert_eq!(epoch, old.epoch().get());
    let other = resource::epoch_of(&trust, "other", &old.certificate()).await;
    ensure!(other.is_err());

    let mut db = Connection::open_in_memory()?;
    let guard = resource::set_up(&mut db, &trust)?;
    resource::save(&guard, &mut db, &new.certificate(), "note", "new")?;
    let late = resource::save(&guard, &mut db, &old.certificate(), "note", "late");
    let refusal = late.err().context("the late write was admitted")?;
    ensure!(refusal.to_string().contains("EPOCH_SUPERSEDED"), refusal);
    let body: String = db.query_row("SELECT body FROM report", (), |row| row.get(0))?;
    assert_eq!(body, "new");
    cluster.unharmed()
}
