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
#[ignore = "too slow for core: run scripts/test all"]
async fn the_worker_loses_no_update_and_the_resource_refuses_a_late_write() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let client = cluster.library_client()?;
    let (holder, scope) = ("next".parse()?, "reports/note".parse()?);
    let session = client.open_session(&holder, Duration::from_secs(60));
    let session = session.await?;
    let old = session.acquire(&scope).await?;
    let new = session.request(&scope).reissue().send().await?;
    let trust = resource::follow(client.clone(), &cluster.pin()?.to_string()).await?;
    let epoch = resource::epoch_of(&trust, "note", &old.certificate()).await?;
    assert_eq!(epoch, old.epoch().get());
    let other = resource::epoch_of(&trust, "other", &old.certificate()).await;
    ensure!(other.is_err());

    let file = cluster.path().join("reports.db");
    let (mut db, mut workers_db) = (Connection::open(&file)?, Connection::open(&file)?);
    let guard = resource::set_up(&mut db, &trust)?;
    let write_is_refused = |db: &mut Connection, token: &str| {
        let late = resource::save(&guard, db, token, "note", "late");
        late.is_err_and(|error| error.to_string().contains("EPOCH_SUPERSEDED"))
    };
    let (old, new) = (old.certificate(), new.certificate());
    assert_eq!(resource::load(&guard, &mut db, &new, "note")?, None);
    ensure!(write_is_refused(&mut db, &old));
    resource::save(&guard, &mut db, &new, "note", "draft")?;
    session.close().await?;

    // The previous holder writes between the worker's read and its write.
    let revise = async |body| {
        assert!(write_is_refused(&mut db, &new));
        body + ", revised"
    };
    worker::work(&client, &guard, &mut workers_db, revise).await?;
    let body: String = db.query_row("SELECT body FROM report", (), |row| row.get(0))?;
    assert_eq!(body, "draft, revised");
    assert_eq!(
        cluster.client(1)?.scope("reports/note").await?["held"],
        false
    );
    cluster.unharmed()
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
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
#[ignore = "too slow for core: run scripts/test all"]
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
