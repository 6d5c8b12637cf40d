//! `history`: who held a scope, and why each grant ended.

mod refusals;
pub(crate) mod search;
pub(crate) mod timeline;

use std::ops::RangeInclusive;

use epoch_client::Client;
use epoch_core::{Epoch, Holder, Scope};
use epoch_proto::v1;
use serde::Serialize;

use self::refusals::{RecordedRefusal, RefusalSources};
use crate::args::{Globals, remark_if_prefix};
use crate::commands::archive::ArchiveCommand;
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::times;

const LIMIT_DEFAULT: u32 = 100;
/// If the cluster's time is ahead of this machine's clock by more than this, a note is printed.
/// Synchronised clocks never differ by that much.
const AHEAD_MS_MAX: u64 = 5_000;

#[derive(Debug, clap::Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct HistoryArgs {
    #[command(subcommand)]
    archive: Option<ArchiveCommand>,
    #[command(flatten)]
    query: HistoryQuery,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
struct HistoryQuery {
    /// The scope. Default: all. Write `--` before a scope that is named like a subcommand.
    #[arg(conflicts_with = "prefix")]
    scope: Option<Scope>,
    /// The scopes that begin with this text, byte by byte.
    #[arg(long)]
    prefix: Option<String>,
    /// Only grants that were held at this time: 03:12, 'yesterday 3:12pm', '2h ago', RFC 3339 or
    /// Unix time. Without a zone, it is local. 03:12 covers that whole minute.
    #[arg(long, value_name = "TIME", value_parser = times::typed_ms, allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["since", "until"])]
    at: Option<RangeInclusive<u64>>,
    /// Leave out grants that ended before this time.
    #[arg(long, value_name = "TIME", value_parser = times::typed_ms, allow_hyphen_values = true)]
    since: Option<RangeInclusive<u64>>,
    /// Leave out grants that began after this time.
    #[arg(long, value_name = "TIME", value_parser = times::typed_ms, allow_hyphen_values = true)]
    until: Option<RangeInclusive<u64>>,
    /// Only this holder's grants.
    #[arg(long)]
    holder: Option<Holder>,
    /// Only grants of this epoch.
    #[arg(long)]
    epoch: Option<Epoch>,
    /// The most grants to show, and the most refusals. Default: 100.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Show a node's local history, even without a quorum.
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    sources: RefusalSources,
}

/// The result of `history`. The field names are a stable interface.
#[derive(Debug, Serialize)]
struct HistoryAnswer {
    #[serde(flatten)]
    found: search::FoundGrants,
    /// Whether the result is certain to have every grant that matches the query.
    complete: bool,
    /// The last grant before `--at`, if nobody held the scope then.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<v1::HistoryGrant>,
    refusals: Vec<RecordedRefusal>,
}

impl HistoryAnswer {
    fn grants(&self) -> impl Iterator<Item = &v1::HistoryGrant> {
        self.found.list.grants.iter().chain(&self.previous)
    }
}

impl HistoryArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self.archive {
            None => self.query.run(cli).await,
            Some(command) if self.query == HistoryQuery::default() => command.run(cli).await,
            // This conflict is checked here because, with clap's own check, `history -o json export`
            // would read `export` as a scope.
            Some(_) => Err(CliError::usage(
                "export, verify and keys take no scope and no filter",
                "for a scope of such a name, end the line as in `-- export`",
            )),
        }
    }
}

impl HistoryQuery {
    fn since_ms(&self) -> Option<u64> {
        Some(*self.at.as_ref().or(self.since.as_ref())?.start())
    }

    fn until_ms(&self) -> Option<u64> {
        Some(*self.at.as_ref().or(self.until.as_ref())?.end())
    }

    async fn run(self, cli: &Globals) -> CliResult {
        let now_ms = epoch_os::clock::unix_ms();
        for (bound, ms) in [("from", self.since_ms()), ("until", self.until_ms())] {
            if let Some(ms) = ms {
                remark(format!(
                    "searching {bound} {}",
                    times::local_moment(ms, now_ms)
                ));
            }
        }
        if self.until.is_some() && self.until_ms() < self.since_ms() {
            let next_step = "swap them, or name the day, as in 'today 03:12'";
            return Err(CliError::usage("--until is before --since", next_step));
        }
        // Read the refusals before the grants, so that every grant that caused one of these refusals is
        // among the grants read.
        let mut refusals = self.sources.read(cli).await?;
        let limit = self.limit.unwrap_or(LIMIT_DEFAULT) as usize;
        let mut answer = self.ask(&cli.client()?, limit).await?;
        refusals.retain(|refusal| self.selects(refusal, &answer));
        answer.refusals = refusals.split_off(refusals.len().saturating_sub(limit));
        cli.printer.result(&answer, || self.text(&answer))?;
        answer.found.remark_on_limits();
        if let left_out @ 1.. = refusals.len() {
            remark(format!(
                "earlier refusals left out: {left_out}; raise --limit"
            ));
        }
        if let (Some(scope), None) = (&self.scope, answer.grants().next()) {
            remark_if_prefix(scope, "give --prefix TEXT");
        }
        if self.stale {
            remark("this node may be behind: grants may be missing, and held ones may have ended");
        }
        Ok(())
    }

