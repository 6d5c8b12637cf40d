//! Sends the page's server-sent events. The event `overview` carries the HTML. The event `denied`
//! is sent just before a stream ends because its viewer has lost access, or has signed out.

use std::sync::Arc;
use std::time::Duration;

use crate::{Api, ApiError, Result, UNBUFFERED};
use axum::Extension;
use axum::http::Uri;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use epoch_core::Reason;
use epochd_consensus::clock::ticks;
use epochd_net::quotas::{Quota, QuotaPermit};
use futures::StreamExt as _;
use tokio::time::Interval;
use tokio_util::sync::CancellationToken;

use crate::ui::content::Content;
use crate::ui::selection::Selection;
use crate::ui::sign_in::Viewer;

/// The most streams that one node serves at once. Together with [`INTERVAL`], this limits the load
/// that viewers can cause.
pub(crate) const STREAMS_MAX: usize = 32;
/// The time between two updates. `ui.js` treats a few intervals without an event as a lost
/// connection.
const INTERVAL: Duration = Duration::from_secs(1);

/// The page's open streams, and what ends them.
#[derive(Debug)]
pub(crate) struct PageStreams {
    pub(crate) quota: Quota,
    pub(crate) stop: CancellationToken,
}

/// One viewer's stream. It renders only when the connection can accept more data, so nothing piles
/// up for a slow viewer.
struct PageStream {
    api: Api,
    content: Content,
    ticks: Interval,
    signed_out: CancellationToken,
    _permit: QuotaPermit,
}

pub(crate) async fn events(
    viewer: Viewer,
    Extension(streams): Extension<Arc<PageStreams>>,
    uri: Uri,
) -> Result<impl IntoResponse> {
    let stream = PageStream::start(&viewer, &streams, &uri).await;
    let stream = viewer.api.count_refusal(stream)?;
    let events = futures::stream::unfold(Some(stream), async |stream| {
        let mut stream = stream?;
        let (event, rest) = match stream.next_html().await {
            Ok(html) => (Event::default().event("overview").data(html), Some(stream)),
            Err(error) => (Event::default().event("denied").data(error.message), None),
        };
        Some((Ok::<_, !>(event), rest))
    });
    let events = events.take_until(streams.stop.clone().cancelled_owned());
    Ok((UNBUFFERED, Sse::new(events)))
}

impl PageStream {
    async fn start(viewer: &Viewer, streams: &PageStreams, uri: &Uri) -> Result<Self> {
        let Viewer { api, signed_out } = viewer;
        let (caller, content) = Content::admit(api, Selection::of(uri)?).await?;
        let permit = streams.quota.try_acquire(caller.as_ref()).ok_or_else(|| {
            let why = format!(
                "this node updates {STREAMS_MAX} pages at most, and half of them for one \
                 principal; close one, or use another node's page"
            );
            ApiError::verbatim(Reason::WatchLimit, why)
        })?;
        Ok(Self {
            api: api.clone(),
            content,
            ticks: ticks(INTERVAL),
            signed_out: signed_out.clone().unwrap_or_default(),
            _permit: permit,
        })
    }

    async fn next_html(&mut self) -> Result<String> {
        let rendering = async {
            self.ticks.tick().await;
            let html = self.content.render(&self.api).await;
            self.api.count_refusal(html)
        };
        let html = self.signed_out.run_until_cancelled(rendering).await;
        html.unwrap_or_else(|| {
            let why = "this sign-in has ended; sign in again";
            Err(ApiError::verbatim(Reason::Unauthenticated, why.to_owned()))
        })
    }
}
