//! Watches and followers, whose items Python takes one at a time, as JSON.
//!
//! Invariant: an item stays here until `take` returns it, and no ticket carries one. So a wait that
//! Python abandons loses nothing.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use epoch_client::{Client, Error, ErrorKind, Follow, Watch, Watched, v1};
use epoch_core::{Cursor, Scope};
use futures::FutureExt as _;
use pyo3::prelude::*;
use serde_json::json;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::client::NativeClient;
use crate::cluster::SharedNativeClient;
use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::runtime::Ticket;
use crate::sync::lock;

/// The most items that are read ahead of Python. A slow reader falls behind on the node instead.
const READ_AHEAD_MAX: usize = 256;

#[pyclass(frozen, module = "epochd._native", name = "Watch")]
#[derive(Debug)]
pub(crate) struct NativeWatch(PerProcess<(Arc<SharedNativeWatch>, DropGuard)>);

#[derive(Debug)]
struct SharedNativeWatch {
    client: Arc<SharedNativeClient>,
    /// `None` once the watch is closed.
    source: tokio::sync::Mutex<Option<Source>>,
    unread: Mutex<VecDeque<Result<String, Error>>>,
    closing: CancellationToken,
}

#[derive(Debug)]
enum Source {
    NotEstablished(Watched, Option<Cursor>),
    Events(Box<Watch>),
    Holders(Box<Follow>),
}

#[pymethods]
impl NativeWatch {
    #[staticmethod]
    fn of_events(
        client: &NativeClient,
        scope: Option<&str>,
        prefix: String,
        after: Option<&str>,
    ) -> Result<Self, ErrorDetail> {
        let watched = match scope {
            Some(scope) => Watched::Scope(Scope::parse(scope).map_err(ErrorDetail::usage)?),
            None if prefix.is_empty() => Watched::All,
            None => Watched::Prefix(prefix),
        };
        let after = after.map(|text| {
            text.parse().map_err(|error| {
                let advice = "give the `cursor` of a list or an event";
                ErrorDetail::usage(format!("after={text:?}: {error}; {advice}"))
            })
        });
        Self::of(client, Source::NotEstablished(watched, after.transpose()?))
    }

    #[staticmethod]
    fn of_holders(client: &NativeClient, scope: &str) -> Result<Self, ErrorDetail> {
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        let follow = client.0.get()?.client.follow(&scope);
        Self::of(client, Source::Holders(Box::new(follow)))
    }

    /// Answers the ticket once the watch will see every later event, or is closed.
    fn establish(&self, ticket: Ticket) -> Result<(), ErrorDetail> {
        let state = Arc::clone(self.state()?);
        state.client.runtime.clone().spawn(async move {
            let establishing = Box::pin(state.establish());
            let established = state.closing.run_until_cancelled(establishing).await;
            let text = established.transpose().map(|_| String::new());
            let mailbox = &state.client.mailbox;
            mailbox.post(ticket, text.map_err(ErrorDetail::from));
        });
        Ok(())
    }

    /// Answers the ticket once `take` has an item or an error, or the watch is closed.
    fn fill(&self, ticket: Ticket) -> Result<(), ErrorDetail> {
        let state = Arc::clone(self.state()?);
        state.client.runtime.clone().spawn(async move {
            let filling = Box::pin(state.fill());
            state.closing.run_until_cancelled(filling).await;
            state.client.mailbox.post(ticket, Ok(String::new()));
        });
        Ok(())
    }

    /// Returns the next item, if it has arrived. The watch goes on after an outage. Any other error
    /// is raised by each later call too, so that no reader continues behind a gap.
    fn take(&self) -> Result<Option<String>, ErrorDetail> {
        let mut unread = lock(&self.state()?.unread);
        if let Some(Err(error)) = unread.front()
            && !matches!(error.kind(), ErrorKind::Unavailable(_))
        {
            return Err(error.clone().into());
        }
        Ok(unread.pop_front().transpose()?)
    }

    fn is_closed(&self) -> Result<bool, ErrorDetail> {
        Ok(self.state()?.closing.is_cancelled())
    }

    fn close(&self) -> Result<(), ErrorDetail> {
        self.state()?.closing.cancel();
        Ok(())
    }
}

impl NativeWatch {
    fn of(client: &NativeClient, source: Source) -> Result<Self, ErrorDetail> {
        let client = client.0.get()?;
        let state = Arc::new(SharedNativeWatch {
            client: Arc::clone(client),
            source: tokio::sync::Mutex::new(Some(source)),
            unread: Mutex::default(),
            closing: client.watches.child_token(),
        });
        let closes_when_dropped = state.closing.clone().drop_guard();
        let closed = Arc::clone(&state);
        // Python may keep a closed watch, which must not keep its stream open on the node.
        client.runtime.spawn(async move {
            closed.closing.cancelled().await;
            *closed.source.lock().await = None;
        });
        Ok(Self(PerProcess::new((state, closes_when_dropped))))
    }

    fn state(&self) -> Result<&Arc<SharedNativeWatch>, ErrorDetail> {
        Ok(&self.0.get_as("watch", "begin a watch")?.0)
    }
}

impl SharedNativeWatch {
    async fn establish(&self) -> Result<(), Error> {
        match self.source.lock().await.as_mut() {
            Some(source) => source.establish(&self.client.client).await,
            None => Ok(()),
        }
    }

    async fn fill(&self) {
        let mut source = self.source.lock().await;
        let is_empty = lock(&self.unread).is_empty();
        let Some(source) = source.as_mut().filter(|_| is_empty) else {
            return;
        };
        let client = &self.client.client;
        let mut items = vec![source.next(client).await];
        while items.len() < READ_AHEAD_MAX
            && items.last().is_some_and(Result::is_ok)
            && let Some(item) = source.next(client).now_or_never()
        {
            items.push(item);
        }
        lock(&self.unread).extend(items);
    }
}

impl Source {
    async fn establish(&mut self, client: &Client) -> Result<(), Error> {
        if let Self::NotEstablished(watched, after) = self {
            let watch = Box::pin(client.watch(watched.clone(), *after)).await?;
            *self = Self::Events(Box::new(watch));
        }
        Ok(())
    }

    async fn next(&mut self, client: &Client) -> Result<String, Error> {
        let item = loop {
            match self {
                Self::NotEstablished(..) => self.establish(client).await?,
                Self::Events(watch) => break json!(v1::Event::from(watch.next().await?)),
                Self::Holders(follow) => {
                    break json!(follow.next().await?.map(|current| json!({
                        "holder": current.holder.as_str(),
                        "metadata": current.metadata,
                        "epoch": current.epoch.get(),
                        "granted_ms": current.granted_ms,
                    })));
                }
            }
        };
        Ok(item.to_string())
    }
}
