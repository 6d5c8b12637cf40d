//! Records the log's grants and expiries, so that answers can be compared with what was committed.

use std::time::Duration;

use anyhow::{Context as _, Result};
use epoch_client::{Client, ErrorKind, EventKind, Watch, Watched, v1};
use epoch_core::{Cursor, Incarnation, Reason};
use epoch_lab::{Event, LoggedKind};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::recorder::Recorder;

/// After this long without an event, the watch checks whether it has reached its end.
const IDLE: Duration = Duration::from_millis(50);

/// A watch of one prefix, across failovers.
pub(crate) struct LogWatch {
    client: Client,
    prefix: String,
    /// The log index after which the watch ends.
    end: watch::Sender<u64>,
    task: AbortOnDropHandle<Result<()>>,
}

struct Follower {
    client: Client,
    prefix: String,
    log: Recorder,
    incarnation: Incarnation,
    end: watch::Receiver<u64>,
}

pub(crate) async fn cursor_now(client: &Client, prefix: &str) -> Result<Cursor> {
    let prefix = prefix.to_owned();
    let limit = 1;
    let listed = client.list(v1::ListRequest {
        prefix,
        limit,
        ..v1::ListRequest::default()
    });
    Ok(listed.await?.cursor.parse()?)
}

impl LogWatch {
    /// Starts the watch, which sees everything that happens after this function returns.
    pub(crate) async fn start(client: Client, prefix: String, log: Recorder) -> Result<Self> {
        let end = watch::Sender::new(u64::MAX);
        let from = cursor_now(&client, &prefix).await?;
        let follower = Follower {
            incarnation: client.status().await?.incarnation.parse()?,
            client: client.clone(),
            prefix: prefix.clone(),
            log,
            end: end.subscribe(),
        };
        let task = AbortOnDropHandle::new(tokio::spawn(follower.run(from)));
        Ok(Self {
            client,
            prefix,
            end,
            task,
        })
    }

    /// Makes the watch end once it is past everything committed so far. The watch ends only after
    /// one more entry is committed.
    pub(crate) async fn end_here(&self) -> Result<()> {
        self.end
            .send_replace(cursor_now(&self.client, &self.prefix).await?.index);
        Ok(())
    }

    pub(crate) async fn ended(self) -> Result<()> {
        self.task.await?.context("the watch of the log failed")
    }
}

impl Follower {
    async fn run(self, mut from: Cursor) -> Result<()> {
        loop {
            let watched = Watched::Prefix(self.prefix.clone());
            let mut watch = self.client.watch(watched, Some(from)).await?;
            let followed = self.follow(&mut watch).await;
            self.log.record(Event::Watched {
                incarnation: self.incarnation,
                after: from.index,
                before: watch.cursor().unwrap_or(from).index,
            });
            match followed {
                // The nodes that had the next events have restarted. The recording has a gap there.
                Err(error) if error.reason() == Some(Reason::WatchCompacted) => {
                    from = cursor_now(&self.client, &self.prefix).await?;
                }
                result => return Ok(result?),
            }
        }
    }

    async fn follow(&self, watch: &mut Watch) -> Result<(), epoch_client::Error> {
        loop {
            let event = match timeout(IDLE, watch.next()).await {
                Ok(Ok(event)) => event,
                Ok(Err(error)) if matches!(error.kind(), ErrorKind::Unavailable(_)) => continue,
                Ok(Err(error)) => return Err(error),
                Err(_idle)
                    if watch
                        .cursor()
                        .is_some_and(|cursor| cursor.index > *self.end.borrow()) =>
                {
                    return Ok(());
                }
                Err(_idle) => continue,
            };
            let (kind, session) = match (event.kind, event.session) {
                (EventKind::Granted, Some(session)) => (LoggedKind::Granted, session),
                (EventKind::Expired, Some(session)) => (LoggedKind::Expired, session),
                _ => continue,
            };
            self.log.record(Event::Logged {
                incarnation: self.incarnation,
                index: event.cursor.index,
                kind,
                scope: event.scope,
                epoch: event.epoch,
                session,
            });
        }
    }
}
