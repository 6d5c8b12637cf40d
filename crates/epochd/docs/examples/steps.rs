//! A grant that spans three steps, each of which may run in another process.

use std::time::Duration;

use epoch_client::{Client, OpenOptions};

pub(crate) async fn first_step(client: &Client) -> anyhow::Result<String> {
    let lease = OpenOptions::new(Duration::from_secs(300));
    let request = client.hold(&"reports/note".parse()?, &"run-7".parse()?, lease);
    Ok(request.send().await?.detach().await?.to_string())
}

pub(crate) async fn later_step(client: &Client, handle: &str) -> anyhow::Result<()> {
    let grant = client.resume_grant(&handle.parse()?).await?;
    let certificate = grant.certificate();
    tokio::select! {
        written = write_report(&certificate) => written?,
        () = grant.lost() => anyhow::bail!("another run may hold the scope now"),
    }
    grant.detach().await?;
    Ok(())
}

pub(crate) async fn last_step(client: &Client, handle: &str) -> anyhow::Result<bool> {
    Ok(client.release_grant(&handle.parse()?).await?)
}

/// Your work goes here. It sends the certificate with each write.
async fn write_report(certificate: &str) -> anyhow::Result<()> {
    tokio::task::yield_now().await;
    anyhow::ensure!(!certificate.is_empty());
    Ok(())
}
