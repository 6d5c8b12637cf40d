//! Implements the commands with which a holder acts on its grants: `release`, `transfer` and `certify`.

mod settle;

use std::path::PathBuf;

use epoch_client::Client;
use epoch_core::{Epoch, GrantHandle, Reason, Scope};
use epoch_proto::v1;

use crate::args::{Globals, Redacted, SessionFlag, SignaturesArg};
use crate::exit::{CliResult, SUPERSEDED};
use crate::handle_file::{self, PipelineState};
use crate::output::{pairs, remark, remark_if_unknown};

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

const RELEASE_USAGE: &str = "\
epochctl release [OPTIONS] --epoch <EPOCH> <SCOPE>
       epochctl release [OPTIONS] --handle <FILE>";

#[derive(Debug, clap::Args)]
#[command(override_usage = RELEASE_USAGE)]
pub(crate) struct ReleaseArgs {
    /// The scope, such as reports/research-note.
    #[arg(required_unless_present = "handle")]
    scope: Option<Scope>,
    #[command(flatten)]
    session: SessionFlag,
    /// The grant's epoch.
    #[arg(long, required_unless_present = "handle")]
    epoch: Option<Epoch>,
    /// Release the grant whose handle is in FILE, as `run --detach` wrote it, and close its session.
    /// That also works if the first step was killed, or still runs.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scope", "epoch"])]
    handle: Option<PathBuf>,
}

impl ReleaseArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let answer = match (self.handle, self.scope, self.epoch) {
            (Some(file), ..) => match handle_file::read(&file)? {
                PipelineState::Detached(handle) => release_handle(&handle, &cli.client()?).await?,
                PipelineState::FirstStep(session) => {
                    let session_id = session.to_string();
                    let answer = cli.client()?.close(v1::CloseRequest { session_id }).await?;
                    let released = answer.closed;
                    // The file names no scope, so nothing here knows whether that is free.
                    let text = match released {
                        true => "released",
                        false => {
                            "nothing released: the session has ended, or is another principal's"
                        }
                    };
                    let answer = v1::ReleaseResponse { released };
                    return cli.printer.result(&answer, || text);
                }
            },
            (None, Some(scope), Some(epoch)) => {
                let request = v1::ReleaseRequest {
                    scope: scope.into(),
                    epoch: epoch.get(),
                    session_id: self.session.id()?,
                };
                settle::release(&cli.client()?, request).await?
            }
            (None, ..) => unreachable!("clap requires a scope and an epoch, or --handle"),
        };
        cli.printer.result(&answer, || match answer.released {
            true => "released",
            false => "it is free already",
        })
    }
}

/// Closes the grant's session, whichever epoch its steps have reached. The answer to a close alone
/// would not say whether the grant was still held: its session outlives a revoke.
async fn release_handle(handle: &GrantHandle, client: &Client) -> CliResult<v1::ReleaseResponse> {
    let request = v1::GetSessionRequest {
        session_id: handle.session_id().to_string(),
        ..v1::GetSessionRequest::default()
    };
    let grants = match client.list_all(request).await {
        Ok(session) => session.grants,
        Err(error) if error.reason() == Some(Reason::SessionExpired) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    if grants
        .iter()
        .any(|held| held.scope == handle.scope().as_str())
    {
        client.release_grant(handle).await?;
        return Ok(v1::ReleaseResponse { released: true });
    }
    // The grant has ended. A release tells a free scope from one that another run holds.
    let request = v1::ReleaseRequest {
        scope: handle.scope().to_string(),
        epoch: handle.epoch().get(),
        session_id: handle.session_id().to_string(),
    };
    let answer = settle::release(client, request).await.map_err(|mut error| {
        if error.code != SUPERSEDED {
            return error;
        }
        error.message = format!(
            "nothing was released: the grant of {} at epoch {} expired, was released or replaced, \
             or belongs to another principal",
            handle.scope(),
            handle.epoch()
        );
        error.with_next_step("`epochctl history` shows how it ended")
    })?;
    if let Err(error) = client.release_grant(handle).await {
        remark(format!(
            "the grant's empty session expires by itself: {error}"
        ));
    }
    Ok(answer)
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
