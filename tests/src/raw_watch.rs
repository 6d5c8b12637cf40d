//! A watch over plain gRPC. It checks that the nodes deliver each event once and in order, across
//! reconnects.

use std::mem;
use std::time::Duration;

use anyhow::{Result, ensure};
use epoch_core::{Cursor, Reason};
use epoch_proto::reason_of;
use epoch_proto::v1::epoch_service_client::EpochServiceClient;
use epoch_proto::v1::{Event, WatchRequest, WatchResponse};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::cluster::Cluster;
use crate::{caller, wait};

/// How long a node may be silent before the watch moves to another node. A healthy node sends a
/// response every second.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A watch of the scopes under a prefix.
#[derive(Debug)]
pub struct RawWatch {
    /// The channels to the nodes. The watch is connected to the first one.
    nodes: Vec<Channel>,
    prefix: String,
    /// Every event up to this cursor was received, and must not come again.
    after: Option<Cursor>,
    unread: Vec<Event>,
    stream: Option<Streaming<WatchResponse>>,
}

impl RawWatch {
    /// Watches from now on, over new connections.
    pub async fn of(cluster: &Cluster, prefix: &str) -> Result<Self> {
        Self::over(caller::channels(cluster)?, prefix).await
    }

    /// Watches from now on, starting at the first of `nodes`.
    pub async fn over(nodes: Vec<Channel>, prefix: &str) -> Result<Self> {
        let mut watch = Self {
            nodes,
            prefix: prefix.to_owned(),
            after: None,
            unread: Vec::new(),
            stream: None,
        };
        // The first response comes at once, and has the starting cursor.
        watch.receive().await?;
        Ok(watch)
    }

    /// The next events, at least one.
    pub async fn next(&mut self) -> Result<Vec<Event>> {
        while self.unread.is_empty() {
            self.receive().await?;
        }
        Ok(mem::take(&mut self.unread))
    }

    /// Reads until an event matches `is_last`. Returns all events read.
    pub async fn until(&mut self, is_last: impl Fn(&Event) -> bool) -> Result<Vec<Event>> {
        let mut events = Vec::new();
        loop {
            let next = wait::bounded("the next event comes", self.next()).await??;
            let is_done = next.iter().any(&is_last);
            events.extend(next);
            if is_done {
                return Ok(events);
            }
        }
    }

    async fn receive(&mut self) -> Result<()> {
        let response = loop {
            match self.try_once().await {
                Ok(response) => break response,
                Err(status) => ensure!(reason_of(&status) != Some(Reason::WatchCompacted)),
            }
            self.stream = None;
            self.nodes.rotate_left(1);
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        for event in &response.events {
            let before = self.after.replace(event.cursor.parse()?);
            ensure!(before < self.after, "{event:?} came after {before:?}");
        }
        let before = self.after.replace(response.cursor.parse()?);
        ensure!(before <= self.after, "the cursor fell from {before:?}");
        self.unread = response.events;
        Ok(())
    }

    async fn try_once(&mut self) -> Result<WatchResponse, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let request = WatchRequest {
                    prefix: self.prefix.clone(),
                    after: self.after.map(|cursor| cursor.to_string()),
                    ..WatchRequest::default()
                };
                let mut node = EpochServiceClient::new(self.nodes[0].clone());
                self.stream.insert(node.watch(request).await?.into_inner())
            }
        };
        let response = tokio::time::timeout(SILENCE_MAX, stream.message()).await;
        let response = response.unwrap_or(Ok(None))?;
        response.ok_or_else(|| Status::unavailable("the stream has ended or is silent"))
    }
}
