//! `verify`: checks a certificate against a key set or under a pin.

#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_client::Tls;
use epoch_core::{
    Certificate, ClusterId, JWKS_BYTES_MAX, KeySet, Pins, Scope, TextKind, Verifier, error_chain,
};
use serde_json::{Value, json};

use crate::args::Globals;
use crate::chain::{CHAIN_BYTES_MAX, SuppliedChain};
use crate::exit::{CliError, CliResult};
use crate::output::{or_dash, pairs, remark};
use crate::{files, times};

/// The arguments of `verify`. The trusted keys come from a key set that was fetched over a trusted
/// connection, or from a pinned root key. Only the pin proves which node has which key.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("trusted").required(true)))]
pub(crate) struct VerifyArgs {
    /// The certificate. `-` reads it from stdin, `@FILE` from a file.
    certificate: String,
    /// The key set: a file, or the URL of a node's /.well-known/jwks.json.
    #[arg(long, value_name = "FILE|URL", group = "trusted")]
    jwks: Option<String>,
    /// The cluster and its root key, as `key pin` prints them. The chain of trust bundles is fetched
    /// from the endpoints. To work offline, save it with `epochctl key bundle > chain.json` and add
    /// --bundle chain.json.
    #[arg(long, group = "trusted", conflicts_with = "cluster")]
    pin: Option<Pins>,
    /// The chain of trust bundles, as `key bundle` printed it: a file, `-`, or a URL.
    #[arg(long, requires = "pin", conflicts_with = "jwks")]
    #[arg(value_name = "FILE|URL")]
    bundle: Option<String>,
    /// How many different nodes must have signed. Default: 1.
    #[arg(long, requires = "pin", conflicts_with = "jwks")]
    #[arg(value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=9))]
    signatures: Option<u8>,
    /// The cluster that the certificate must be from. By default, the cluster named in the certificate
    /// is accepted, and a note says so.
    #[arg(long, value_name = "CLUSTER_ID")]
    cluster: Option<ClusterId>,
    /// The audience that the certificate must name. Default: not checked.
    #[arg(long, value_name = "NAME")]
    audience: Option<String>,
    /// The scope that the certificate must be for. Default: not checked.
    #[arg(long)]
    scope: Option<Scope>,
    /// The time to check at, as in 2026-01-31T12:00:00Z or 2026-01-31T13:00:00+01:00. Default: now.
    #[arg(long, value_name = "TIME", value_parser = times::parse_ms)]
    now: Option<u64>,
}

impl VerifyArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let now_ms = self.now.unwrap_or_else(epoch_os::clock::unix_ms);
        let token = files::read_certificate(&self.certificate)?;
        let verifier = match (&self.pin, &self.jwks) {
            (Some(pin), _) => self.pinned_verifier(cli, pin, now_ms).await?,
            (None, Some(jwks)) => {
                let keys = read_key_set(cli, jwks).await?;
                let cluster = self.cluster.map_or_else(|| claimed_cluster(&token), Ok)?;
                Verifier::new(cluster, keys)
            }
            // clap requires --pin or --jwks, so this case does not occur.
            (None, None) => return Err(CliError::usage("nothing to verify it with", "give --pin")),
        };
        let verifier = match &self.audience {
            Some(audience) => verifier.with_audience(audience),
            None => verifier.with_any_audience(),
        };
        let certificate = verifier.verify(&token, now_ms).map_err(|error| {
            CliError::invalid(format!("the certificate does not verify: {error}"))
        })?;
        let found = certificate.scope();
        if let Some(scope) = self.scope.as_ref().filter(|scope| *scope != found) {
            let message = format!("the certificate is for scope {found:?}, not {scope:?}");
            return Err(CliError::invalid(message));
        }
        if self.audience.is_none() && !certificate.claims().audiences().is_empty() {
            remark("the audience was not checked; pass --audience to demand one");
        }
        if self.scope.is_none() {
            remark("the scope was not checked; pass --scope to demand one");
        }
        show(cli, &certificate, now_ms)
    }

    async fn pinned_verifier(&self, cli: &Globals, pin: &Pins, now_ms: u64) -> CliResult<Verifier> {
        let chain = match &self.bundle {
            Some(given) => {
                SuppliedChain::parse(&read_or_fetch(cli, given, "chain", CHAIN_BYTES_MAX).await?)?
            }
            None => SuppliedChain::fetch_for_verifying(cli).await?,
        };
        let trust = chain.trust_at(pin, now_ms)?;
        let nodes = usize::from(self.signatures.unwrap_or(1));
        Ok(Verifier::pinned(trust).with_signatures(nodes))
    }
}

