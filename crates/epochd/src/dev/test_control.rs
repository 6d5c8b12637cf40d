//! Serves the requests that test fixtures send to a temporary cluster. No API offers these
//! requests.
//!
//! `epochd dev` reads these requests from its standard input, so only its parent can make them.

use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use epoch_core::{Holder, OpenId, RequestId, Scope};
use epochd_machine::commands::{
    Acquire, ClearTask, Close, EndDelay, Expire, Open, Sweep, WriteRecord,
};
use epochd_machine::{Command, GrantTerms, Outcome, RecordTtl, TTL_MS_MAX, Ttl, Wait};
use epochd_node::Node;
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::server::Server;

/// The shortest lifetime of a record.
const RECORD_TTL_MS: u64 = 1_000;

/// One line of JSON.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Request {
    /// Ends the session of this grant, as if its TTL had run out.
    Expire { scope: Scope, epoch: u64 },
    /// Ends all sessions and lock delays, and erases all tasks and records.
    Reset {},
}

/// Answers each line of standard input with one line, until the input closes. The answer to a
/// failed request has the field `error`.
pub(super) async fn serve(servers: &[Server]) -> Result<()> {
    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    // Use a plain thread, because the runtime would wait for a blocking task at exit.
    std::thread::spawn(move || {
        let mut input = io::stdin().lines().map_while(Result::ok);
        input.try_for_each(|line| sender.blocking_send(line))
    });
    let mut control = TestControl::default();
    while let Some(line) = lines.recv().await {
        let answer = control.carry_out(servers, &line).await;
        let answer = answer.unwrap_or_else(|error| json!({"error": format!("{error:#}")}));
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(())
}

#[derive(Debug, Default)]
struct TestControl {
    /// The log index after the last reset.
    reset_at: u64,
}

impl TestControl {
    async fn carry_out(&mut self, servers: &[Server], line: &str) -> Result<Value> {
        let request = serde_json::from_str(line)
            .context("the request is unknown; use a client and programs of the same version")?;
        let mut nodes = servers.iter().map(Server::node);
        let leader = nodes.find(|node| node.serving().is_some());
        let leader = leader.context("the cluster has no leader; try again")?;
        match request {
            Request::Expire { scope, epoch } => {
                let grant = leader.state.read().held(&scope);
                let grant = grant.filter(|grant| grant.epoch.get() == epoch);
                let session = (&grant.context("the grant has ended already")?.session).into();
                apply(
                    leader,
                    Command::Expire(Expire {
                        session,
                        stalled: false,
                    }),
                )
                .await?;
                Ok(json!({}))
            }
            Request::Reset {} => Ok(json!({"was_used": self.reset(leader).await?})),
        }
    }

    /// Ends all sessions and lock delays, and erases all tasks and records. Returns whether the log
    /// has grown since the last reset.
    async fn reset(&mut self, leader: &Node) -> Result<bool> {
        let sessions: Vec<_> = leader.state.read().sessions().map(|(key, _)| key).collect();
        // Expire the newest sessions first. Waiters tend to be newer than holders, so this rarely
        // hands a freed scope to a waiter.
        for session in sessions.into_iter().rev() {
            apply(
                leader,
                Command::Expire(Expire {
                    session,
                    stalled: false,
                }),
            )
            .await?;
        }
        let delays: Vec<_> = leader.state.read().delays().collect();
        for (scope, epoch, _) in delays {
            apply(leader, Command::EndDelay(EndDelay { scope, epoch })).await?;
        }
        let tasks: Vec<_> = leader
            .state
            .read()
            .remembered_task_keys()
            .cloned()
            .collect();
        for task in tasks {
            let clear = ClearTask {
                by: None,
                task,
                name: "reset".parse()?,
            };
            apply(leader, clear.into()).await?;
        }
        for scope in remembered_records(leader) {
            erase_record(leader, &scope).await?;
        }
        // A deleted record that has named intents lasts until its lifetime ends in replicated time.
        if !remembered_records(leader).is_empty() {
            tokio::time::sleep(Duration::from_millis(RECORD_TTL_MS + 1)).await;
            apply(leader, Sweep.into()).await?;
        }
        let index = leader.state.read().index();
        Ok(std::mem::replace(&mut self.reset_at, index) != index)
    }
}

/// The scopes whose records have a value, or replay an intent.
fn remembered_records(leader: &Node) -> Vec<Scope> {
    let state = leader.state.read();
    let scopes = state.records().map(|(scope, _)| scope.clone());
    scopes
        .filter(|scope| state.record(scope).is_some())
        .collect()
}

/// Gives a record the shortest lifetime, and deletes it. Its intents end with that lifetime.
async fn erase_record(leader: &Node, scope: &Scope) -> Result<()> {
    let open = Command::Open(Open {
        open_id: OpenId(Uuid::new_v4()),
        holder: Holder::parse("reset")?,
        ttl: Ttl::from_ms(TTL_MS_MAX)?,
        stall_limit: None,
        principal: None,
        holder_key: None,
        attempt: None,
    });
    let Outcome::Opened { session, .. } = apply(leader, open).await? else {
        bail!("no session was opened");
    };
    let acquire = Command::Acquire(Acquire {
        wanted: scope.clone().into(),
        session,
        request_id: RequestId::new(1)?,
        terms: GrantTerms::default(),
        wait: Wait::default(),
        reissue: false,
    });
    let Outcome::Granted { grant, .. } = apply(leader, acquire).await? else {
        bail!("{scope} was not granted");
    };
    let delete = WriteRecord {
        scope: scope.clone(),
        session,
        epoch: grant.epoch,
        value: None,
        expected_revision: None,
        intent: None,
        is_call_id: false,
        ttl: None,
        request_id: None,
    };
    let put = WriteRecord {
        value: Some(epochd_machine::Value::new(&[])?),
        ttl: Some(RecordTtl::from_ms(RECORD_TTL_MS)?),
        ..delete.clone()
    };
    apply(leader, put.into()).await?;
    apply(leader, delete.into()).await?;
    apply(
        leader,
        Command::Close(Close {
            session,
            stalled: false,
        }),
    )
    .await?;
    Ok(())
}

async fn apply(leader: &Node, command: Command) -> Result<Outcome> {
    match leader.proposer.propose(command).await? {
        Outcome::Refused(error) => bail!("the cluster refused: {error}"),
        outcome => Ok(outcome),
    }
}
