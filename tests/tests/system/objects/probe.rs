//! Which stores the probe admits.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::certificate::certificate;
use super::stand_in::{Quirks, S3StandIn};

async fn advance(store: &S3StandIn, epoch: u64) -> Result<bool> {
    let certificate = certificate(epoch, 0)?;
    Ok(store
        .guard
        .advance(certificate.scope(), &certificate)
        .await?)
}

async fn is_refused_for(store: &S3StandIn, header: &str) -> Result<()> {
    let error = advance(store, 9).await.err().context("the store passed")?;
    let fault = format!("checks {header} before the body has arrived");
    ensure!(error.to_string().contains(&fault), "{error}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_store_that_checks_before_the_body_is_refused_even_after_a_503() -> Result<()> {
    for header in ["If-Match", "If-None-Match"] {
        for (failures, wants_unquoted) in [(0, false), (2, true)] {
            let quirks = Quirks {
                checks_early: Some(header),
                failures,
                wants_unquoted,
                ..Quirks::default()
            };
            let store = S3StandIn::start(quirks).await?;
            is_refused_for(&store, header).await?;
            ensure!(store.is_empty().await);
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_store_that_locks_or_wants_unquoted_etags_is_admitted() -> Result<()> {
    for (locks, wants_unquoted) in [(false, false), (true, false), (false, true)] {
        let quirks = Quirks {
            locks,
            wants_unquoted,
            ..Quirks::default()
        };
        let store = S3StandIn::start(quirks).await?;
        ensure!(advance(&store, 1).await?, "creates the pointer");
        ensure!(advance(&store, 2).await?, "replaces the pointer");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_pass_counts_for_ten_minutes() -> Result<()> {
    let store = S3StandIn::start(Quirks::default()).await?;
    advance(&store, 1).await?;
    let faulty = Quirks {
        checks_early: Some("If-Match"),
        ..Quirks::default()
    };
    store.change(faulty).await;
    advance(&store, 2).await?;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(600)).await;
    tokio::time::resume();
    is_refused_for(&store, "If-Match").await?;
    store.change(Quirks::default()).await;
    ensure!(advance(&store, 3).await?);
    Ok(())
}
