//! Lists that nodes return in pages. No other code reads a page token.
//!
//! Invariant: a list ends only at a page without `next_page`. A node examines a bounded number of
//! rows for each page, so a page in the middle of a list can be short or empty.
//!
//! A token names the last row that was examined, and not a state of the node. So any later leader
//! can continue the list, and a row that exists throughout is listed once.

use std::collections::BTreeSet;

use epoch_core::Reason;
use epoch_proto::unary::Unary;
use epoch_proto::{ClusterName, v1};

use super::Client;
use crate::error::Error;
use crate::transport::tries::CallEffect;
use crate::wire::WireError;

/// The most rows that a node returns in one page.
pub(crate) const PAGE_ROWS_MAX: u32 = 1_000;
/// What a `limit` of 0 means in the API.
const ROWS_DEFAULT: u32 = 100;

/// The request of a list that nodes return in pages.
pub trait Paged: Unary + Clone {
    /// The request's `limit` and `page`.
    #[doc(hidden)]
    fn range(&mut self) -> (&mut u32, &mut Option<String>);
    #[doc(hidden)]
    fn next_page(reply: &Self::Reply) -> Option<&String>;
    #[doc(hidden)]
    fn rows(reply: &Self::Reply) -> usize;
    /// Adds the following page to `list`.
    #[doc(hidden)]
    fn append(list: &mut Self::Reply, page: Self::Reply);
}

/// A reader of a list's pages as the nodes send them, for a caller that may stop early or cannot
/// keep all rows. Any page can be empty. Other callers use [`Client::list_all`].
#[derive(Debug, Clone)]
pub struct Pages<R> {
    /// The request of the next page. `None` after the last page.
    request: Option<R>,
    /// The tokens that were answered. A token that comes again would make the list endless.
    tokens: BTreeSet<String>,
    /// The cluster and incarnation that answered the previous page.
    source: Option<ClusterName>,
}

impl<R: Paged> Pages<R> {
    /// Begins at the request's `page`. The request's `limit` is the size of each page.
    #[must_use]
    pub fn new(mut request: R) -> Self {
        Self {
            tokens: request.range().1.iter().cloned().collect(),
            request: Some(request),
            source: None,
        }
    }

    /// Reads the next page, or returns `None` at the list's end. If the call fails or is cancelled,
    /// the next call asks for the same page.
    ///
    /// # Errors
    /// `WRONG_CLUSTER` if the cluster was restored since the previous page.
    pub async fn next(&mut self, client: &Client) -> Result<Option<R::Reply>, Error> {
        let Some(request) = &mut self.request else {
            return Ok(None);
        };
        let page = client.send(CallEffect::Read, &*request).await?;
        let source = client.transport().pool().home();
        if self.source.is_some() && self.source != source {
            let message = "the cluster was restored between two pages of a list";
            return Err(Error::refused(Reason::WrongCluster, message)
                .with_next_step("read the list again from its start"));
        }
        self.source = source;
        match R::next_page(&page) {
            None => self.request = None,
            Some(token) if self.tokens.insert(token.clone()) => {
                *request.range().1 = Some(token.clone());
            }
            Some(_) => {
                let rpc = R::PATH.trim_start_matches("/epochd.v1.");
                return Err(Error::malformed(rpc, WireError::RepeatedPage));
            }
        }
        Ok(Some(page))
    }
}

impl Client {
    /// Reads a whole list into one answer, whatever the request's `limit` and `page` are. Each page
    /// is read at its own time and has its own deadline. A row that exists throughout is included.
    ///
    /// # Errors
    /// The error of any page. No part of the list is returned then.
    pub async fn list_all<R: Paged>(&self, mut request: R) -> Result<R::Reply, Error> {
        let (limit, page) = request.range();
        *limit = u32::MAX;
        *page = None;
        self.list_up_to_limit(request).await
    }

    /// Merges pages until the answer has as many rows as the request's `limit`, or the list ends.
    async fn list_up_to_limit<R: Paged>(&self, mut request: R) -> Result<R::Reply, Error> {
        let limit = match *request.range().0 {
            0 => ROWS_DEFAULT,
            limit => limit,
        };
        *request.range().0 = limit.min(PAGE_ROWS_MAX);
        let mut pages = Pages::new(request);
        let mut list = None;
        while let Some(page) = pages.next(self).await? {
            match &mut list {
                Some(list) => R::append(list, page),
                None => list = Some(page),
            }
            let rows = u32::try_from(list.as_ref().map_or(0, R::rows));
            let left = limit.saturating_sub(rows.unwrap_or(u32::MAX));
            match &mut pages.request {
                Some(request) if left > 0 => *request.range().0 = left.min(PAGE_ROWS_MAX),
                _ => break,
            }
        }
        Ok(list.unwrap_or_default())
    }
}

