//! Restarts the nodes of a running cluster with the operator's own command.
//!
//! The command may return before the node goes down, or long after the node is back. So the next
//! node is restarted only after this one has a new process, and all nodes have kept up with the
//! leader's log for a while. A node that merely lags or pauses has not restarted. Before each
//! restart, the cluster must also confirm that it tolerates it.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use epoch_client::{Client, v1};
use epoch_proto::health::may_stop;
use tokio::process::Command;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use super::maintenance::voters;
use crate::run::Run;
use crate::running::{RunningCluster, check_all_up};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// All nodes must keep up with the leader's log for this many polls before the next restart.
const POLLS_STEADY: usize = 8;
/// How long the command may run, and how long the node may take to return. The time allows for a
/// pod's start, or for the replay of a large log.
const RESTART_WITHIN: Duration = Duration::from_secs(600);
/// How long after the command's end the old process may still answer.
const STOP_WITHIN: Duration = Duration::from_secs(60);
/// How long the cluster may take to confirm that it tolerates a restart. An election fits into this.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// The restart command is never killed, so it can still stop a node this long after the drill has
/// ended.
pub(super) const OUTLASTS_DRILL: Duration = RESTART_WITHIN.saturating_add(STOP_WITHIN);

/// The identifier of each node's current process, by node id.
type Processes = BTreeMap<u64, String>;

/// Waits until, for [`POLLS_STEADY`] polls in a row, every node is up and has the log that the
/// leader had one poll earlier. The clients keep that log growing.
async fn steady(client: &Client) -> Result<Processes> {
    let mut polls = 0;
    let mut last = 0;
    let mut why = anyhow!("no answer");
    let polling = async {
        loop {
            sleep(POLL_INTERVAL).await;
            let in_step = client.members().await.map_err(Into::into).and_then(|now| {
                let before = std::mem::replace(&mut last, now.last);
                check_all_up(&now.members)?;
                match now
                    .members
                    .iter()
                    .find(|member| member.matched < Some(before))
                {
                    Some(member) => bail!("node {} is behind", member.id),
                    None => Ok(now.members),
                }
            });
            match in_step {
                Ok(members) if polls == POLLS_STEADY => return members,
                Ok(_) => polls += 1,
                Err(error) => (polls, why) = (0, error),
            }
        }
    };
    let members = timeout(RESTART_WITHIN, polling)
        .await
        .map_err(|_elapsed| why)?;
    let processes = members
        .into_iter()
        .map(|member| Some((member.id, member.process?)));
    processes
        .collect::<Option<_>>()
        .context("the leader does not report every node's process")
}

/// Fails unless the cluster confirms that grants go on without `node`.
async fn check_may_stop(client: &Client, node: u64) -> Result<()> {
    let begun = epoch_os::clock::boot();
    loop {
        let status = client.status().await.map_err(|error| error.to_string());
        match status.and_then(|status| may_stop(&status, node)) {
            Ok(()) => return Ok(()),
            Err(why) if epoch_os::clock::since(begun) >= CONFIRM_WITHIN => {
                bail!("it was not restarted, because {why}: see `epochctl status`")
            }
            Err(_passing) => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn expect_may_stop(run: &Run, node: u64) -> Result<()> {
    let tolerated = check_may_stop(run.client(), node).await;
    run.log.expect(
        format!("the cluster tolerates a restart of node {node}"),
        tolerated,
    )
}

/// Waits until `node` has a new process. Fails if any other node has a new process.
async fn restarted(client: &Client, node: u64, before: &Processes) -> Result<()> {
    let begun = epoch_os::clock::boot();
    loop {
        let members = client
            .members()
            .await
            .map(|answer| answer.members)
            .unwrap_or_default();
        let is_new = |member: &&v1::Member| {
            member.process.is_some() && member.process.as_ref() != before.get(&member.id)
        };
        let new: Vec<_> = members
            .iter()
            .filter(is_new)
            .map(|member| member.id)
            .collect();
        if new == [node] {
            return Ok(());
        }
        let advice = "check that the command restarts node $DRILL_NODE, and no other";
        ensure!(new.is_empty(), "the nodes {new:?} have restarted: {advice}");
        let is_up = members
            .iter()
            .any(|member| member.id == node && member.state == "up");
        ensure!(
            !is_up || epoch_os::clock::since(begun) < STOP_WITHIN,
            "its old process still runs: {advice}"
        );
        ensure!(
            epoch_os::clock::since(begun) < RESTART_WITHIN,
            "it is still down: start it"
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs the restart command. The node's id and host are passed as environment variables, so that
/// the shell never parses them as code.
async fn run_command(script: &str, member: &v1::Member) -> Result<()> {
    let host = member
        .client
        .rsplit_once(':')
        .map_or("", |(host, _port)| host);
    // Collect the output in a file, because a node that the command starts would keep a pipe open.
    let mut output = tempfile::tempfile()?;
    let mut command = Command::new("sh");
    command
        .args(["-c", script])
        .env("DRILL_NODE", member.id.to_string());
    command.env("DRILL_HOST", host.trim_matches(['[', ']']));
    command
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?);
    // The command is never killed, and Ctrl-C does not reach it, because half a restart would leave
    // the node down.
    let status = timeout(RESTART_WITHIN, command.process_group(0).status()).await;
    let status = status.context("it still runs after ten minutes")??;
    ensure!(
        status.success(),
        "it failed ({status}), and printed: {}",
        tail(&mut output)?
    );
    Ok(())
}

fn tail(file: &mut std::fs::File) -> Result<String> {
    use std::io::{Read as _, Seek as _, SeekFrom};
    const BYTES: u64 = 500;
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(BYTES),
    ))?;
    let mut bytes = Vec::new();
    file.take(BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

pub(super) async fn each_node(run: &mut Run, cluster: &RunningCluster) -> Result<()> {
    let script = cluster.restart_command.as_deref().context("no command")?;
    let members = voters(run).await?;
    let mut processes = run
        .log
        .expect("all nodes are in step", steady(run.client()).await)?;
    // Ask about every node first, so that the drill does not have to give up half-way.
    for member in &members {
        expect_may_stop(run, member.id).await?;
    }
    for member in members {
        let id = member.id;
        expect_may_stop(run, id).await?;
        run.confirm_lock().await?;
        run.log
            .fault(format!("the restart command runs for {} {id}", member.role));
        run.is_restart_pending = true;
        let ran = run_command(script, &member).await;
        run.is_restart_pending = ran.as_ref().err().is_none_or(|error| error.is::<Elapsed>());
        run.log.expect("the command succeeds", ran)?;
        let first = restarted(run.client(), id, &processes).await;
        run.is_restart_pending = false;
        let back = async {
            first?;
            let now = steady(run.client()).await?;
            // Check again, because another node may have gone down after this node came back.
            restarted(run.client(), id, &processes).await?;
            Ok(now)
        };
        processes = run.log.expect(
            format!("node {id} alone restarts, and catches up"),
            back.await,
        )?;
        run.log.healed(format!("node {id} is back"));
    }
    Ok(())
}