fn show(cli: &Globals, certificate: &Certificate, now_ms: u64) -> CliResult {
    let claims = certificate.claims();
    let granted_ms = epoch_core::epoch_time::ms_of(certificate.epoch().get());
    let signers: Vec<_> = certificate.signers().map(|kid| kid.to_string()).collect();
    let json = json!({
        "valid": true,
        "claims": serde_json::from_str::<Value>(&claims.to_json()).unwrap_or_default(),
        "kid": certificate.key().to_string(),
        "signers": signers,
        "granted_at": times::rfc3339(granted_ms),
    });
    let validity = claims.validity();
    let holder = claims.holder().map(|holder| holder.as_str());
    let audience = match claims.audiences() {
        [] => "any".to_owned(),
        audiences => audiences.join(", "),
    };
    let text = pairs(&[
        ("scope", certificate.scope()),
        ("epoch", &certificate.epoch()),
        ("granted", &times::moment(granted_ms, now_ms)),
        ("holder", &holder.unwrap_or("- (good for barriers only)")),
        ("cluster", &claims.cluster()),
        ("incarnation", &claims.incarnation()),
        ("position", &claims.position()),
        ("audience", &audience),
        ("issued", &times::moment_s(validity.issued_at_s, now_ms)),
        ("expires", &times::moment_s(validity.expires_at_s, now_ms)),
        ("id", &validity.jti),
        ("holder key", &or_dash(&claims.confirmation())),
        ("signed by", &signers.join(", ")),
    ]);
    cli.printer.result(&json, || text)
}

async fn read_key_set(cli: &Globals, given: &str) -> CliResult<KeySet> {
    let document = read_or_fetch(cli, given, "key set", JWKS_BYTES_MAX).await?;
    KeySet::from_jwks(document.as_bytes()).map_err(|error| {
        let message = format!("cannot read the key set from {given}: {error}");
        CliError::usage(message, "check --jwks")
    })
}

/// Reads a document from a file, or fetches it from a URL. `what` names the document in errors.
async fn read_or_fetch(
    cli: &Globals,
    given: &str,
    what: &str,
    bytes_max: usize,
) -> CliResult<String> {
    if !given.starts_with("http://") && !given.starts_with("https://") {
        return files::read_named(given, what, bytes_max);
    }
    let unavailable = |why: String| {
        CliError::unavailable(
            format!("cannot fetch the {what} from {given}: {why}"),
            format!("check that the node runs and --ca is right, or pass the {what} as a file"),
        )
    };
    let failed = |error: reqwest::Error| unavailable(error_chain(&error));
    let tls = cli.tls()?.map_or_else(|| Tls::new(None, None), Ok)?;
    // Trust starts from this document, so it must come from the given URL: no redirect, no proxy.
    let client = reqwest::Client::builder()
        .timeout(cli.deadline)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .tls_backend_preconfigured(tls.http_config())
        .build()
        .map_err(failed)?;
    let mut response = client.get(given).send().await.map_err(failed)?;
    if response.status() != reqwest::StatusCode::OK {
        return Err(unavailable(format!("the answer is {}", response.status())));
    }
    let mut document = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        document.extend_from_slice(&chunk);
        if document.len() > bytes_max {
            return Err(unavailable(format!("it is longer than {bytes_max} bytes")));
        }
    }
    let text =
        epoch_core::decode_text(&document).map_err(|error| unavailable(error.to_string()))?;
    Ok(text.into_owned())
}

/// Returns a token's claims without checking its signature. Never use these claims to decide whether to
/// trust the token.
pub(crate) fn unverified_claims(token: &str) -> Option<Value> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&payload).ok()
}

/// Returns the cluster that a token names as its issuer. Prints a note that this is only the token's
/// own claim.
fn claimed_cluster(token: &str) -> CliResult<ClusterId> {
    let invalid = |what: &str| CliError::invalid(format!("the certificate {what}"));
    let bytes_max = TextKind::Certificate.bytes_max();
    if token.len() > bytes_max {
        return Err(invalid(&format!("has more than {bytes_max} bytes")));
    }
    let claims = unverified_claims(token).ok_or_else(|| invalid("is not a JWT"))?;
    let issuer = claims["iss"].as_str();
    let cluster = issuer
        .and_then(|issuer| issuer.strip_prefix("epochd:")?.parse().ok())
        .ok_or_else(|| invalid("names no cluster: its iss is not epochd:<cluster id>"))?;
    remark(format!(
        "the cluster {cluster} is the one the certificate names itself; pass --cluster to demand one"
    ));
    Ok(cluster)
}
