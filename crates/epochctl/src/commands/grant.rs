//! Implements the commands with which a holder acts on its grants: `release`, `transfer` and `certify`.

mod settle;

use epoch_core::{Epoch, Scope};
use epoch_proto::v1;

use crate::args::{Globals, Redacted, SessionFlag, SignaturesArg};
use crate::exit::CliResult;
use crate::output::{pairs, remark_if_unknown};

/// Names a grant.
#[derive(Debug, clap::Args)]
pub(crate) struct GrantArgs {
    /// The scope, such as reports/research-note.
    pub(crate) scope: Scope,
    #[command(flatten)]
    pub(crate) session: SessionFlag,
    /// The grant's epoch.
    #[arg(long)]
    pub(crate) epoch: Epoch,
}

impl GrantArgs {
    pub(crate) async fn release(self, cli: &Globals) -> CliResult {
        let request = v1::ReleaseRequest {
            scope: self.scope.into(),
            epoch: self.epoch.get(),
            session_id: self.session.id()?,
        };
        let answer = settle::release(&cli.client()?, request).await?;
        cli.printer.result(&answer, || match answer.released {
            true => "released",
            false => "it is free already",
        })
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct TransferArgs {
    #[command(flatten)]
    grant: GrantArgs,
    /// The receiving session's hash, not its id.
    // A hash may begin with a dash.
    #[arg(long, value_name = "SESSION_HASH", allow_hyphen_values = true)]
    to: Redacted,
}

impl TransferArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let to = self.to.session_hash()?;
        let request = v1::TransferRequest {
            scope: self.grant.scope.into(),
            epoch: self.grant.epoch.get(),
            session_id: self.grant.session.id()?,
            to: to.to_string(),
        };
        let answer = cli.client()?.transfer(request).await;
        let advice = "the outcome is unknown; repeat the command to learn it";
        let answer = answer.map_err(remark_if_unknown(advice))?;
        let text = pairs(&[
            ("scope", &answer.scope),
            ("ended", &self.grant.epoch),
            ("epoch", &answer.epoch),
            ("session hash", &to),
        ]);
        cli.printer.result(&answer, || text)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertifyArgs {
    #[command(flatten)]
    grant: GrantArgs,
    /// A resource that the certificate is for. May be repeated.
    #[arg(long, value_name = "NAME")]
    audience: Vec<String>,
    #[command(flatten)]
    signed: SignaturesArg,
}

impl CertifyArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let request = v1::CertifyRequest {
            scope: self.grant.scope.into(),
            epoch: self.grant.epoch.get(),
            session_id: self.grant.session.id()?,
            audience: self.audience,
            signatures: self.signed.signatures,
        };
        let answer = cli.client()?.certify(request).await?;
        cli.printer.result(&answer, || &answer.certificate)
    }
}
