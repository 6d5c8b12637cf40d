//! What `guard repair`, `object repair` and `git repair` share: the flags, the calls to the cluster,
//! and the report. [`epoch_guard::repair`] says why a repair admits no late write.

use std::collections::BTreeSet;

use epoch_client::Client;
use epoch_core::{
    Certificate, ClusterId, Epoch, Incarnation, Reason, Refusal, Scope, Verifier, epoch_time,
};
use epoch_guard::repair::{Ahead, FenceHeight};
use epoch_proto::v1;
use serde_json::{Value, json};

use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::table;

/// A prefix followed by this text is a scope that nobody holds. Revoking it yields a fresh epoch.
const MARKER: &str = "epochd-repair";
/// How far a genuine epoch may be ahead of the time that a node reports. A forged epoch within this
/// margin needs no repair, because the cluster's epochs soon pass it.
const MARGIN_MS: u64 = 60_000;
/// A time after every grant. The history since then is empty, so a node lists it at once.
const NEVER_MS: u64 = 1 << 50;

#[derive(Debug, clap::Args)]
pub(crate) struct RepairArgs {
    /// Only this scope's fence, and the floors of its prefixes. Default: all, even under `run`.
    #[arg(long, allow_hyphen_values = true)]
    scope: Option<Scope>,
    /// Make the changes. This revokes each listed scope, so its holder must acquire again.
    #[arg(long)]
    yes: bool,
    /// Also replace what is of these incarnations, which are above the cluster's. Never name one that
    /// your own restore has made: its fences are genuine. PostgreSQL can tell, and needs no such flag.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    forged_incarnation: Vec<Incarnation>,
}

/// A resource, opened by its owner.
pub(crate) trait Repairable {
    /// Fails if the resource's own trust rules out the nodes that have sent `chain`. Returns whether
    /// that trust proves that they are not from before a restore. This changes nothing.
    async fn check_nodes(&mut self, _chain: &SuppliedChain) -> CliResult<bool> {
        Ok(false)
    }

    /// Lists the fences and floors of `cluster` that are above `ceiling`.
    async fn ahead(&mut self, cluster: ClusterId, ceiling: FenceHeight) -> CliResult<Vec<Ahead>>;

    /// Replaces `found` by `fresh`. Returns false if `found` has changed.
    async fn replace(&mut self, found: &Ahead, fresh: &Fresh<'_>) -> CliResult<bool>;
}

/// A revoke's certificate, with its text and the trust bundles that have verified it.
pub(crate) struct Fresh<'a> {
    pub(crate) certificate: &'a Certificate,
    pub(crate) token: &'a str,
    pub(crate) chain: &'a SuppliedChain,
}

/// The cluster's trust bundles, and a bound on the epochs that it has issued.
pub(crate) struct Issued {
    client: Client,
    pub(crate) chain: SuppliedChain,
    pub(crate) cluster: ClusterId,
    pub(crate) ceiling: FenceHeight,
}

impl Issued {
    /// The ceiling only selects what a scan lists. [`confirm`](Self::confirm) judges that list.
    pub(crate) async fn fetch(client: &Client) -> CliResult<Self> {
        let chain = SuppliedChain::fetch(client, 0).await?;
        let newest = chain.newest_under(&chain.pins_or_own(None)?)?;
        // The caller may lack the permission to read this scope.
        let now_ms = cluster_ms(client, MARKER.to_owned(), true).await;
        Ok(Self {
            client: client.clone(),
            cluster: newest.terms().cluster,
            ceiling: FenceHeight {
                incarnation: newest.terms().incarnation,
                epoch: epoch_bound(now_ms.unwrap_or_else(|_| epoch_os::clock::unix_ms()))?,
            },
            chain,
        })
    }

    /// Returns those of `found` that are still ahead, by the cluster's time after the scan. The others
    /// are genuine: they were raised during the scan, or this machine's clock is behind.
    pub(crate) async fn confirm(&self, mut found: Vec<Ahead>) -> CliResult<Vec<Ahead>> {
        let incarnation = self.ceiling.incarnation;
        let is_current = |found: &&Ahead| found.height().incarnation == incarnation;
        let Some(scope) = found.iter().find(is_current).map(scope_of) else {
            return Ok(found);
        };
        let unknown = |error: CliError| CliError {
            message: format!(
                "cannot tell whether the epoch of {scope} is ahead, because the cluster has not \
                 told its time: {}",
                error.message
            ),
            ..error
        };
        let now_ms = cluster_ms(&self.client, scope.clone(), false).await;
        let epoch = epoch_bound(now_ms.map_err(unknown)?)?;
        found.retain(|found| found.height() > FenceHeight { incarnation, epoch });
        Ok(found)
    }
}

/// Reads the cluster's time, which comes with a scope's history. Unless the answer may be `stale`, it
/// is not before the time of any epoch that was issued before this call.
async fn cluster_ms(client: &Client, scope: String, stale: bool) -> CliResult<u64> {
    let request = v1::ListHistoryRequest {
        scope,
        since_ms: Some(NEVER_MS),
        stale,
        ..v1::ListHistoryRequest::default()
    };
    Ok(client.history(request).await?.now_ms)
}

fn epoch_bound(now_ms: u64) -> CliResult<Epoch> {
    Epoch::new(epoch_time::floor_at(now_ms.saturating_add(MARGIN_MS))).map_err(|error| {
        CliError::local(format!("the time is no epoch: {error}"), "check the clocks")
    })
}

