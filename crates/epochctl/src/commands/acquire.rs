//! `acquire` and `cancel-wait`.

mod settle;

use std::time::{Duration, UNIX_EPOCH};

use epoch_client::{Client, Error, ErrorKind};
use epoch_core::{Reason, RequestId, Scope};
use epoch_proto::v1;

use self::settle::{SentAcquire, cancel_command};
use crate::args::{AcquireFlags, Globals, SessionFlag, remark_if_slip};
use crate::commands::scope::position;
use crate::exit::{CliError, CliResult};
use crate::not_granted::{Wanted, WantedScopes};
use crate::output::{joined, pairs, remark};
use crate::supervisor::signals::CaughtSignals;
use crate::{files, times};

/// How long it may take to cancel an interrupted wait.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(crate) struct AcquireArgs {
    /// Up to 64 scopes, such as reports/research-note. Several are acquired all or none, without
    /// --wait, --reissue or --seen.
    #[arg(num_args = 1.., value_name = "SCOPE")]
    #[arg(required_unless_present = "any", conflicts_with = "any")]
    scopes: Vec<Scope>,
    #[command(flatten)]
    session: SessionFlag,
    #[command(flatten)]
    flags: AcquireFlags,
    /// If the session already holds the scope, end that grant and take the next epoch.
    #[arg(long, conflicts_with = "any")]
    reissue: bool,
    /// The request's id. Running the command again with the same id retries the same acquire. Several
    /// scopes use consecutive ids from this one. Default: generated from the time.
    #[arg(long, value_name = "NUMBER")]
    request_id: Option<RequestId>,
    /// Your highest certificate for the scope, or @FILE. If the cluster does not know that epoch, its
    /// disks were rolled back, and the cluster alerts its operators.
    #[arg(long, value_name = "CERTIFICATE", conflicts_with = "any")]
    seen: Option<String>,
}

impl AcquireArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let id = self.request_id.map_or_else(request_id_now, Ok)?.get();
        let client = cli.client()?;
        for scope in &self.scopes {
            remark_if_slip("scope", scope.as_str());
        }
        let any_of = self.flags.any_of()?;
        let scopes = match (&any_of, &self.scopes[..]) {
            (Some(set), _) => WantedScopes::AnyOf(set),
            (None, [scope]) => WantedScopes::One(scope),
            (None, scopes) => WantedScopes::AllOf(scopes),
        };
        let sent = SentAcquire {
            client: &client,
            cancel: v1::CancelWaitRequest {
                scope: self
                    .scopes
                    .first()
                    .map(Scope::to_string)
                    .unwrap_or_default(),
                session_id: self.session.id()?,
                request_id: id,
            },
            wanted: Wanted {
                scopes,
                wait: self.flags.wait,
                has_request_id: self.request_id.is_some(),
            },
        };
        if let WantedScopes::AllOf(_) = scopes {
            let request = self.request_for_many(&sent.cancel.session_id, id)?;
            let granted = client.acquire_many(request.clone()).await;
            let repeat = Box::pin(client.acquire_many(request));
            let granted = sent.settle(granted, repeat).await?;
            let text = || joined(granted.grants.iter().map(grant_text), "\n\n");
            return cli.printer.result(&granted, text);
        }
        let seen = self.seen.as_deref().map(files::read_certificate);
        let request = v1::AcquireRequest {
            scope: sent.cancel.scope.clone(),
            any_of: any_of.as_ref().map(Into::into),
            session_id: sent.cancel.session_id.clone(),
            request_id: id,
            audience: self.flags.audience,
            wait: self.flags.wait.map(times::to_api),
            reissue: self.reissue,
            lock_delay: self.flags.lock_delay.map(times::to_api),
            metadata: self.flags.metadata.unwrap_or_default(),
            signatures: self.flags.signed.signatures,
            seen: seen.transpose()?,
        };
        if request.wait.is_some() && self.request_id.is_none() {
            remark(format!(
                "to cancel or resume this wait, use --request-id {id}"
            ));
        }
        let acquire = async || match self.flags.wait {
            Some(Duration::MAX) => client.acquire_without_limit(request.clone()).await,
            _ => client.acquire(request.clone()).await,
        };
        let granted = match request.wait {
            Some(_) => wait_until_signal(&client, Box::pin(acquire()), &sent.cancel).await?,
            None => Box::pin(acquire()).await,
        };
        let repeat = Box::pin(acquire());
        let grant = sent.settle(granted, repeat).await?;
        cli.printer.result(&grant, || grant_text(&grant))
    }

    fn request_for_many(
        &self,
        session_id: &str,
        request_id: u64,
    ) -> CliResult<v1::AcquireManyRequest> {
        let single_only = [
            ("--reissue", self.reissue),
            ("--seen", self.seen.is_some()),
            ("--wait", self.flags.wait.is_some()),
        ];
        let given = single_only.iter().filter(|(_, is_given)| *is_given);
        let flags = joined(given.map(|(flag, _)| flag), " and ");
        if !flags.is_empty() {
            let message = "several scopes are acquired at once or not at all";
            let next_step = format!("leave out {flags}, or name one scope");
            return Err(CliError::usage(message, next_step));
        }
        Ok(v1::AcquireManyRequest {
            scopes: self.scopes.iter().map(Scope::to_string).collect(),
            session_id: session_id.to_owned(),
            request_id,
            audience: self.flags.audience.clone(),
            lock_delay: self.flags.lock_delay.map(times::to_api),
            metadata: self.flags.metadata.clone().unwrap_or_default(),
            signatures: self.flags.signed.signatures,
        })
    }
}

