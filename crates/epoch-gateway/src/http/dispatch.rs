//! Sorts requests into the gateway's own, reads, writes and MCP messages.

use std::sync::Arc;

use epoch_core::Reason;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response};

use super::answer::{self, whole};
use super::body::Body;
use super::request::{self, is_read};
use super::server::Server;
use super::site::Site;
use super::write;
use crate::gate::{Action, Failure};
use crate::mcp;
use crate::refusal::{Refusal, Result};

impl Server {
    pub(super) async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let mut response = match self.dispatch(&head, body).await {
            Ok(response) => response,
            Err(refusal) => {
                Box::pin(self.gate.note(&refusal, &request::summary(&head), None)).await;
                whole(answer::refused(&refusal))
            }
        };
        // For a layer above an HTTP client that would carry the certificate to any origin.
        if response.status().is_redirection()
            && head
                .headers
                .get("epoch-redirect")
                .is_some_and(|it| it == "manual")
            && let Some(location) = response.headers_mut().remove("location")
        {
            response.headers_mut().insert("epoch-location", location);
        }
        response
    }

    /// An error is a refusal that the gate has not seen.
    async fn dispatch(&self, head: &Parts, body: Incoming) -> Result<Response<Body>> {
        let site = self.site.load_full();
        let timeout = site.settings.rule.timeout();
        // First, because a client that is still sending reads no refusal.
        let body = self.budget.read(head, body, timeout).await?;
        request::screen(head)?;
        let path = request::segments(head.uri.path(), site.settings.encoded_slashes == Some(true))?;
        if path.first().is_some_and(|it| it == ".epoch") {
            return Box::pin(self.own(&site, head, &path[1..].join("/"))).await;
        }
        // An ingress may route by a prefix, so clients append this to their whole URL.
        if matches!(&path[..], [.., folder, name] if folder == ".epoch" && name == "barrier") {
            return Box::pin(self.own(&site, head, "barrier")).await;
        }
        if let Some(tools) = &site.tools
            && head.uri.path().trim_end_matches('/') == site.upstream.mcp_path
        {
            if head.method == Method::POST {
                let posting = mcp::streamable::post(&self.gate, &site, tools, head, body);
                return Ok(Box::pin(posting).await);
            }
            if head.method == Method::DELETE && body.is_empty() {
                return Ok(Box::pin(mcp::streamable::delete(site.clone(), head.clone())).await);
            }
        }
        let found = site
            .routes
            .iter()
            .find_map(|it| Some((it, it.matches(&head.method, &path)?)));
        let timeout = match found {
            Some((route, captures)) => {
                let content = request::Content::of(head, &body)?;
                if let Some(rule) = &route.rule {
                    let action =
                        write::action(site.credentials(head)?, rule, head, &content, &captures)?;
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
        self.reads.increment(1);
        Ok(site.upstream.pass(head, body, timeout).await)
    }

    async fn own(&self, site: &Site, head: &Parts, name: &str) -> Result<Response<Body>> {
        let text = |text: String| answer::typed("text/plain; charset=utf-8", text);
        let result = match (head.method.as_str(), name) {
            ("POST", "barrier") => {
                let action = Action::barrier(site.credentials(head)?, site.settings.rule.wait());
                let nothing = |_| async { Err(Failure::NotSent(String::new())) };
                Arc::clone(&self.gate)
                    .pass(action, nothing)
                    .await
                    .map(answer::passed)
            }
            ("GET" | "HEAD", "healthz") => Ok(text("ok\n".into())),
            ("GET" | "HEAD", "readyz") => self.gate.readiness().await.map(|()| text("ok\n".into())),
            ("GET", "metrics") => {
                // While the ledger is away, the last count stays.
                let counting = tokio::time::timeout(
                    std::time::Duration::from_secs(1),
                    self.gate.ledger.calls(false),
                );
                if let Ok(Ok(doubts)) = counting.await {
                    let count = u32::try_from(doubts.len()).unwrap_or(u32::MAX);
                    metrics::gauge!("epoch_gateway_calls_in_doubt").set(count);
                }
                Ok(text(self.metrics.render()))
            }
            _ => Err(Refusal::new(
                Reason::NotFound,
                "under /.epoch/ there are POST barrier, and GET healthz, readyz and metrics",
            )),
        };
        Ok(whole(result.unwrap_or_else(|it| answer::refused(&it))))
    }
}
