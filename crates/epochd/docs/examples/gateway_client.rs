//! A worker that sends a mail through a gateway.

use std::time::Duration;

use epoch_client::{GatewayLayer, Grant};
use http::{Request, Response};
use reqwest::redirect::Policy;
use tower::{ServiceBuilder, ServiceExt as _};

pub(crate) async fn send_mail(
    gateway: &str,
    grant: &Grant,
    job_id: &str,
    text: &str,
) -> anyhow::Result<()> {
    let client = reqwest::Client::builder().redirect(Policy::none());
    let client = client.build()?;
    let mut http = ServiceBuilder::new()
        .layer(GatewayLayer::new(gateway, grant)?)
        .service_fn(|request: Request<String>| {
            let sent = request.try_into().map(|request| client.execute(request));
            async { sent?.await.map(Response::from) }
        });
    http.barrier(Duration::from_secs(30)).await?;
    // The key names one action: it is equal in this job's retries, and differs in any other job.
    let key = format!("{job_id}-mail");
    let mail = Request::post(format!("{gateway}/mail")).header("Idempotency-Key", key);
    let status = http.oneshot(mail.body(text.to_owned())?).await?.status();
    anyhow::ensure!(status.is_success(), "the API answered {status}");
    Ok(())
}
