//! Implements the guarded resource as a mail API behind `epoch-gateway`. The API itself does no
//! fencing: it sends every mail that reaches it. Its outbox takes the place of the table that the
//! database resources write to.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use epoch_core::Reason;
use tokio::sync::Mutex;

use super::{Inside, RACE_OVERLAP, WrittenRow, row_of};
use crate::caller::HeldGrant;
use crate::launcher::gateway::LocalGateway;
use crate::run::Run;

#[derive(Default)]
struct MailApi {
    outbox: Mutex<Vec<WrittenRow>>,
    /// The signal that the handler sends while it processes the next mail.
    inside: Mutex<Inside>,
}

async fn send(State(api): State<Arc<MailApi>>, Json(mail): Json<WrittenRow>) {
    api.outbox.lock().await.push(mail);
    let inside = api.inside.lock().await.take();
    if inside.is_some_and(|inside| inside.send(()).is_ok()) {
        tokio::time::sleep(RACE_OVERLAP).await;
    }
}

pub(super) struct GatewayResource {
    gateway: LocalGateway,
    api: Arc<MailApi>,
}

impl GatewayResource {
    pub(super) async fn create(run: &Run) -> Result<Self> {
        let program = run
            .gateway
            .as_ref()
            .context("epoch-gateway was not found")?;
        let endpoints = run
            .access
            .endpoints
            .iter()
            .map(|endpoint| match endpoint.is_tls() {
                true => endpoint.to_string(),
                // If an endpoint has no scheme, the credentials decide whether TLS is used, as for
                // the drill's own clients.
                false => endpoint.authority().to_owned(),
            });
        let endpoints = endpoints.collect::<Vec<_>>().join(",");
        let mut command = LocalGateway::command(program, &endpoints, &run.access.pin);
        command.arg(format!("--scope-prefix={}", run.prefix));
        for (flag, file) in &run.credentials {
            // Resolve the path, because a name such as /dev/stdin means another file in another
            // process.
            command.arg(flag).arg(file.canonicalize()?);
        }
        let api = Arc::<MailApi>::default();
        let upstream = Router::new().route("/mail", post(send));
        let gateway = LocalGateway::start(command, upstream.with_state(Arc::clone(&api))).await?;
        Ok(Self { gateway, api })
    }

    fn post(&self, path: &str, grant: &HeldGrant) -> reqwest::RequestBuilder {
        let request = self.gateway.post(path);
        request.header("epoch-certificate", &grant.certificate)
    }

    pub(super) async fn write(&self, grant: &HeldGrant, inside: Inside) -> Result<Option<Reason>> {
        *self.api.inside.lock().await = inside;
        let answer = self
            .post("/mail", grant)
            .json(&row_of(grant)?)
            .send()
            .await?;
        // If the mail was refused, drop the unused signal, so that a race does not wait for it.
        self.api.inside.lock().await.take();
        let reason = answer.headers().get("epoch-reason");
        match reason.and_then(|reason| Reason::parse(reason.to_str().ok()?)) {
            // A call in doubt may have taken effect, so the recording must not list it as refused.
            Some(Reason::CallInDoubt) | None => succeeded(answer).await.map(|()| None),
            refused => Ok(refused),
        }
    }

    pub(super) async fn barrier(&self, grant: &HeldGrant) -> Result<()> {
        succeeded(self.post("/.epoch/barrier", grant).send().await?).await
    }

    pub(super) async fn rows(&self) -> Vec<WrittenRow> {
        self.api.outbox.lock().await.clone()
    }
}

async fn succeeded(answer: reqwest::Response) -> Result<()> {
    let status = answer.status();
    let body = answer.text().await?;
    ensure!(status.is_success(), "the gateway answered {status}: {body}");
    Ok(())
}
