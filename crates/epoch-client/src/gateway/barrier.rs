//! Raises a gateway's fence to a grant's epoch, which shuts earlier holders out.

use std::time::Duration;

use epoch_core::{Reason, Receipt};
use hyper::body::Body;
use hyper::{Request, Response};
use tokio::time::{sleep, timeout};
use tower::{BoxError, Service, ServiceExt as _};

use super::layer::{GatewayService, read_json};
use super::not_understood;
use crate::error::{Error, ErrorKind};

/// The pause between tries. The gateway does most of the waiting, unless its `wait` is zero.
const PAUSE: Duration = Duration::from_millis(250);

impl<S> GatewayService<S> {
    /// Raises the gateway's fence to the grant's epoch. On success, no call of an earlier holder is
    /// open, and none will be forwarded. Call it before you read what earlier holders have done.
    ///
    /// This retries for up to `wait` while an earlier holder's call is in flight, or the gateway or
    /// its ledger is unreachable.
    ///
    /// # Errors
    /// Any other refusal, such as `CALL_IN_DOUBT`; or [`ErrorKind::Unavailable`] after `wait`.
    pub async fn barrier<B, R>(&mut self, wait: Duration) -> Result<Receipt, Error>
    where
        Self: Service<Request<B>, Response = Response<R>, Error = Error>,
        B: Default,
        R: Body<Error: Into<BoxError>>,
    {
        let url = format!("{}/.epoch/barrier", self.layer.base);
        let mut last = Error::unavailable(None, "it did not answer".to_owned());
        let tries = async {
            loop {
                let request = Request::post(&url).body(B::default());
                let request = request.map_err(|error| Error::usage(error.to_string()))?;
                match self.ready().await?.call(request).await {
                    Err(error) if is_transient(&error) => last = error,
                    answer => return answer,
                }
                sleep(PAUSE).await;
            }
        };
        let Ok(answer) = timeout(wait, tries).await else {
            let message = format!("{url} did not confirm the barrier within {wait:?}: {last}");
            return Err(Error::unavailable(last.reason(), message)
                .with_outcome_unknown(true)
                .with_next_step("check the gateway, and repeat the barrier before you go on"));
        };
        let (head, body) = answer?.into_parts();
        let receipt = read_json(body).await.unwrap_or_default();
        let grant = &self.layer.grant;
        match receipt["raised"].as_bool() {
            Some(raised) if receipt["scope"] == grant.scope().as_str() => Ok(Receipt {
                resource: self.layer.base.to_string(),
                scope: grant.scope().clone(),
                incarnation: grant.incarnation(),
                epoch: grant.epoch(),
                raised,
            }),
            Some(_) | None => Err(not_understood(format!(
                "{url} answered {} without a barrier's receipt",
                head.status
            ))),
        }
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unavailable(_) | ErrorKind::Refused(Reason::CallInFlight | Reason::NotForwarded)
    )
}
