//! `session`: opens, renews and closes sessions.

mod show;

use std::time::Duration;

use epoch_client::ErrorKind;
use epoch_core::{Holder, OpenId, Thumbprint};
use epoch_proto::v1;

use crate::args::{AttemptFlags, Globals, SessionPositional, positive, ttl};
use crate::exit::CliResult;
use crate::output::{or_dash, pairs, remark, remark_if_unknown};
use crate::times;

/// The shortest TTL with which a session survives a crash of the leader. No keepalive is acknowledged
/// during the election, for up to 3 s. The last keepalive before the election may be a quarter of the
/// TTL old, and `run` reserves another quarter for stopping its command.
const FAILOVER_TTL_MIN: Duration = Duration::from_secs(6);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SessionCommand {
    /// Open a session. It expires after its TTL unless it is kept alive.
    Open(SessionOpenArgs),
    /// Keep a session alive, once or repeatedly.
    Keepalive(KeepaliveArgs),
    /// Show a session with its grants and waits.
    Get(SessionPositional),
    /// List the live sessions, oldest first.
    List(show::SessionListArgs),
    /// Close a session and release its grants.
    Close(SessionPositional),
}

impl SessionCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::Open(args) => args.run(cli).await,
            Self::Keepalive(args) => args.run(cli).await,
            Self::Get(session) => show::get(cli, session.id()?).await,
            Self::List(args) => args.run(cli).await,
            Self::Close(session) => {
                let session_id = session.id()?;
                let answer = cli.client()?.close(v1::CloseRequest { session_id }).await?;
                cli.printer.result(&answer, || match answer.closed {
                    true => "closed",
                    false => "there was no such session any more",
                })
            }
        }
    }
}

/// Warns if a leader election could use up the TTL.
pub(crate) fn remark_on_short_ttl(ttl: Duration) {
    if ttl < FAILOVER_TTL_MIN {
        remark(format!(
            "a crash of the leader may end a session with a TTL of {}, as keepalives are then not \
             acknowledged for up to 3s; give 6s or more",
            times::human(ttl)
        ));
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct SessionOpenArgs {
    /// The name under which the session holds its scopes.
    #[arg(long)]
    holder: Holder,
    /// How long the session lives without a keepalive: from 1s to 24h.
    #[arg(long, value_parser = ttl)]
    ttl: Duration,
    /// Let the session expire if its keepalives report no new progress for this long: from 1s to 24h.
    #[arg(long, value_parser = ttl, value_name = "DURATION")]
    stall_limit: Option<Duration>,
    /// A UUID that makes a repeated open return the same session.
    #[arg(long, value_name = "UUID")]
    open_id: Option<OpenId>,
    /// The thumbprint that `holder-key make` printed. Certificates then name that key, and a gateway
    /// demands a proof of it with each request.
    // A thumbprint may begin with a dash.
    #[arg(long, value_name = "THUMBPRINT", allow_hyphen_values = true)]
    holder_key: Option<Thumbprint>,
    #[command(flatten)]
    attempt: AttemptFlags,
}

impl SessionOpenArgs {
    async fn run(self, cli: &Globals) -> CliResult {
        let client = cli.client()?;
        remark_on_short_ttl(self.ttl);
        self.attempt.remark_on_task_name();
        // The open id is generated here and not by the client, so that it can be printed if the outcome
        // is unknown.
        let open_id = self.open_id.map(|id| id.to_string());
        let open_id = open_id.unwrap_or_else(|| uuid::Uuid::new_v4().to_string());
        let failed = remark_if_unknown(format!(
            "the outcome is unknown; retry with --open-id {open_id}"
        ));
        let attempt = self.attempt.given();
        let request = v1::OpenRequest {
            holder: self.holder.into(),
            ttl: Some(times::to_api(self.ttl)),
            open_id: Some(open_id),
            stall_limit: self.stall_limit.map(times::to_api),
            holder_key: self.holder_key.map(|key| key.to_string()),
            task: attempt.as_ref().map(|attempt| attempt.task.to_string()),
            attempt: attempt.as_ref().map(|attempt| attempt.number.get()),
            acquire: None,
            forget_attempt: false,
        };
        let session = client.open(request).await.map_err(failed)?;
        let text = pairs(&[
            ("session id", &session.session_id),
            ("session hash", &session.session),
            ("holder", &session.holder),
            ("ttl", &times::from_api(session.ttl)),
            ("stall limit", &times::from_api(session.stall_limit)),
            ("holder key", &or_dash(&session.holder_key)),
            ("task", &or_dash(&session.task)),
            ("attempt", &or_dash(&session.attempt)),
        ]);
        cli.printer.result(&session, || text)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct KeepaliveArgs {
    #[command(flatten)]
    session: SessionPositional,
    /// Repeat at this interval until killed, or until the session has ended.
    #[arg(long, value_parser = positive, value_name = "DURATION")]
    every: Option<Duration>,
    /// For sessions with a stall limit: a number that changes as the work advances. Repeating a number
    /// reports no progress.
    #[arg(long, value_name = "NUMBER", conflicts_with = "every")]
    progress: Option<u64>,
}

impl KeepaliveArgs {
    async fn run(self, cli: &Globals) -> CliResult {
        let Self { every, .. } = self;
        let request = v1::KeepAliveRequest {
            session_id: self.session.id()?,
            progress: self.progress,
            ..v1::KeepAliveRequest::default()
        };
        let client = cli.client()?;
        loop {
            match client.keepalive(request.clone()).await {
                Ok(answer) => cli.printer.result(&answer, || {
                    format!("alive for {}", times::from_api(answer.ttl))
                })?,
                // Keep trying, because the cluster may recover before the session's TTL ends.
                Err(error)
                    if every.is_some() && matches!(error.kind(), ErrorKind::Unavailable(_)) =>
                {
                    remark(error.to_string());
                }
                Err(error) => return Err(error.into()),
            }
            let Some(every) = every else { return Ok(()) };
            tokio::time::sleep(every).await;
        }
    }
}
