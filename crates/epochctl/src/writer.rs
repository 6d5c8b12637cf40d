//! This module has what `git` and `object` share. It finds and verifies the caller's own certificate,
//! and defines the flags and answers of writes and barriers.

use std::path::PathBuf;
use std::time::Duration;

use epoch_core::{Certificate, IntentId, Pins, Reason, Refusal, Scope, Verifier, VerifyError};
use serde_json::json;

use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::files;
use crate::output::pairs;

/// How many times to poll for the trust bundles, which `run` fetches while its command starts. If they
/// have not arrived after these polls (2 s), this process fetches them itself.
const BUNDLE_POLLS: u32 = 400;
const BUNDLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, clap::Args)]
pub(crate) struct WriterArgs {
    /// The scope. `run` sets the variable.
    #[arg(long, env = "EPOCH_SCOPE", allow_hyphen_values = true)]
    scope: Option<Scope>,
    /// The certificate, or `@FILE`. Default: the one that `run` keeps in EPOCH_CERT_FILE.
    #[arg(long, value_name = "TEXT|@FILE")]
    pub(crate) certificate: Option<String>,
    /// The trust bundles, as `key bundle` printed them. Default: the bundles that `run` keeps, or else
    /// fetched from the endpoints.
    #[arg(long, value_name = "FILE")]
    pub(crate) bundle: Option<String>,
    /// Accept only certificates of this cluster, as `key pin` prints it, and check their audience.
    #[arg(long)]
    pin: Option<Pins>,
    /// The audience that the certificate must name.
    #[arg(long, value_name = "NAME")]
    audience: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FencedWriteArgs {
    #[command(flatten)]
    pub(crate) writer: WriterArgs,
    /// An id for this action. Repeating the action with the same id changes nothing, even under a later
    /// grant.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    pub(crate) intent: Option<IntentId>,
    /// Write only if the scope is at this revision; 0 means before its first write. Default: any.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) expected_revision: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BarrierArgs {
    #[command(flatten)]
    pub(crate) writer: WriterArgs,
    /// Take the fence over from another cluster, whose workers are then refused.
    #[arg(long)]
    pub(crate) replace_cluster: bool,
}

/// A caller whose certificate has been verified.
#[derive(Debug)]
pub(crate) struct VerifiedWriter {
    pub(crate) scope: Scope,
    pub(crate) token: String,
    pub(crate) certificate: Certificate,
    pub(crate) chain: SuppliedChain,
}

impl WriterArgs {
    pub(crate) fn scope(&self) -> CliResult<Scope> {
        self.scope.clone().ok_or_else(|| {
            CliError::usage(
                "there is no scope",
                "give --scope, or run this under `epochctl run`",
            )
        })
    }

    /// Returns a reader's grant: that of `--certificate`, or that of `run` if it is for this scope.
    pub(crate) async fn verify_if_any(&self, cli: &Globals) -> CliResult<Option<VerifiedWriter>> {
        if self.certificate.is_some() {
            return self.verify(cli).await.map(Some);
        }
        if run_file("EPOCH_CERT_FILE").is_none() {
            return Ok(None);
        }
        let scope = self.scope()?;
        match self.verify(cli).await {
            Ok(writer) => Ok((*writer.certificate.scope() == scope).then_some(writer)),
            // The command reads a different scope from the one that `run` holds, so an error about the
            // grant of `run` does not matter.
            Err(_) if std::env::var("EPOCH_SCOPE").is_ok_and(|own| own != scope.as_str()) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn verify(&self, cli: &Globals) -> CliResult<VerifiedWriter> {
        let token = self.token()?;
        let scope = self.scope()?;
        let (certificate, chain) = self.verify_token(cli, &token).await?;
        Ok(VerifiedWriter {
            scope,
            token,
            certificate,
            chain,
        })
    }

    /// Verifies the token under the trust bundles from the first available source: `--bundle`, the file
    /// that `run` keeps, or the cluster.
    async fn verify_token(
        &self,
        cli: &Globals,
        token: &str,
    ) -> CliResult<(Certificate, SuppliedChain)> {
        let verify_under = |chain: SuppliedChain| {
            let verified = self
                .verifier(&chain)?
                .verify(token, epoch_os::clock::unix_ms());
            Ok((verified.map_err(Refusal::from)?, chain))
        };
        if let Some(file) = &self.bundle {
            return verify_under(SuppliedChain::read(file)?);
        }
        if let Some(file) = run_file("EPOCH_BUNDLE_FILE") {
            for _ in (0..BUNDLE_POLLS).take_while(|_| file.exists()) {
                if let Ok(chain) = SuppliedChain::read(&file.to_string_lossy()) {
                    let verified = self
                        .verifier(&chain)?
                        .verify(token, epoch_os::clock::unix_ms());
                    if !verified.as_ref().is_err_and(VerifyError::needs_newer_keys) {
                        return Ok((verified.map_err(Refusal::from)?, chain));
                    }
                }
                tokio::time::sleep(BUNDLE_POLL_INTERVAL).await;
            }
        }
        verify_under(SuppliedChain::fetch_for_verifying(cli).await?)
    }

    fn token(&self) -> CliResult<String> {
        match (&self.certificate, run_file("EPOCH_CERT_FILE")) {
            (Some(given), _) => files::read_certificate(given),
            (None, Some(file)) if matches!(file.try_exists(), Ok(false)) => {
                let message = format!(
                    "EPOCH_CERT_FILE ({}) is gone, so its `run` has ended",
                    file.display()
                );
                Err(CliError::refused(Reason::SessionExpired, message))
            }
            (None, Some(file)) => files::read_certificate(&format!("@{}", file.display())),
            (None, None) => Err(CliError::invalid("there is no certificate").with_next_step(
                "run this under `epochctl run`, or give --scope and --certificate",
            )),
        }
    }

    /// Builds the verifier. Without `--pin`, it trusts the root key that the chain itself names.
    fn verifier(&self, chain: &SuppliedChain) -> CliResult<Verifier> {
        let pins = chain.pins_or_own(self.pin.clone())?;
        let verifier = Verifier::pinned(chain.trust_at(&pins, epoch_os::clock::unix_ms())?);
        Ok(match (&self.audience, &self.pin) {
            (Some(audience), _) => verifier.with_audience(audience),
            (None, Some(_)) => verifier,
            (None, None) => verifier.with_any_audience(),
        })
    }
}

fn run_file(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

impl VerifiedWriter {
    pub(crate) fn print_receipt(&self, cli: &Globals, raised: bool) -> CliResult {
        let receipt = epoch_core::Receipt {
            resource: String::new(),
            scope: self.scope.clone(),
            incarnation: self.certificate.incarnation(),
            epoch: self.certificate.epoch(),
            raised,
        };
        print_receipt(cli, &receipt)
    }
}

pub(crate) fn print_receipt(cli: &Globals, receipt: &epoch_core::Receipt) -> CliResult {
    let epoch_core::Receipt {
        scope,
        incarnation,
        epoch,
        raised,
        ..
    } = receipt;
    let json =
        json!({"scope": scope, "incarnation": incarnation, "epoch": epoch, "raised": raised});
    let text = pairs(&[
        ("scope", scope),
        ("incarnation", incarnation),
        ("epoch", epoch),
        ("raised", raised),
    ]);
    cli.printer.result(&json, || text)
}