/// The error for a resource whose fences are of the cluster `stored`.
pub(crate) fn other_cluster(stored: ClusterId, asked: ClusterId) -> CliError {
    let message = format!("the fences belong to cluster {stored}, and --endpoints to {asked}");
    CliError::refused(Reason::WrongCluster, message).with_next_step("check --endpoints")
}

impl RepairArgs {
    pub(crate) async fn run(self, cli: &Globals, resource: &mut impl Repairable) -> CliResult {
        let issued = Issued::fetch(&cli.client()?).await?;
        let are_nodes_current = resource.check_nodes(&issued.chain).await?;
        let mut found = resource.ahead(issued.cluster, issued.ceiling).await?;
        found.retain(|found| self.covers(found));
        let found = issued.confirm(found).await?;
        let mut rows = Vec::new();
        let mut failure = match are_nodes_current {
            true => None,
            false => self.require_named(&found, issued.ceiling.incarnation).err(),
        };
        for found in &found {
            let mut row = described(found);
            if self.yes && failure.is_none() {
                match replace(&issued, resource, found).await {
                    Ok(epoch) => row["replaced_by"] = json!(epoch),
                    Err(error) => failure = Some(error),
                }
            }
            rows.push(row);
        }
        cli.printer
            .result(&json!({ "ahead": rows }), || report_text(&rows))?;
        let left = rows.iter().filter(|row| row["replaced_by"].is_null());
        let message = match (failure, left.count()) {
            (Some(error), _) => return Err(error),
            (None, 0) => return Ok(()),
            (None, left) => format!("fences or floors are ahead of the cluster: {left}"),
        };
        let next_step = match self.yes {
            true => "they have changed meanwhile, so run this again",
            false => "to replace them, add --yes",
        };
        Err(CliError::local(message, next_step))
    }

    /// Fails unless the owner has named each incarnation in `found` that is above the `current` one.
    fn require_named(&self, found: &[Ahead], current: Incarnation) -> CliResult {
        let unnamed: BTreeSet<_> = found
            .iter()
            .map(|found| found.height().incarnation)
            .filter(|seen| *seen > current && !self.forged_incarnation.contains(seen))
            .map(|seen| seen.to_string())
            .collect();
        if unnamed.is_empty() {
            return Ok(());
        }
        let unnamed = Vec::from_iter(unnamed).join(",");
        Err(CliError::local(
            format!(
                "fences or floors are of incarnation {unnamed}, and --endpoints have the earlier \
                 {current}: either these nodes are from before a restore, or that incarnation is forged"
            ),
            "ask the cluster's operator. An incarnation that a real restore has made is no forgery, \
             and replacing its fences would admit late writes: then give the restored nodes in \
             --endpoints. Otherwise name it in --forged-incarnation, and add --yes",
        ))
    }

    fn covers(&self, found: &Ahead) -> bool {
        self.scope.as_ref().is_none_or(|wanted| match found {
            Ahead::Fence { scope, .. } => scope == wanted,
            Ahead::Floor { prefix, .. } => wanted.as_str().starts_with(prefix),
        })
    }
}

/// The scope whose revoke gives the fresh epoch for `found`.
fn scope_of(found: &Ahead) -> String {
    match found {
        Ahead::Fence { scope, .. } => scope.to_string(),
        Ahead::Floor { prefix, .. } => format!("{prefix}{MARKER}"),
    }
}

/// Returns the fresh epoch, if it has replaced `found`.
async fn replace(
    issued: &Issued,
    resource: &mut impl Repairable,
    found: &Ahead,
) -> CliResult<Option<Epoch>> {
    let Issued { client, chain, .. } = issued;
    let request = v1::RevokeRequest {
        scope: scope_of(found),
        ..v1::RevokeRequest::default()
    };
    let token = client.revoke(request).await?.certificate;
    let now_ms = epoch_os::clock::unix_ms();
    let trust = chain.trust_at(&chain.pins_or_own(None)?, now_ms)?;
    let verified = Verifier::pinned(trust).verify(&token, now_ms);
    let certificate = verified.map_err(Refusal::from)?;
    let fresh = Fresh {
        certificate: &certificate,
        token: &token,
        chain,
    };
    let is_replaced = resource.replace(found, &fresh).await?;
    Ok(is_replaced.then(|| certificate.epoch()))
}

/// The JSON of `found`. The PostgreSQL guard's function `ahead` has the same columns.
pub(crate) fn described(found: &Ahead) -> Value {
    let (kind, name) = match found {
        Ahead::Fence { scope, .. } => ("fence", scope.as_str()),
        Ahead::Floor { prefix, .. } => ("floor", prefix.as_str()),
    };
    let FenceHeight { incarnation, epoch } = found.height();
    json!({"kind": kind, "name": name, "incarnation": incarnation, "epoch": epoch})
}

fn report_text(rows: &[Value]) -> String {
    if rows.is_empty() {
        return "no fence or floor is ahead of the cluster".to_owned();
    }
    let cell = |value: &Value| match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    };
    table(
        rows,
        &[
            ("KIND", &|row| cell(&row["kind"])),
            ("NAME", &|row| cell(&row["name"])),
            ("INCARNATION", &|row| cell(&row["incarnation"])),
            ("EPOCH", &|row| cell(&row["epoch"])),
            ("REPLACED BY", &|row| cell(&row["replaced_by"])),
        ],
    )
}
