//! Sorts requests into four kinds: requests to the gateway itself, reads, writes and MCP messages.
//!
//! **Invariant:** a request is sent without a record only if it is a read that no route fences, if its
//! route is read-only, or if it is MCP traffic other than a fenced tool call. A write without a
//! route is refused, so a forgotten route opens no way around the fence.

use std::borrow::Cow;
use std::time::Duration;

use epoch_core::Reason;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use super::access::Admitted;
use super::answer::{self, whole};
use super::body::Body;
use super::request::{self, is_read};
use super::server::Server;
use super::site::Site;
use super::{action, host, write};
use crate::gate::Credentials;
use crate::mcp;
use crate::naming::Naming;
use crate::refusal::{Refusal, Result};
use crate::settings::Access;

/// The time-out for reading the gauges, so that a metrics scrape does not hang when the ledger
/// does.
const GAUGES_WITHIN: Duration = Duration::from_secs(2);

impl Server {
    pub(super) async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let mut response = match self.dispatch(&head, body).await {
            Ok(response) => response,
            Err(refusal) => {
                Box::pin(
                    self.gate
                        .report_refusal(&refusal, &request::summary(&head), None),
                )
                .await;
                whole(answer::refused(&refusal))
            }
        };
        // If the request has `Epoch-Redirect: manual`, rename `Location` to `Epoch-Location`.
        // Otherwise the caller's HTTP client could follow the redirect, and carry the certificate
        // to any origin.
        if response.status().is_redirection()
            && head
                .headers
                .get("epoch-redirect")
                .is_some_and(|value| value == "manual")
            && let Some(location) = response.headers_mut().remove("location")
        {
            response.headers_mut().insert("epoch-location", location);
        }
        response
    }

    /// Handles one request. An `Err` means that the request was refused before it reached the gate.
    async fn dispatch(&self, head: &Parts, body: Incoming) -> Result<Response<Body>> {
        let site = self.site.load_full();
        let timeout = site.settings.rule.timeout();
        // Read the body first, because a client that is still sending does not read a refusal.
        let body = self.budget.read(head, body, timeout).await?;
        request::screen(head)?;
        let path = segments(&site, head)?;
        let is_own = path.first().is_some_and(|segment| segment == ".epoch");
        // Skip the host check for health probes and metrics scrapes, which may use any host name.
        if !(is_own && is_read(&head.method)) {
            host::check(&site, head)?;
        }
        if is_own {
            return Box::pin(self.own(&site, head, &path[1..].join("/"))).await;
        }
        // Accept `.epoch/barrier` under any path prefix. An ingress may route by prefix, so clients
        // append the barrier's path to the gateway's whole URL.
        if matches!(&path[..], [.., folder, name] if folder == ".epoch" && name == "barrier") {
            return Box::pin(self.own(&site, head, "barrier")).await;
        }
        let is_mcp =
            site.tools.is_some() && head.uri.path().trim_end_matches('/') == site.upstream.mcp_path;
        if is_mcp && let Some(tools) = &site.tools {
            if head.method == Method::POST {
                let posting = mcp::streamable::post(&self.gate, &site, tools, head, body);
                return Ok(Box::pin(posting).await);
            }
            if head.method == Method::DELETE && body.is_empty() {
                let admitted = match self.admit(&site, Access::Connect, head).await {
                    Ok(admitted) => admitted,
                    Err(refusal) => return Ok(whole(answer::refused(&refusal))),
                };
                let deleting = mcp::streamable::delete(admitted, site.clone(), head.clone());
                return Ok(Box::pin(deleting).await);
            }
        }
        let found = site
            .routes
            .iter()
            .find_map(|route| Some((route, route.matches(&head.method, &path)?)));
        let access = match found {
            // An MCP client's GET only listens for notifications.
            None if is_mcp => Access::Connect,
            _ => Access::Read,
        };
        let timeout = match found {
            Some((route, captures)) => {
                let content = request::Content::of(head, &body)?;
                if let Some(rule) = &route.rule {
                    let action =
                        action::of_write(site.credentials(head)?, rule, head, &content, &captures)?;
                    let passing = write::pass(&self.gate, &site, rule, action, head, body.clone());
                    return Ok(Box::pin(passing).await);
                }
                route.timeout
            }
            None if is_read(&head.method) => timeout,
            None => {
                let mut detail = "the gateway has no route for this write".to_owned();
                if site.tools.is_some() {
                    detail += &format!(
                        "; it serves MCP over streamable HTTP at {:?}",
                        site.upstream.mcp_path
                    );
                }
                return Err(Refusal::new(
                    Reason::PermissionDenied,
                    detail + "; check the URL, or have its operator add one",
                ));
            }
        };
        let admitted = match self.admit(&site, access, head).await {
            Ok(admitted) => admitted,
            Err(refusal) => return Ok(whole(answer::refused(&refusal))),
        };
        self.reads.increment(1);
        Ok(site.upstream.pass(admitted, head, body, timeout).await)
    }

    /// Decides on a request that is neither fenced nor an MCP message.
    async fn admit(&self, site: &Site, access: Access, head: &Parts) -> Result<Admitted> {
        let credentials = || match site.has_certificate(head) {
            true => site.credentials(head),
            false => Ok(Credentials::default()),
        };
        let operation = || request::summary(head);
        site.policy()
            .admit(&self.gate, access, operation, credentials)
            .await
    }

    async fn update_gauges(&self) {
        let (doubts, readiness) = tokio::join!(
            timeout(GAUGES_WITHIN, self.gate.ledger.calls(false)),
            timeout(GAUGES_WITHIN, self.gate.readiness()),
        );
        // While the ledger is unavailable, the gauge keeps its last value.
        if let Ok(Ok(doubts)) = doubts {
            let count = u32::try_from(doubts.len()).unwrap_or(u32::MAX);
            metrics::gauge!("epoch_gateway_calls_in_doubt").set(count);
        }
        let is_ready = matches!(readiness, Ok(Ok(())));
        metrics::gauge!("epoch_gateway_ready").set(u8::from(is_ready));
    }

    async fn own(&self, site: &Site, head: &Parts, name: &str) -> Result<Response<Body>> {
        let text = |text: String| answer::typed("text/plain; charset=utf-8", text);
        let result = match (head.method.as_str(), name) {
            ("POST", "barrier") => {
                let raising = self
                    .gate
                    .barrier(site.credentials(head)?, site.settings.rule.wait());
                raising
                    .await
                    .map(|receipt| answer::passed(receipt, Naming::Declared))
            }
            ("GET" | "HEAD", "healthz") => Ok(text("ok\n".into())),
            ("GET" | "HEAD", "readyz") => self.gate.readiness().await.map(|()| text("ok\n".into())),
            ("GET", "metrics") => {
                self.update_gauges().await;
                Ok(text(self.metrics.render()))
            }
            _ => Err(Refusal::new(
                Reason::NotFound,
                "under /.epoch/ there are POST barrier, and GET healthz, readyz and metrics",
            )),
        };
        Ok(whole(
            result.unwrap_or_else(|refusal| answer::refused(&refusal)),
        ))
    }
}

/// Splits the path into segments. Upstreams differ on whether `%2F` ends a segment. That does not
/// matter for a read that no route fences under either interpretation.
fn segments<'a>(site: &Site, head: &'a Parts) -> Result<Vec<Cow<'a, str>>> {
    let path = head.uri.path();
    let refusal = match request::segments(path, site.settings.encoded_slashes == Some(true)) {
        Err(refusal) if is_read(&head.method) => refusal,
        segments => return segments,
    };
    let is_fenced = |path: &[Cow<'_, str>]| {
        let mut fencing = site.routes.iter().filter(|route| route.rule.is_some());
        fencing.any(|route| route.matches(&head.method, path).is_some())
    };
    let is_fenced_if_split = |decoded: &str| {
        let parts = decoded.split('/').filter(|part| !part.is_empty());
        is_fenced(&parts.map(Cow::from).collect::<Vec<_>>())
    };
    let segments = request::segments(path, true)?;
    let once = segments.join("/");
    let twice = percent_decode_str(&once).decode_utf8_lossy();
    if is_fenced(&segments) || is_fenced_if_split(&once) || is_fenced_if_split(&twice) {
        return Err(refusal);
    }
    Ok(segments)
}
