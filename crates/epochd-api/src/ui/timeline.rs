//! One page of a scope's grants, from this node's history. A viewer's stream caches this page, and
//! searches the history again only after a change.

use std::ops::Range;
use std::time::Duration;

use crate::{Api, Result};
use epoch_core::Scope;
use epoch_proto::raft::LostPeriod;
use epoch_proto::v1;
use epochd_node::events::watch::{WatchFilter, WatchReader, Watches};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

const GRANT_ROWS: u32 = 20;
/// How long an update waits for a search. After that, the rest of the page is sent without the
/// timeline. `ui.js` waits twice this long for an update.
const SEARCH_WITHIN: Duration = Duration::from_secs(2);

/// What the timeline shows.
#[derive(Debug)]
pub(crate) enum Found {
    Grants(v1::ListHistoryResponse),
    Searching,
    Failed(String),
}

impl Found {
    /// Whether the timeline shows anyone who held the scope.
    pub(crate) fn has_holder(&self) -> bool {
        matches!(self, Self::Grants(page) if page.grants.iter().any(|grant| grant.holder.is_some()))
    }
}

#[derive(Debug)]
pub(crate) struct Timeline {
    request: v1::ListHistoryRequest,
    changes: Changes,
    /// The running search. It is kept across updates, so that a hanging disk gets only one search
    /// from each stream.
    search: Option<AbortOnDropHandle<Result<v1::ListHistoryResponse>>>,
    found: Found,
}

impl Timeline {
    pub(crate) fn new(watches: &Watches, scope: &Scope, page: Option<String>) -> Self {
        Self {
            request: v1::ListHistoryRequest {
                scope: scope.to_string(),
                limit: GRANT_ROWS,
                page,
                stale: true,
                ..v1::ListHistoryRequest::default()
            },
            changes: Changes::new(watches, scope),
            search: None,
            found: Found::Searching,
        }
    }

    pub(crate) fn is_later_page(&self) -> bool {
        self.request.page.is_some()
    }

    /// Returns the timeline, searching again if it may have changed. The caller has checked that
    /// the viewer may still read the scope.
    pub(crate) async fn read(&mut self, api: &Api) -> &Found {
        if self.search.is_none() {
            self.search_if_due(api);
        }
        if let Some(search) = &mut self.search {
            let Ok(searched) = timeout(SEARCH_WITHIN, search).await else {
                return &Found::Searching;
            };
            self.search = None;
            self.found = match searched {
                Ok(Ok(grants)) => Found::Grants(grants),
                Ok(Err(error)) => Found::Failed(error.message),
                Err(error) => Found::Failed(error.to_string()),
            };
        }
        &self.found
    }

    fn search_if_due(&mut self, api: &Api) {
        let report = api.node.history.store.report();
        let extent = (report.since_ms, report.lacking, api.node.lost_periods());
        let has_changed = self.changes.take(&api.node.watches, extent);
        if has_changed || !matches!(self.found, Found::Grants(_)) {
            let mut api = api.clone();
            let request = self.request.clone();
            // Run the search without the viewer's connection. Otherwise the call would reserve
            // memory for a large reply on that connection, and keep it for as long as the stream
            // lasts.
            api.connection = None;
            let search = tokio::spawn(async move { api.list_history(request).await });
            self.search = Some(AbortOnDropHandle::new(search));
        }
    }
}

/// The extent of a history: the time of its oldest leaf, its gaps, and the periods that rollbacks
/// have erased.
type Extent = (Option<u64>, Vec<Range<u64>>, Vec<LostPeriod>);

/// Detects, without reading the disk, whether a new search could give a different result.
#[derive(Debug)]
struct Changes {
    events: WatchReader,
    extent: Extent,
}

impl Changes {
    fn new(watches: &Watches, scope: &Scope) -> Self {
        Self {
            events: watches.watch(WatchFilter::Scope(scope.clone()), None),
            extent: Extent::default(),
        }
    }

    /// Whether there was a change since the last call.
    fn take(&mut self, watches: &Watches, extent: Extent) -> bool {
        let is_quiet = self
            .events
            .read()
            .is_ok_and(|batch| batch.events.is_empty());
        if is_quiet && extent == self.extent {
            return false;
        }
        let events = watches.watch(self.events.filter.clone(), None);
        *self = Self { events, extent };
        true
    }
}

#[cfg(test)]
mod tests {
    use epochd_node::grant_event;

    use super::*;

    #[test]
    fn only_the_scopes_own_events_lost_events_and_pruning_cause_a_search() {
        let watches = Watches::default();
        let mut changes = Changes::new(&watches, &Scope::parse("a").unwrap());
        let mut twice =
            |since_ms| [(); 2].map(|()| changes.take(&watches, (since_ms, vec![], vec![])));
        watches.publish(1, vec![grant_event("ab", 1, 0)]);
        assert_eq!(twice(None), [false, false]);
        watches.publish(2, vec![grant_event("a", 2, 0)]);
        assert_eq!(twice(None), [true, false]);
        watches.skip_to(9);
        assert_eq!(twice(None), [true, false]);
        assert_eq!(twice(Some(5)), [true, false]);
    }
}