    async fn ask(&self, client: &Client, limit: usize) -> CliResult<HistoryAnswer> {
        let request = v1::ListHistoryRequest {
            scope: self.scope.as_ref().map_or("", Scope::as_str).to_owned(),
            prefix: self.prefix.clone().unwrap_or_default(),
            holder: self.holder.as_ref().map_or("", Holder::as_str).to_owned(),
            epoch: self.epoch.map(Epoch::get),
            since_ms: self.since_ms(),
            until_ms: self.until_ms(),
            stale: self.stale,
            ..v1::ListHistoryRequest::default()
        };
        let found = search::grants(client, request, limit).await?;
        let from_ms = self.since_ms().unwrap_or(0);
        let now_ms = found.list.now_ms;
        // Compare with the later of the cluster's time and this machine's time, so that `--at now`
        // works on a machine whose clock is ahead.
        if from_ms > now_ms.max(epoch_os::clock::unix_ms()) {
            let now = times::local(now_ms);
            let message = format!("that time is in the future: the cluster's time is {now}");
            return Err(CliError::usage(message, "check the date and the zone"));
        }
        let is_ahead = now_ms > epoch_os::clock::unix_ms() + AHEAD_MS_MAX;
        if is_ahead {
            remark(format!(
                "the cluster's time is {}. Unless this machine's clock is slow, it stands still \
                 until then, and recent grants all carry that time: use --since",
                times::local_moment(now_ms, epoch_os::clock::unix_ms())
            ));
        }
        let complete = found.covers(from_ms) && !found.truncated && !self.stale && !is_ahead;
        let previous = match self.instant() {
            Some((scope, at_ms)) if complete && found.list.grants.is_empty() => {
                search::previous(client, scope, at_ms).await?
            }
            _ => None,
        };
        Ok(HistoryAnswer {
            found,
            complete,
            previous,
            refusals: Vec::new(),
        })
    }

    /// Returns the scope and the time if the query asks who held one scope at one time.
    fn instant(&self) -> Option<(&Scope, u64)> {
        let is_unfiltered = self.holder.is_none() && self.epoch.is_none();
        self.scope
            .as_ref()
            .zip(self.since_ms())
            .filter(|_| is_unfiltered && self.at.is_some())
    }

    /// Whether `refusal` matches the query. With `--at`, a refusal outside that time also matches if it
    /// concerns a grant that is shown, or happened while such a grant was held.
    fn selects(&self, refusal: &RecordedRefusal, answer: &HistoryAnswer) -> bool {
        let scope = refusal.scope.as_str();
        let holder = refusal.holder.as_deref();
        let since_ms = self.since_ms().unwrap_or(0);
        let is_of_shown = || {
            answer
                .grants()
                .filter(|grant| grant.scope == scope)
                .any(|grant| {
                    let period_ms = grant.start_ms..=grant.end_ms.unwrap_or(u64::MAX).max(since_ms);
                    refusal.epoch == Some(grant.epoch) || period_ms.contains(&refusal.at_ms)
                })
        };
        let is_in_period =
            (since_ms..=self.until_ms().unwrap_or(u64::MAX)).contains(&refusal.at_ms);
        self.scope
            .as_ref()
            .is_none_or(|wanted| wanted.as_str() == scope)
            && self
                .prefix
                .as_ref()
                .is_none_or(|prefix| scope.starts_with(prefix))
            && self
                .holder
                .as_ref()
                .is_none_or(|wanted| Some(wanted.as_str()) == holder)
            && self
                .epoch
                .is_none_or(|wanted| Some(wanted.get()) == refusal.epoch)
            && (is_in_period || (self.at.is_some() && is_of_shown()))
    }

    fn text(&self, answer: &HistoryAnswer) -> String {
        let table = timeline::text(answer.grants(), &answer.refusals, self.scope.is_none());
        let is_restored = answer
            .grants()
            .any(|grant| grant.cause.as_deref() == Some("restore"));
        let has_grants = !answer.found.list.grants.is_empty();
        let from_ms = self.since_ms().unwrap_or(0);
        let verdict = match (self.instant(), answer.complete) {
            _ if has_grants && answer.found.is_rolled_back(from_ms) => {
                "The history cannot tell who held it in the time that a rollback erased. It has:"
            }
            (_, false) if is_restored => {
                "The history cannot tell who held it between the backup and its restore. It has:"
            }
            _ if has_grants && self.at.is_some() && !answer.found.covers(from_ms) => {
                "The history does not cover all of that time. It has:"
            }
            _ if has_grants => "",
            _ if answer.previous.is_some() => "Nobody held it then. The grant before:",
            (Some(_), true) => "Nobody held it then.",
            (Some(_), false) => "The history cannot tell who held it then.",
            (None, true) => "No grant matches.",
            (None, false) => "No grant matches, as far as the history reaches.",
        };
        format!("{verdict}\n{table}").trim().to_owned()
    }
}
