//! This file tests the examples for Rust users, on a real cluster.

#[path = "../../../../crates/epochd/docs/examples/resource.rs"]
mod resource;
#[path = "../../../../crates/epochd/docs/examples/steps.rs"]
mod steps;
#[path = "../../../../crates/epochd/docs/examples/worker.rs"]
mod worker;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Reason, Step, StepNumber};
use epoch_tests::cluster::Cluster;
use epoch_tests::wait;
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

#[tokio::test]
#[ignore = "too slow for core: run scripts/test system"]
async fn a_grant_outlives_the_client_of_each_step_until_the_last_releases_it() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let first = cluster.library_client()?;
    let handle = steps::first_step(&first).await?;
    first.shutdown().await?;
    for position in 1..=2 {
        let later = cluster.library_client()?;
        steps::later_step(&later, &handle, position).await?;
        later.shutdown().await?;
    }

    let last = cluster.library_client()?;
    ensure!(steps::last_step(&last, &handle).await?);
    ensure!(!steps::last_step(&last, &handle).await?);
    let late = steps::later_step(&last, &handle, 3).await;
    let refusal = late.err().context("a released grant was resumed")?;
    ensure!(refusal.to_string().contains("is lost"), refusal);
    cluster.unharmed()
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test system"]
async fn a_reissue_in_a_resumed_session_ends_the_old_handle_and_its_steps() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let client = cluster.library_client()?;
    let old_handle = steps::first_step(&client).await?.parse()?;
    let first = || Step::new(StepNumber::FIRST);
    let old = client.resume_step(&old_handle, first()).await?;
    let beside = Step::new(2.try_into()?).beside_from(StepNumber::FIRST);
    let reissuing = client.resume_step(&old_handle, beside).await?;
    let request = reissuing.session().request(old.scope()).reissue();
    let new_handle = request.send().await?.detach().await?;
    drop(reissuing);
    let new = client.resume_step(&new_handle, first()).await?;

    wait::bounded("the old step's loss", old.lost()).await?;
    drop(old);
    let refusal = client.resume_step(&old_handle, first()).await.err();
    let reason = refusal.and_then(|error| error.reason());
    assert_eq!(reason, Some(Reason::EpochSuperseded));
    new.certify().await?;
    cluster.unharmed()
}