/// Waits for a scope. A terminating signal cancels the wait, and is reported as the outer error.
async fn wait_until_signal(
    client: &Client,
    acquiring: impl Future<Output = Result<v1::Grant, Error>>,
    cancel: &v1::CancelWaitRequest,
) -> CliResult<Result<v1::Grant, Error>> {
    // Catch signals before the wait exists, so that no signal can leave the wait in the queue.
    let mut signals = CaughtSignals::terminating()?;
    tokio::select! {
        biased;
        granted = acquiring => Ok(granted),
        _signal = signals.next() => {
            let cancelling = client.give_up_wait(cancel.clone());
            Err(interrupted(signals.clean_up(CANCEL_TIMEOUT, cancelling).await, cancel))
        }
    }
}

/// Builds the error for an interrupted wait. `cancelled` is `None` if the cancellation was
/// abandoned.
fn interrupted(cancelled: Option<Result<(), Error>>, wait: &v1::CancelWaitRequest) -> CliError {
    let message = match wait.scope.as_str() {
        "" => "the wait for the set was interrupted".to_owned(),
        scope => format!("the wait for {scope} was interrupted"),
    };
    let why = match cancelled {
        Some(Ok(())) => {
            return CliError::refused(Reason::WaitCancelled, message).with_next_step(
                "it has left the queue, and its --request-id cannot be used again",
            );
        }
        Some(Err(error)) if matches!(error.kind(), ErrorKind::Refused(_)) => {
            let message = format!("{message}; cancelling it was refused: {error}");
            return CliError {
                message,
                ..error.into()
            };
        }
        Some(Err(error)) => error.to_string(),
        None => "no answer came in time".to_owned(),
    };
    CliError::unavailable(
        format!(
            "{message}, and is not known to be cancelled ({why}): it may stay queued for 10s more, \
             and if it is granted, the session holds the scope until it ends"
        ),
        format!(
            "cancel it with `{}`, or close the session",
            cancel_command(wait)
        ),
    )
}

fn grant_text(grant: &v1::Grant) -> String {
    pairs(&[
        ("scope", &grant.scope),
        ("epoch", &grant.epoch),
        ("granted", &times::granted(Some(grant.epoch))),
        ("holder", &grant.holder),
        ("incarnation", &grant.incarnation),
        ("position", &position(grant.position.as_ref())),
        ("certificate", &grant.certificate),
    ])
}

/// Makes a request id from the current time in microseconds, so that ids rise from one invocation
/// to the next.
fn request_id_now() -> CliResult<RequestId> {
    let us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
    RequestId::new(u64::try_from(us).unwrap_or(u64::MAX)).map_err(|error| {
        let message = format!("cannot derive a request id from this machine's clock: {error}");
        CliError::local(message, "give one with --request-id")
    })
}

#[derive(Debug, clap::Args)]
pub(crate) struct CancelWaitArgs {
    /// The scope that the session waits for.
    #[arg(required_unless_present = "any")]
    scope: Option<Scope>,
    /// Cancel the wait of an `acquire --any`. Name no scope.
    #[arg(long, conflicts_with = "scope")]
    any: bool,
    #[command(flatten)]
    session: SessionFlag,
    /// The request id of the waiting acquire.
    #[arg(long, value_name = "NUMBER")]
    request_id: RequestId,
}

impl CancelWaitArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let request = v1::CancelWaitRequest {
            scope: self.scope.map(String::from).unwrap_or_default(),
            session_id: self.session.id()?,
            request_id: self.request_id.get(),
        };
        let answer = cli.client()?.cancel_wait(request).await?;
        let text = match (answer.cancelled, answer.epoch) {
            (true, _) => "cancelled",
            (false, Some(epoch)) => {
                let scope = answer.scope.as_ref().map(|scope| format!(" {scope}"));
                let scope = scope.unwrap_or_default();
                &format!("already granted{scope} at epoch {epoch}: release it if unwanted")
            }
            (false, None) => "there was no such wait; if its request arrives late, it is refused",
        };
        cli.printer.result(&answer, || text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_wait_counts_as_cancelled_only_when_it_is() {
        let wait = v1::CancelWaitRequest {
            scope: "a/b".to_owned(),
            session_id: "secret".to_owned(),
            request_id: 7,
        };
        let cancelled = interrupted(Some(Ok(())), &wait);
        assert_eq!((cancelled.code, cancelled.reason), (3, "WAIT_CANCELLED"));
        let unknown = interrupted(None, &wait);
        assert_eq!((unknown.code, unknown.reason), (6, "UNAVAILABLE"));
        let command = "cancel-wait 'a/b' --request-id 7";
        assert!(unknown.next_step.contains(command), "{unknown:?}");
    }

    #[test]
    fn generated_request_ids_are_microseconds_and_do_not_fall() {
        let first = request_id_now().unwrap();
        let second = request_id_now().unwrap();
        assert!((1_000_000_000_000_000..=second.get()).contains(&first.get()));
    }
}
