//! `explain`: where a certificate came from, and what became of its grant.

use epoch_client::Client;
use epoch_core::{Claims, ClusterId, Holder, NodeId, Pins, Verifier, VerifyError};
use epoch_proto::v1::{HistoryGrant, ListHistoryRequest};
use serde::Serialize;
use serde_json::json;

use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::commands::history::{search, timeline};
use crate::commands::scope;
use crate::commands::verify::unverified_claims;
use crate::exit::{CliError, CliResult};
use crate::output::{aligned, joined, or_dash};
use crate::{files, times};

#[derive(Debug, clap::Args)]
pub(crate) struct ExplainArgs {
    /// The certificate. `-` reads it from stdin, `@FILE` from a file.
    certificate: String,
    /// The cluster and its root key, as `key pin` prints them. Default: trust the endpoints.
    #[arg(long)]
    pin: Option<Pins>,
}

#[derive(Debug, Serialize)]
struct CertificateSigner {
    node: NodeId,
    kid: String,
    retired: bool,
}

/// What the history records about a certificate's epoch. The field names are a stable interface.
#[derive(Debug, Serialize)]
struct Fate {
    finding: Finding,
    grant: Option<HistoryGrant>,
    next: Option<HistoryGrant>,
    /// Whether `next` is certainly the grant that directly followed. It is not certain if a gap in the
    /// history could hide a grant in between.
    next_is_certain: bool,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Finding {
    Matches,
    Differs,
    Missing,
    OutOfReach,
    OtherIncarnation,
}

type Rows = Vec<(&'static str, String)>;

impl ExplainArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let token = files::read_certificate(&self.certificate)?;
        let payload = unverified_claims(&token).unwrap_or_default();
        let cluster = payload["iss"].as_str();
        let cluster = cluster.and_then(|issuer| issuer.strip_prefix("epochd:")?.parse().ok());
        let malformed = |why: &str| CliError::invalid(format!("that is not a certificate: {why}"));
        let cluster = cluster.ok_or_else(|| malformed("it is not a JWT that names a cluster"))?;
        let claims = Claims::from_json(cluster, &payload.to_string());
        let claims = claims.map_err(|error| malformed(&error.to_string()))?;

        let client = cli.client()?;
        let chain = SuppliedChain::fetch(&client, 0).await?;
        let pins = chain.pins_or_own(self.pin)?;
        let pin = chain.trust(&pins)?.pin().clone();
        let (signers, fate) = if cluster == pin.cluster {
            let fate = Fate::of(&client, &claims).await;
            (signers(&token, &claims, &chain), fate)
        } else {
            let why = Unverified::OtherCluster(pin.cluster);
            let error = CliError::invalid(&why).with_next_step("give that cluster's --endpoints");
            (Err(why), Err(error))
        };
        let claims_name = signers.as_ref().map_or("unverified_claims", |_| "claims");
        let json = json!({
            "verified": signers.is_ok(),
            "problem": signers.as_ref().err().map(Unverified::to_string),
            "signers": signers.as_deref().unwrap_or_default(),
            claims_name: payload,
            "history": fate.as_ref().ok(),
        });
        let parts = std::iter::once(origin(&claims, &signers)).chain(fate.iter().map(Fate::text));
        cli.printer.result(&json, || joined(parts, "\n\n"))?;
        match (fate?.finding, signers) {
            (_, Err(why)) => Err(CliError::invalid(format!("it is not verified: {why}"))),
            (Finding::Matches | Finding::OutOfReach, Ok(_)) => Ok(()),
            (_, Ok(_)) => Err(CliError::invalid(
                "the cluster's keys signed a grant that its history does not have",
            )
            .with_next_step("find out whether a key was stolen, or the disks were rolled back")),
        }
    }
}

