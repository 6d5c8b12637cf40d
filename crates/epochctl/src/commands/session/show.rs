//! `session get` and `session list`.

use epoch_client::Client;
use epoch_core::Holder;
use epoch_proto::v1;

use crate::args::Globals;
use crate::exit::CliResult;
use crate::output::{or_dash, pairs, remark, table};
use crate::paging::{PagingArgs, remark_on_next_page};
use crate::times;

/// Prints all pages of the session's grants and waits as one answer.
pub(super) async fn get(cli: &Globals, session_id: String) -> CliResult {
    let request = v1::GetSessionRequest {
        session_id,
        ..v1::GetSessionRequest::default()
    };
    let state = cli.client()?.list_all(request).await?;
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
                ("WAITS FOR", &|wait| match wait.any_of {
                    Some(count @ 2..) => format!("one of {} and {} more", wait.scope, count - 1),
                    _ => wait.scope.clone(),
                }),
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
        let request = v1::ListSessionsRequest {
            holder: self.holder.map(String::from).unwrap_or_default(),
            limit: self.paging.limit(),
            page: self.paging.page,
        };
        let all = client.list_sessions(request).await?;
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
        remark_if_filtered(&client).await;
        Ok(())
    }
}

/// Prints a note if the node has left out other principals' sessions. Its answer does not show that.
async fn remark_if_filtered(client: &Client) {
    let operates = |held: &v1::Permission| held.verbs.iter().any(|verb| verb == "operate");
    let caller = client.who_am_i(v1::WhoAmIRequest {}).await;
    if !caller.is_ok_and(|caller| caller.open || caller.permissions.iter().any(operates)) {
        remark("without the verb operate, only your own principal's sessions are listed");
    }
}
