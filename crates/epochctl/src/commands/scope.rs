//! Commands on scopes that need no session: `get`, `list` and `revoke`.

use epoch_client::Client;
use epoch_core::{Epoch, Holder, Reason, Scope};
use epoch_proto::v1;

use crate::args::{Globals, ListedPrefix, SignaturesArg, remark_if_prefix};
use crate::exit::{CliError, CliResult};
use crate::output::{or_dash, pairs, remark, remark_if_unknown, table};
use crate::paging::{PagingArgs, remark_on_next_page};
use crate::times;

#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    /// The scope, such as reports/research-note.
    scope: Scope,
    /// The most waits to show: up to 1,000. Default: 100.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    queue_limit: Option<u32>,
}

impl GetArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let state = get(&cli.client()?, &self.scope, self.queue_limit.unwrap_or(0)).await?;
        if !state.held {
            remark_if_prefix(&self.scope, "run `epochctl list TEXT`");
        }
        cli.printer.result(&state, || scope_text(&state))?;
        if state.queue.len() < state.waiting as usize {
            remark("the queue was cut at --queue-limit");
        }
        Ok(())
    }
}

async fn get(client: &Client, scope: &Scope, queue_limit: u32) -> CliResult<v1::ScopeState> {
    let scope = scope.to_string();
    Ok(client.get(v1::GetRequest { scope, queue_limit }).await?)
}

fn scope_text(state: &v1::ScopeState) -> String {
    let v1::ScopeState { scope, waiting, .. } = state;
    let head = if state.held {
        pairs(&[
            ("scope", scope),
            ("epoch", &or_dash(&state.epoch)),
            ("granted", &times::granted(state.epoch)),
            ("holder", &or_dash(&state.holder)),
            ("session hash", &or_dash(&state.session)),
            ("position", &position(state.position.as_ref())),
            ("metadata", &or_dash(&state.metadata)),
            ("waiting", waiting),
        ])
    } else if state.delayed {
        format!("{scope} was lost, and is blocked for its lock delay ({waiting} waiting)")
    } else {
        format!("{scope} is free")
    };
    if state.queue.is_empty() {
        return head;
    }
    let queue: Vec<_> = state.queue.iter().enumerate().collect();
    let queue = table(
        &queue,
        &[
            ("AHEAD", &|(ahead, _)| ahead.to_string()),
            ("HOLDER", &|(_, wait)| wait.holder.clone()),
            ("SESSION HASH", &|(_, wait)| wait.session.clone()),
        ],
    );
    format!("{head}\n\n{queue}")
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    prefix: ListedPrefix,
    /// Only scopes of this holder.
    #[arg(long)]
    holder: Option<Holder>,
    /// List the scopes that are in their lock delay, instead of the held ones.
    #[arg(long, conflicts_with = "holder")]
    delayed: bool,
    #[command(flatten)]
    paging: PagingArgs,
}

impl ListArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let request = v1::ListRequest {
            prefix: self.prefix.text(),
            holder: self.holder.as_ref().map_or("", Holder::as_str).to_owned(),
            delayed: self.delayed,
            limit: self.paging.limit(),
            page: self.paging.page,
            readable_only: true,
        };
        let all = cli.client()?.list(request).await?;
        if self.delayed && !all.delayed() {
            let message = "the leader runs a version before 0.2.0, which cannot list lock delays";
            let next_step = "upgrade the cluster (upgrade step \"Stop a cluster older than 0.2.0\" \
                             in the changelog of 0.3.0)";
            return Err(CliError::refused(Reason::Unimplemented, message).with_next_step(next_step));
        }
        cli.printer.result(&all, || {
            table(
                &all.scopes,
                &[
                    ("SCOPE", &|state| state.scope.clone()),
                    ("EPOCH", &|state| or_dash(&state.epoch)),
                    ("HOLDER", &|state| or_dash(&state.holder)),
                    ("GRANTED", &|state| times::granted(state.epoch)),
                    ("WAITING", &|state| state.waiting.to_string()),
                    ("METADATA", &|state| or_dash(&state.metadata)),
                ],
            )
        })?;
        remark_on_next_page(all.next_page);
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct RevokeArgs {
    /// The scope, such as reports/research-note.
    scope: Scope,
    /// Revoke only if this epoch is current. By default the current epoch is looked up first, so that a
    /// later grant is never revoked instead. If the scope is only in its lock delay, the revoke ends
    /// that delay; it also ends any grant that was made after the look-up.
    #[arg(long)]
    epoch: Option<Epoch>,
    /// Issue a new epoch without a holder even if the scope is free. That epoch's certificate can raise
    /// the fence of a resource that was rolled back.
    #[arg(long, conflicts_with = "epoch")]
    free: bool,
    #[command(flatten)]
    signed: SignaturesArg,
}

impl RevokeArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        let mut epoch = self.epoch.map(Epoch::get);
        if epoch.is_none() {
            let state = get(&client, &self.scope, 0).await?;
            if !(state.held || state.delayed || self.free) {
                let message = format!("{} is free: there is no grant to revoke", self.scope);
                return Err(CliError::refused(Reason::NotFound, message)
                    .with_next_step("nothing needs to be done, unless --free is wanted"));
            }
            epoch = state.epoch.filter(|_| state.held);
        }
        let request = v1::RevokeRequest {
            scope: self.scope.into(),
            epoch,
            signatures: self.signed.signatures,
        };
        let answer = client.revoke(request).await;
        let advice = "the revoke may have taken effect: check with `epochctl get`";
        let answer = answer.map_err(remark_if_unknown(advice))?;
        let revoked = epoch.map_or("its lock delay, if any".to_owned(), |epoch| {
            epoch.to_string()
        });
        let text = pairs(&[
            ("scope", &answer.scope),
            ("revoked", &revoked),
            ("burnt", &answer.epoch),
            ("certificate", &answer.certificate),
        ]);
        cli.printer.result(&answer, || text)
    }
}

/// Formats a log position as `verify` does, or a dash if there is none.
pub(crate) fn position(position: Option<&v1::Position>) -> String {
    or_dash(&position.map(|position| epoch_core::Position {
        group: position.group,
        term: position.term,
        leader: position.leader,
        index: position.index,
        offset: position.offset,
    }))
}