/// Why a certificate's signers cannot be named.
#[derive(Debug, thiserror::Error)]
enum Unverified {
    #[error("it names another cluster than this one, {0}")]
    OtherCluster(ClusterId),
    #[error("there are no keys")]
    NoKeys,
    #[error("it names an incarnation before a restore, whose keys are gone")]
    BeforeRestore,
    #[error(
        "the cluster does not know the key {kid}, which is foreign, or was retired before the \
         root key last signed a bundle"
    )]
    UnknownKey { kid: String },
    #[error(transparent)]
    Invalid(VerifyError),
}

/// Verifies the token as of its time of issue, and returns its signers. A key is accepted if it is in
/// any bundle of `chain`, which is already verified.
fn signers(
    token: &str,
    claims: &Claims,
    chain: &SuppliedChain,
) -> Result<Vec<CertificateSigner>, Unverified> {
    let keys = || {
        chain
            .bundles
            .iter()
            .flat_map(|signed| signed.bundle().keys())
    };
    let newest = chain.bundles.last().ok_or(Unverified::NoKeys)?.bundle();
    let verified = Verifier::new(
        claims.cluster(),
        keys().map(|known| known.key.clone()).collect(),
    )
    .with_any_audience()
    .with_max_future_ms(u64::MAX)
    .verify(token, claims.validity().issued_at_s.saturating_mul(1_000));
    let certificate = verified.map_err(|error| match error {
        VerifyError::UnknownKey { .. } if claims.incarnation() < newest.terms().incarnation => {
            Unverified::BeforeRestore
        }
        VerifyError::UnknownKey { kid } => Unverified::UnknownKey {
            kid: kid.to_string(),
        },
        error => Unverified::Invalid(error),
    })?;
    let signers = certificate.signers().filter_map(|kid| {
        Some(CertificateSigner {
            node: keys().find(|known| known.key.id() == kid)?.node,
            kid: kid.to_string(),
            retired: newest.find(kid).is_none(),
        })
    });
    Ok(signers.collect())
}

fn origin(claims: &Claims, signers: &Result<Vec<CertificateSigner>, Unverified>) -> String {
    let validity = claims.validity();
    let holder = claims.holder().map(Holder::as_str);
    let [issued_ms, expires_ms] =
        [validity.issued_at_s, validity.expires_at_s].map(|s| s.saturating_mul(1_000));
    let is_expired = expires_ms <= epoch_os::clock::unix_ms();
    let mut rows = vec![
        ("scope", claims.scope().to_string()),
        ("epoch", claims.epoch().to_string()),
        ("holder", holder.unwrap_or("- (from a revoke)").to_owned()),
        ("cluster", claims.cluster().to_string()),
        ("incarnation", claims.incarnation().to_string()),
        ("position", claims.position().to_string()),
        ("issued", when(issued_ms)),
        (
            if is_expired { "expired" } else { "expires" },
            when(expires_ms),
        ),
    ];
    for CertificateSigner { node, kid, retired } in signers.iter().flatten() {
        let key = if *retired { "retired key" } else { "key" };
        rows.push(("signed by", format!("node {node}, {key} {kid}")));
    }
    match signers {
        Ok(_) => section("This cluster's keys signed the certificate.", rows),
        Err(_) => section("NOT VERIFIED. The certificate only claims this:", rows),
    }
}

