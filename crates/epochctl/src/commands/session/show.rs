//! `session get` and `session list`.

use epoch_core::Holder;
use epoch_proto::v1;

use crate::args::Globals;
use crate::exit::CliResult;
use crate::output::{or_dash, pairs, table};
use crate::paging::{PAGE_ROWS_MAX, PagingArgs, remark_on_next_page};
use crate::times;

/// Prints all pages of the session's grants and waits as one answer.
pub(super) async fn get(cli: &Globals, session_id: String) -> CliResult {
    let client = cli.client()?;
    let request = |page| v1::GetSessionRequest {
        session_id: session_id.clone(),
        limit: PAGE_ROWS_MAX,
        page,
    };
    let mut state = client.get_session(request(None)).await?;
    while let Some(page) = state.next_page.take() {
        let more = client.get_session(request(Some(page))).await?;
        // Stop after an empty page, or the loop might never end.
        let is_empty = more.grants.is_empty() && more.waits.is_empty();
        state.next_page = more.next_page.filter(|_| !is_empty);
        state.grants.extend(more.grants);
        state.waits.extend(more.waits);
    }
    cli.printer.result(&state, || session_text(&state))
}

fn session_text(state: &v1::SessionState) -> String {
    let mut parts = vec![pairs(&[
        ("session hash", &state.session),
        ("holder", &state.holder),
        ("ttl", &times::from_api(state.ttl)),
        ("left", &times::from_api(state.left)),
        ("stall limit", &times::from_api(state.stall_limit)),
        ("task", &or_dash(&state.task)),
        ("attempt", &or_dash(&state.attempt)),
    ])];
    if !state.grants.is_empty() {
        parts.push(table(
            &state.grants,
            &[
                ("SCOPE", &|grant| grant.scope.clone()),
                ("EPOCH", &|grant| grant.epoch.to_string()),
                ("GRANTED", &|grant| times::granted(Some(grant.epoch))),
                ("METADATA", &|grant| grant.metadata.clone()),
            ],
        ));
    }
    if !state.waits.is_empty() {
        parts.push(table(
            &state.waits,
            &[
                ("WAITS FOR", &|wait| wait.scope.clone()),
                ("REQUEST ID", &|wait| wait.request_id.to_string()),
                ("AHEAD", &|wait| wait.ahead.to_string()),
            ],
        ));
    }
    parts.join("\n\n")
}

#[derive(Debug, clap::Args)]
pub(crate) struct SessionListArgs {
    /// Only sessions of this holder.
    #[arg(long)]
    holder: Option<Holder>,
    #[command(flatten)]
    paging: PagingArgs,
}

impl SessionListArgs {
    pub(super) async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        let listed = self.paging.collect(async |limit, page| {
            let holder = self.holder.clone().map(String::from).unwrap_or_default();
            let request = v1::ListSessionsRequest {
                holder,
                limit,
                page,
            };
            let page = client.list_sessions(request).await?;
            Ok((page.sessions, page.next_page))
        });
        let (sessions, next_page) = listed.await?;
        let all = v1::ListSessionsResponse {
            sessions,
            next_page,
        };
        cli.printer.result(&all, || {
            table(
                &all.sessions,
                &[
                    ("SESSION HASH", &|session| session.session.clone()),
                    ("HOLDER", &|session| session.holder.clone()),
                    ("TTL", &|session| times::from_api(session.ttl)),
                    ("LEFT", &|session| times::from_api(session.left)),
                    ("GRANTS", &|session| session.grants.to_string()),
                    ("WAITS", &|session| session.waits.to_string()),
                    ("ATTEMPT", &|session| or_dash(&session.attempt)),
                    ("TASK", &|session| or_dash(&session.task)),
                ],
            )
        })?;
        remark_on_next_page(all.next_page);
        Ok(())
    }
}
