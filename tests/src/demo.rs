//! The demo: on real processes, a resource refuses the late write of a paused holder.

pub mod mail_tool;
mod tool_call;

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{Certificate, Reason, RequestId, Scope};
use epoch_guard::sqlite::{SqliteGuard, WriteError};
use epoch_lab::{AdmissionKind, CallSpan, Recording};
use tokio::process::Command;

pub use self::tool_call::late_tool_call;
use crate::agent::{Agent, EXIT_SUPERSEDED};
use crate::binaries::binary;
use crate::clock::{boot, boot_ns, since, unix_ms};
use crate::cluster::{Cluster, LeaderChange, text};
use crate::eventually;
use crate::report::{Byline, Reports, pinned_guard};

/// The shortest TTL that safely outlasts a failover. Each scene waits this long for an expiry.
const TTL: &str = "4s";

/// Prints an event, with the time since the first one.
fn narrate(event: impl Display) {
    static START: LazyLock<Duration> = LazyLock::new(boot);
    println!("{:4.1} s  {event}", since(*START).as_secs_f64());
}

/// Starts a cluster and plays the late write, or all four scenes. Fails if a promise breaks.
pub async fn run(all_scenes: bool) -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let leader = cluster.leader().await?;
    narrate(format!("three nodes are up, and node {leader} leads"));
    late_write(&mut cluster).await?;
    if all_scenes {
        early_write_without_barrier(&cluster).await?;
        early_write_with_barrier(&cluster).await?;
        late_tool_call(&cluster).await?;
    }
    cluster.unharmed()
}

/// Holder A stalls and loses its scope to holder B. A resumes after B's write and a failover, and
/// its write is refused.
pub async fn late_write(cluster: &mut Cluster) -> Result<()> {
    let mut scene = Scene::new(cluster, "reports/research-note").await?;
    let a = scene.stalled_holder(cluster).await?;
    let mut b = scene.holder(cluster, "agent-b", false).await?;
    scene.writes_and_exits(&mut b).await?;

    let old = cluster.leader().await?;
    let new = cluster.change_leader(LeaderChange::Kill).await?;
    narrate(format!(
        "the leader is killed (SIGKILL), and node {new} takes over"
    ));
    let mut c = scene.holder(cluster, "agent-c", false).await?;
    // Compare the term and the leader together, because two nodes can lead in one term, one after
    // the other.
    let [of_b, of_c] = [&b, &c].map(|holder| holder.certificate.fence().position);
    ensure!((of_c.term, of_c.leader) > (of_b.term, of_b.leader) && of_c.leader != old);
    scene.writes_and_exits(&mut c).await?;
    scene.resumes_and_is_refused(a).await?;

    cluster.start_all().await?;
    cluster.agreed().await?;
    scene.check(&c)
}

/// Holder A's late write reaches the resource before holder B's first write, and is admitted. After
/// B's write, A is refused.
pub async fn early_write_without_barrier(cluster: &Cluster) -> Result<()> {
    narrate("-- The other order, without a barrier");
    let mut scene = Scene::new(cluster, "reports/no-barrier").await?;
    let mut a = scene.stalled_holder(cluster).await?;
    let mut b = scene.holder(cluster, "agent-b", false).await?;

    narrate("agent-a wakes up (SIGCONT), and sends its late write");
    a.agent.resume()?;
    scene.writes(&mut a).await?;
    narrate("that write was NOT refused: the resource has not seen agent-b's epoch yet");
    ensure!(a.agent.step("lost").await?["reason"] == "SESSION_EXPIRED");
    ensure!(a.agent.exited().await?.code() == Some(EXIT_SUPERSEDED.into()));
    narrate("agent-a learns that its session has expired, and exits");

    scene.writes_and_exits(&mut b).await?;
    let byline = Byline("agent-a", a.epoch);
    match scene
        .reports
        .write(&scene.guard, &scene.scope, &a.token, byline)
    {
        Err(WriteError::Guard(error)) if error.reason() == Reason::EpochSuperseded => {
            narrate(format!("another write by agent-a is now {error}"));
        }
        other => bail!("a write by agent-a after agent-b's: {other:?}"),
    }
    scene.check(&b)
}

/// Holder A's late write again comes before holder B's first write, but B raises the fence right
/// after its acquire. A's write is refused.
pub async fn early_write_with_barrier(cluster: &Cluster) -> Result<()> {
    narrate("-- The other order, with a barrier");
    let mut scene = Scene::new(cluster, "reports/barrier").await?;
    let a = scene.stalled_holder(cluster).await?;
    let mut b = scene.holder(cluster, "agent-b", true).await?;
    scene.resumes_and_is_refused(a).await?;
    ensure!(scene.reports.byline(&scene.scope)?.is_none());
    scene.writes_and_exits(&mut b).await?;
    scene.check(&b)
}

/// Builds the command that starts an agent. The caller adds the arguments that name the resource.
fn agent_command(cluster: &Cluster, name: &str, scope: &str) -> Result<Command> {
    let mut command = Command::new(binary("report-agent")?);
    command.args(["--holder", name, "--scope", scope, "--ttl", TTL]);
    command.arg("--endpoints").arg(cluster.endpoints());
    command.arg("--pin").arg(cluster.pin()?.to_string());
    Ok(command)
}

/// One scope, and the SQLite file that its holders write to.
struct Scene {
    scope: Scope,
    database: PathBuf,
    reports: Reports,
    guard: SqliteGuard,
    recording: Recording,
    last_epoch: Option<u64>,
}

