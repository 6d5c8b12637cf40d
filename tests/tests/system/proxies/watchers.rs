//! These watches never reconnect, so they fail if a proxy ends them.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::{Event, WatchRequest, WatchResponse};
use epoch_tests::{clock, wait};
use futures::stream::{self, Stream, TryStreamExt as _};
use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use tokio::task::JoinHandle;

use super::servers::Front;
use super::waiters::{channel, http_client};

pub(super) struct Watcher {
    pub(super) name: &'static str,
    /// Each event, with the milliseconds from its time in the log to its arrival.
    events: Arc<Mutex<Vec<(Event, u64)>>>,
    reader: JoinHandle<Result<()>>,
}

impl Watcher {
    pub(super) async fn grpc(front: &Front, prefix: &str) -> Result<Self> {
        let request = WatchRequest {
            prefix: prefix.to_owned(),
            ..WatchRequest::default()
        };
        let mut stub = EpochServiceClient::new(channel(front)?);
        let answers = stub.watch(request).await?.into_inner();
        Ok(Self::reading("gRPC", answers.err_into()))
    }

    pub(super) async fn http(front: &Front, prefix: &str) -> Result<Self> {
        let url = format!("http://{}/v1/watch?prefix={prefix}", front.json);
        let call = http_client(HeaderMap::new())?.get(url).send();
        let response = wait::bounded("the HTTP watch begins", call).await??;
        let start = (response.error_for_status()?, Vec::new());
        let answers = stream::try_unfold(start, |(mut response, mut unread)| async move {
            loop {
                if let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                    let answer = serde_json::from_slice(&unread[..end])?;
                    unread.drain(..=end);
                    return Ok(Some((answer, (response, unread))));
                }
                unread.extend(response.chunk().await?.context("the watch has ended")?);
            }
        });
        Ok(Self::reading("HTTP", answers))
    }

    fn reading(
        name: &'static str,
        answers: impl Stream<Item = Result<WatchResponse>> + Send + 'static,
    ) -> Self {
        let events = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&events);
        let reader = tokio::spawn(answers.try_for_each(move |answer| {
            let mut events = shared.lock();
            for event in answer.events {
                let delay_ms = clock::unix_ms().saturating_sub(event.time_ms);
                events.push((event, delay_ms));
            }
            std::future::ready(Ok(()))
        }));
        Self {
            name,
            events,
            reader,
        }
    }

    /// Returns the holders that a scope was granted to so far, in order.
    pub(super) fn grantees(&self, scope: &str) -> Result<Vec<String>> {
        ensure!(
            !self.reader.is_finished(),
            "the {} watch has ended",
            self.name
        );
        let events = self.events.lock();
        let events = events.iter().map(|(event, _)| event);
        let granted = events.filter(|it| it.scope == scope && it.kind == "granted");
        Ok(granted.map(|it| it.holder().to_owned()).collect())
    }

    /// The number of events, and the longest delay in milliseconds.
    pub(super) fn delays(&self) -> (usize, u64) {
        let events = self.events.lock();
        let delays = events.iter().map(|(_, delay_ms)| *delay_ms);
        (events.len(), delays.max().unwrap_or(0))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
