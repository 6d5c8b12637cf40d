//! A worker that holds a scope while it works.

use std::time::Duration;

use epoch_client::{Client, Endpoint, Options};

pub(crate) async fn work(endpoints: Vec<Endpoint>) -> anyhow::Result<()> {
    let client = Client::connect(endpoints, Options::default())?;
    let ttl = Duration::from_secs(10);
    let session = client.open_session(&"worker-7".parse()?, ttl).await?;
    let request = session.request(&"reports/note".parse()?);
    let grant = request.wait(Duration::from_secs(30)).send().await?;
    let certificate = grant.certificate();
    tokio::select! {
        written = write_report(&certificate) => written?,
        () = grant.lost() => anyhow::bail!("another worker may hold the scope now"),
    }
    session.close().await?;
    Ok(())
}

/// Your work goes here. It sends the certificate with each write.
async fn write_report(certificate: &str) -> anyhow::Result<()> {
    tokio::task::yield_now().await;
    anyhow::ensure!(!certificate.is_empty());
    Ok(())
}
