//! Lists that nodes return in pages.

use epoch_client::Client;
use epoch_proto::v1;

use crate::exit::CliResult;
use crate::output::remark;

/// The most rows that a node returns in one page.
pub(crate) const PAGE_ROWS_MAX: u32 = 1_000;

/// Some rows, and the token of the page after them.
pub(crate) type ListedRows<T> = (Vec<T>, Option<String>);

/// Which part of a list to fetch. The default is all of it.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct PagingArgs {
    /// The most rows to list. Default: all.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Continue where a list with --limit ended.
    #[arg(long, value_name = "NEXT_PAGE")]
    page: Option<String>,
}

impl PagingArgs {
    /// Calls `fetch` with a row limit and a page token until it has all rows that were asked for.
    pub(crate) async fn collect<T>(
        self,
        mut fetch: impl AsyncFnMut(u32, Option<String>) -> CliResult<ListedRows<T>>,
    ) -> CliResult<ListedRows<T>> {
        let mut all = Vec::new();
        let mut page = self.page;
        let mut left = self.limit.unwrap_or(u32::MAX);
        loop {
            let (rows, next) = fetch(left.min(PAGE_ROWS_MAX), page).await?;
            let count = u32::try_from(rows.len()).unwrap_or(u32::MAX);
            all.extend(rows);
            left = left.saturating_sub(count);
            page = next;
            // Also stop after an empty page, or the loop might never end.
            if page.is_none() || left == 0 || count == 0 {
                return Ok((all, page));
            }
        }
    }
}

pub(crate) fn remark_on_next_page(next_page: Option<String>) {
    if let Some(next) = next_page {
        remark(format!("there is more: continue with --page {next}"));
    }
}

pub(crate) async fn all_principals(client: &Client) -> CliResult<Vec<v1::Principal>> {
    let listed = PagingArgs::default().collect(async |limit, page| {
        let request = v1::ListPermissionsRequest { limit, page };
        let page = client.list_permissions(request).await?;
        Ok((page.principals, page.next_page))
    });
    Ok(listed.await?.0)
}
