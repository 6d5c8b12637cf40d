//! A worker that holds a scope while it works.

use std::time::Duration;

use epoch_client::{Client, Endpoint, OpenOptions, Options};

pub(crate) async fn work(endpoints: Vec<Endpoint>) -> anyhow::Result<()> {
    let client = Client::connect(endpoints, Options::default())?;
    let lease = OpenOptions::new(Duration::from_secs(10));
    let request = client.hold(&"reports/note".parse()?, &"worker-7".parse()?, lease);
    let grant = request.wait(Duration::from_secs(30)).send().await?;
    let certificate = grant.certificate();
    tokio::select! {
        written = write_report(&certificate) => written?,
        () = grant.lost() => anyhow::bail!("another worker may hold the scope now"),
    }
    grant.session().close().await?;
    Ok(())
}

/// Your work goes here. It sends the certificate with each write.
async fn write_report(certificate: &str) -> anyhow::Result<()> {
    tokio::task::yield_now().await;
    anyhow::ensure!(!certificate.is_empty());
    Ok(())
}
