//! A grant that spans three steps, each of which may run in another process.

use std::time::Duration;

use epoch_client::{Client, Grant, OpenOptions, Step};

pub(crate) async fn first_step(client: &Client) -> anyhow::Result<String> {
    let lease = OpenOptions::new(Duration::from_secs(300));
    let request = client.hold(&"reports/note".parse()?, &"run-7".parse()?, lease);
    Ok(request.send().await?.detach().await?.to_string())
}

pub(crate) async fn later_step(client: &Client, handle: &str, position: u64) -> anyhow::Result<()> {
    let step = Step::new(position.try_into()?);
    let grant = client.resume_step(&handle.parse()?, step).await?;
    tokio::select! {
        written = update_report(&grant) => written?,
        () = grant.lost() => anyhow::bail!("another step or run may hold the scope now"),
    }
    grant.detach().await?;
    Ok(())
}

pub(crate) async fn last_step(client: &Client, handle: &str) -> anyhow::Result<bool> {
    Ok(client.release_grant(&handle.parse()?).await?)
}

/// Your work goes here. It raises the barrier, reads, and sends the certificate with each write.
async fn update_report(grant: &Grant) -> anyhow::Result<()> {
    tokio::task::yield_now().await;
    anyhow::ensure!(!grant.certificate().is_empty());
    Ok(())
}