/// A `report-agent` process and its grant.
struct ReportAgent {
    agent: Agent,
    token: String,
    certificate: Arc<Certificate>,
    epoch: u64,
}

impl Scene {
    async fn new(cluster: &Cluster, scope: &str) -> Result<Self> {
        let database = cluster.path().join(scope.replace('/', "-") + ".sqlite");
        Ok(Self {
            scope: scope.parse()?,
            reports: Reports::create(&database)?,
            database,
            guard: pinned_guard(cluster.library_client()?, cluster.pin()?)
                .await?
                .1,
            recording: Recording::default(),
            last_epoch: None,
        })
    }

    /// Starts an agent, and waits until it holds the scope and is about to write.
    async fn holder(
        &mut self,
        cluster: &Cluster,
        name: &str,
        barrier: bool,
    ) -> Result<ReportAgent> {
        let scope = &self.scope;
        let sent_ns = boot_ns();
        let mut command = agent_command(cluster, name, scope.as_str())?;
        command.arg("--database").arg(&self.database);
        command.args(barrier.then_some("--barrier"));
        let mut agent = Agent::run(name, command)?;

        let step = agent.step("acquired").await?;
        let span = CallSpan {
            sent_ns,
            returned_ns: boot_ns(),
        };
        let token = text(&step, "certificate")?.to_owned();
        let certificate = self.guard.verifier().verify(&token, unix_ms())?;
        let holder = certificate.grant().map(|grant| grant.holder.as_str());
        ensure!(holder == Some(name) && certificate.scope() == scope);
        // The acquire is the session's first request.
        let session = text(&step, "session_id")?.parse()?;
        let request_id = RequestId::new(1)?;
        self.recording
            .acquired(&certificate, session, request_id, span);
        let epoch = certificate.epoch().get();
        let earlier = self.last_epoch.replace(epoch);
        ensure!(Some(epoch) > earlier, "epoch {epoch} follows {earlier:?}");
        let remark = earlier.map_or("", |_| ", which is higher");
        narrate(format!("{name} holds {scope} at epoch {epoch}{remark}"));
        if barrier {
            ensure!(agent.step("barrier").await?["raised"] == true);
            self.recording
                .admitted(&certificate, AdmissionKind::Barrier);
            narrate(format!("{name} raised the fence before any write"));
        }
        agent.step("ready").await?;
        Ok(ReportAgent {
            agent,
            token,
            certificate,
            epoch,
        })
    }

    /// Starts agent A, pauses it before its write, and waits until its session has expired.
    async fn stalled_holder(&mut self, cluster: &Cluster) -> Result<ReportAgent> {
        let a = self.holder(cluster, "agent-a", false).await?;
        a.agent.pause().await?;
        narrate("agent-a stalls (SIGSTOP) just before its write");
        let client = cluster.leader_client().await?;
        eventually!(client.scope(self.scope.as_str()).await?["held"] == false);
        narrate("agent-a's lease has expired");
        Ok(a)
    }

    /// Resumes agent A. The resource must refuse and record its write, and the agent must exit.
    async fn resumes_and_is_refused(&mut self, mut a: ReportAgent) -> Result<()> {
        narrate("agent-a wakes up (SIGCONT), and sends its late write");
        a.agent.resume()?;
        a.agent.tell("write").await?;
        let refused = a.agent.step("refused").await?;
        ensure!(refused["reason"] == "EPOCH_SUPERSEDED", "{refused}");
        let reason = text(&refused, "reason")?;
        narrate(format!("the database REFUSES it: {reason}"));
        ensure!(a.agent.exited().await?.code() == Some(EXIT_SUPERSEDED.into()));
        let refusal = SqliteGuard::refusals(&self.reports.connection, 1)?.pop();
        let refusal = refusal.context("the refusal was not recorded")?;
        ensure!(refusal.reason == "EPOCH_SUPERSEDED" && refusal.epoch == Some(a.epoch));
        ensure!(refusal.holder.as_deref() == Some("agent-a"));
        Ok(())
    }

    async fn writes(&mut self, holder: &mut ReportAgent) -> Result<()> {
        holder.agent.tell("write").await?;
        holder.agent.step("written").await?;
        self.recording
            .admitted(&holder.certificate, AdmissionKind::Write);
        let name = holder.agent.holder();
        narrate(format!("{name} writes the report to a SQLite database"));
        Ok(())
    }

    async fn writes_and_exits(&mut self, holder: &mut ReportAgent) -> Result<()> {
        self.writes(holder).await?;
        ensure!(holder.agent.step("released").await?["released"] == true);
        ensure!(holder.agent.exited().await?.success());
        Ok(())
    }

    /// Checks the promises, and that the fence and the report are those of the `last` holder.
    fn check(&self, last: &ReportAgent) -> Result<()> {
        self.recording.check()?;
        let fence = SqliteGuard::fence(&self.reports.connection, &self.scope)?;
        ensure!(fence.map(|fence| fence.epoch.get()) == Some(last.epoch));
        let byline = (last.agent.holder().to_owned(), last.epoch);
        ensure!(self.reports.byline(&self.scope)? == Some(byline));
        let bypass = "UPDATE report SET author = 'nobody'";
        ensure!(self.reports.connection.execute(bypass, []).is_err());
        narrate(format!("the report is still {}'s", last.agent.holder()));
        Ok(())
    }
}