/// Defines the paged RPCs. A row is `method(Request) -> Response { fields with rows };`. The merged
/// answer has the other fields of the first page, unless the row names a function that merges them.
macro_rules! paged_rpcs {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident { $($rows:ident),+ }
        $(and $merge:ident)?;)*) => {$(
        impl Client {
            $(#[$doc])*
            ///
            /// The answer has `limit` rows, or 100 if that is 0, unless the list ends first. If it has
            /// a `next_page`, more may follow. [`Client::list_all`] reads the whole list.
            pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, Error> {
                self.list_up_to_limit(request).await
            }
        }

        impl Paged for v1::$request {
            fn range(&mut self) -> (&mut u32, &mut Option<String>) {
                (&mut self.limit, &mut self.page)
            }

            fn next_page(reply: &v1::$response) -> Option<&String> {
                reply.next_page.as_ref()
            }

            fn rows(reply: &v1::$response) -> usize {
                [$(reply.$rows.len()),+].iter().sum()
            }

            fn append(list: &mut v1::$response, page: v1::$response) {
                $($merge(list, &page);)?
                $(list.$rows.extend(page.$rows);)+
                list.next_page = page.next_page;
            }
        }
    )*};
}

paged_rpcs! {
    /// Reads a session's grants and waits. The call fails with `SESSION_EXPIRED` if the session is
    /// gone.
    get_session(GetSessionRequest) -> SessionState { grants, waits };
    /// Lists the live sessions, oldest first, without their ids. Only an operator gets the sessions
    /// of other principals.
    list_sessions(ListSessionsRequest) -> ListSessionsResponse { sessions };
    /// Lists the held scopes, in byte order. A watch from the answer's cursor misses nothing that
    /// happened during the listing.
    list(ListRequest) -> ListResponse { scopes };
    /// Lists the records under a prefix, in byte order and without their values.
    record_list(ListRecordsRequest) -> ListRecordsResponse { records };
    /// Lists the history of grants. The grants that are still held come first, and then the ended
    /// ones, latest first.
    history(ListHistoryRequest) -> ListHistoryResponse { grants } and merge_history;
    /// Lists the principals, with their permissions, tokens and limits.
    list_permissions(ListPermissionsRequest) -> ListPermissionsResponse { principals };
    /// Lists the operators' actions, or the denials that one node remembers, newest first.
    audit(AuditRequest) -> AuditResponse { records };
}

fn merge_history(list: &mut v1::ListHistoryResponse, page: &v1::ListHistoryResponse) {
    // A grant that ends between two pages is listed again, with its end.
    let ended = page.grants.iter().filter(|grant| grant.end_ms.is_some());
    let ended: BTreeSet<_> = ended.map(|grant| (grant.epoch, &grant.scope)).collect();
    list.grants
        .retain(|grant| grant.end_ms.is_some() || !ended.contains(&(grant.epoch, &grant.scope)));
    // Each page may come from a different node, and the nodes' histories may begin at different
    // times. So keep the latest beginning, and the gaps of all nodes.
    list.since_ms = list.since_ms.max(page.since_ms);
    list.gaps.retain(|gap| !page.gaps.contains(gap));
    list.gaps.extend_from_slice(&page.gaps);
    list.node = page.node;
    list.now_ms = page.now_ms;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_that_ends_between_pages_counts_once_and_the_shortest_history_sets_the_reach() {
        let page = |grants: &[(u64, Option<u64>)], since_ms, gaps: &[v1::HistoryGap]| {
            let grant = |&(epoch, end_ms)| v1::HistoryGrant {
                epoch,
                end_ms,
                ..v1::HistoryGrant::default()
            };
            v1::ListHistoryResponse {
                grants: grants.iter().map(grant).collect(),
                since_ms,
                gaps: gaps.to_vec(),
                ..v1::ListHistoryResponse::default()
            }
        };
        let gaps = [v1::HistoryGap::default()];
        let mut list = page(&[(3, None), (4, None)], 10, &gaps);
        for next in [
            page(&[], 20, &gaps),
            page(&[(3, Some(90)), (2, Some(80))], 10, &[]),
        ] {
            v1::ListHistoryRequest::append(&mut list, next);
        }
        let grants = [(4, None), (3, Some(90)), (2, Some(80))];
        assert_eq!(list, page(&grants, 20, &gaps));
    }
}