impl Fate {
    async fn of(client: &Client, claims: &Claims) -> CliResult<Self> {
        let request = ListHistoryRequest {
            scope: claims.scope().to_string(),
            epoch: Some(claims.epoch().get()),
            ..ListHistoryRequest::default()
        };
        let mut found = search::grants(client, request, 1).await?;
        let grant = found.list.grants.pop();
        let now_ms = found.list.now_ms;
        let start_ms = epochd_history::start_ms(claims.epoch().get(), now_ms);
        let is_current = found.list.incarnation == claims.incarnation().to_string();
        let is_restored = |grant: &HistoryGrant| grant.cause.as_deref() == Some("restore");
        let is_claimed = |grant: &HistoryGrant| {
            grant.holder.as_deref() == claims.holder().map(Holder::as_str)
                && scope::position(grant.position.as_ref()) == claims.position().to_string()
                && is_current != is_restored(grant)
        };
        let finding = match &grant {
            Some(grant) if is_claimed(grant) => Finding::Matches,
            Some(_) => Finding::Differs,
            None if !is_current => Finding::OtherIncarnation,
            None if found.has_whole_log(start_ms) => Finding::Missing,
            None => Finding::OutOfReach,
        };
        let mut next = None;
        let mut next_is_certain = false;
        if let Some(grant) = &grant {
            next = search::next(client, grant, now_ms).await?;
            next_is_certain = found.has_successors_of(grant);
        }
        if !next_is_certain {
            found.remark_on_limits();
        }
        Ok(Self {
            finding,
            grant,
            next,
            next_is_certain,
        })
    }

    fn text(&self) -> String {
        let heading = match self.finding {
            Finding::Matches => "The history has this epoch:",
            Finding::Differs => "The history DIFFERS from the certificate:",
            Finding::Missing => "The history LACKS this epoch, although it covers that time.",
            Finding::OutOfReach => "The history does not cover that time. An archive may.",
            Finding::OtherIncarnation => {
                "The history is of another incarnation. Grep its archives for the epoch."
            }
        };
        let Some(grant) = &self.grant else {
            return heading.to_owned();
        };
        let mut rows = vec![
            ("holder", or_dash(&grant.holder)),
            ("principal", or_dash(&grant.principal)),
            ("metadata", or_dash(&grant.metadata)),
            ("position", scope::position(grant.position.as_ref())),
            ("granted", when(grant.start_ms)),
            ("ended", grant.end_ms.map_or("no: still held".into(), when)),
        ];
        if let Some(cause) = &grant.cause {
            let next = self.next.as_ref().map_or("nobody".to_owned(), |next| {
                let holder = or_dash(&next.holder);
                let start = times::local(next.start_ms);
                format!("{holder}, with epoch {} at {start}", next.epoch)
            });
            rows.push(("cause", format!("{cause}, {}", timeline::ending(grant))));
            rows.push(match self.next_is_certain {
                true => ("next", next),
                false => ("next known", next),
            });
        }
        section(heading, rows)
    }
}

fn when(ms: u64) -> String {
    times::local_moment(ms, epoch_os::clock::unix_ms())
}

fn section(heading: &str, rows: Rows) -> String {
    let rows = rows.into_iter().map(|(name, text)| [name.to_owned(), text]);
    format!("{heading}\n{}", aligned(rows))
}

#[cfg(test)]
mod tests {
    use epoch_core::{Epoch, Fence, Position, Validity};

    use super::*;
    use crate::testing::{first_bundle, key, root};

    #[test]
    fn an_expired_certificate_verifies_unless_its_key_is_foreign() {
        let fence = Fence {
            incarnation: root(100).incarnation(),
            epoch: Epoch::new(7).unwrap(),
            position: Position {
                group: 0,
                term: 1,
                leader: 1,
                index: 8,
                offset: 0,
            },
            grant: None,
        };
        let validity = Validity {
            issued_at_s: 100,
            expires_at_s: 200,
            jti: "c".to_owned(),
        };
        let claims = Claims::new(
            root(100).pin().cluster,
            "s".parse().unwrap(),
            fence,
            validity,
        )
        .unwrap();
        let chain = SuppliedChain {
            bundles: vec![first_bundle()],
            statements: Vec::new(),
        };
        let by = |secret| {
            origin(
                &claims,
                &signers(&key(secret).sign(&claims).unwrap(), &claims, &chain),
            )
        };
        assert!(by(1).contains("node 1, key") && by(1).contains("expired"));
        assert!(by(77).starts_with("NOT VERIFIED"));
    }
}
