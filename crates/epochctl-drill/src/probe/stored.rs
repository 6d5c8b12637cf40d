//! Is the fence kept in the store? Then a second instance of the service knows it, the service
//! knows it after a crash, and it is still there at the end of the drill.

use std::time::Duration;

use anyhow::Result;
use epoch_lab::{Mistake, Question};
use rustix::process::Signal;
use tokio::time::{Instant, timeout};

use super::checked::{Checked, Miss};
use super::examiner::{Examiner, late_write_of, refusal_of};
use super::instances::Instance;
use super::late_write::Takeover;
use super::rightful::write_once_ready;

const QUESTION: Question = Question::Stored;
/// How often A tries its late write, because a service may have several processes.
const LATE_WRITES: usize = 4;
/// How long the drill waits for an answer from a service whose start command is paused.
const PAUSED_ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Where the drill can send requests that share nothing but the store.
pub(super) enum Spread {
    /// There is no service, and each command is a process of its own.
    Commands,
    /// Two instances of the service run.
    Instances,
    /// Nowhere, for this reason.
    Nowhere(String),
}

/// Takeovers that the resource must still know later.
pub(super) struct Earlier {
    takeovers: Checked<Vec<Takeover>>,
    at: Instant,
}

/// Lets the check go on only if the drill runs the resource's service.
fn demand_service(examiner: &Examiner<'_>) -> Checked<()> {
    let is_running = examiner.commands.instances.is_running(Instance::First);
    if is_running && !examiner.commands.resource.is_direct {
        Ok(())
    } else if examiner.is_direct {
        let why = match examiner.commands.resource.is_direct {
            true => "--no-service says that the commands reach the store directly",
            false => "without --start-command, all that the commands call counts as the store",
        };
        Err(Miss::Skipped(why.to_owned()))
    } else {
        let why = "the drill does not run your service. Give a --start-command that runs it in the \
                   foreground, or --no-service if the commands reach the store directly";
        Err(Miss::Untested(why.to_owned()))
    }
}

/// Whether `instance` accepts a scope's first write.
async fn answers(examiner: &Examiner<'_>, instance: Instance) -> Result<bool> {
    let (grant, value) = (examiner.new_grant().await?, examiner.new_value());
    let write = examiner
        .commands
        .send(instance, &grant.scope, &grant.certificate, Some(&value));
    Ok(write.await?.is_accepted)
}

/// Starts `instance`, and waits until the first instance reads what it writes. If that fails, the
/// resource may well be right, as one that locks its data folder.
async fn start(examiner: &Examiner<'_>, instance: Instance, otherwise: &str) -> Checked<()> {
    let instances = &examiner.commands.instances;
    examiner.commands.start(instance)?;
    let seen = match write_once_ready(examiner, instance).await {
        Err(Miss::Refused(seen) | Miss::Wrong(_, seen)) => seen,
        Err(Miss::Error(error)) if instances.check().is_err() => format!("{error:#}"),
        ready => return ready,
    };
    instances.stop(instance, Signal::TERM).await;
    Err(Miss::Untested(format!("{otherwise}: {seen}")))
}

/// Lets A write through `instance`, and B take over through the first instance: on one scope by a
/// write, and on another by a barrier.
async fn take_over(examiner: &Examiner<'_>, instance: Instance) -> Checked<Vec<Takeover>> {
    examiner.demand_basics()?;
    let has_barrier =
        examiner.commands.resource.barrier.is_some() && !examiner.has(Mistake::BarrierIneffective);
    let mut takeovers = Vec::new();
    for is_barrier in [false].into_iter().chain(has_barrier.then_some(true)) {
        let old = examiner.new_grant().await?;
        examiner.write_rightly_at(instance, &old).await?;
        let new = examiner.holder.acquire(&old.scope).await?;
        if is_barrier {
            let reply = examiner
                .commands
                .barrier(&new.scope, &new.certificate)
                .await?;
            if !reply.is_accepted {
                return Err(Miss::Refused(refusal_of(&new, &reply)));
            }
        } else {
            examiner.write_rightly(&new).await?;
        }
        takeovers.push((old, new));
    }
    Ok(takeovers)
}

/// Checks that `instance` refuses A. It must then accept B, so the refusals came from the fence.
async fn holds(
    examiner: &Examiner<'_>,
    instance: Instance,
    takeovers: &[Takeover],
    mistake: Mistake,
) -> Checked<()> {
    for (old, new) in takeovers {
        for _ in 0..LATE_WRITES {
            let value = examiner.new_value();
            let write =
                examiner
                    .commands
                    .send(instance, &old.scope, &old.certificate, Some(&value));
            if write.await?.is_accepted {
                return Err(Miss::Wrong(mistake, late_write_of(old, new)));
            }
        }
        examiner.write_rightly_at(instance, new).await?;
    }
    Ok(())
}

async fn start_second(examiner: &Examiner<'_>) -> Checked<()> {
    demand_service(examiner)?;
    examiner.demand_basics()?;
    if answers(examiner, Instance::Second).await? {
        let why = "the drill cannot run a second instance, because the commands ignore \
                   $DRILL_PORT. Use it as the service's port in every command";
        return Err(Miss::Untested(why.to_owned()));
    }
    examiner.log.step("a second instance starts");
    let otherwise = "a second instance does not work on the same store";
    start(examiner, Instance::Second, otherwise).await
}

/// Starts a second instance and checks it. That instance keeps running for the races.
pub(super) async fn second_instance(examiner: &Examiner<'_>) -> Result<Spread> {
    let started = start_second(examiner).await;
    let spread = match &started {
        Ok(()) => Spread::Instances,
        Err(Miss::Skipped(_)) => Spread::Commands,
        Err(Miss::Untested(why)) => Spread::Nowhere(why.clone()),
        Err(_) => Spread::Nowhere("the second instance has failed".to_owned()),
    };
    let checked = async {
        started?;
        let takeovers = take_over(examiner, Instance::Second).await?;
        holds(
            examiner,
            Instance::Second,
            &takeovers,
            Mistake::FenceInMemory,
        )
        .await?;
        Ok(String::new())
    };
    let what = "after B has reached one instance, another instance refuses A";
    examiner.note(QUESTION, what, checked.await)?;
    Ok(spread)
}

impl Earlier {
    pub(super) async fn prepare(examiner: &Examiner<'_>) -> Self {
        Self {
            takeovers: take_over(examiner, Instance::First).await,
            at: Instant::now(),
        }
    }

    pub(super) async fn ask(self, examiner: &Examiner<'_>) -> Result<()> {
        let checked = async {
            let takeovers = self.takeovers?;
            let age_s = self.at.elapsed().as_secs();
            let mistake = examiner.unless(Mistake::FenceInMemory, Mistake::FenceForgotten);
            holds(examiner, Instance::First, &takeovers, mistake).await?;
            Ok(format!(
                "after {age_s} s; the drill cannot see a later expiry"
            ))
        };
        let what = "A is still refused after writes to many other scopes";
        examiner.note(QUESTION, what, checked.await).map(drop)
    }
}

/// Stops both instances, and starts the first one again. Returns whether the resource still works.
pub(super) async fn restart(examiner: &Examiner<'_>) -> Result<bool> {
    let instances = &examiner.commands.instances;
    let was_running = instances.is_running(Instance::First);
    let what = "after a restart of the service, A is still refused";
    examiner.note(QUESTION, what, across_restart(examiner).await)?;
    Ok(!was_running || instances.is_running(Instance::First))
}

async fn across_restart(examiner: &Examiner<'_>) -> Checked {
    demand_service(examiner)?;
    let instances = &examiner.commands.instances;
    let takeovers = take_over(examiner, Instance::First).await?;
    let scope = &takeovers[0].1.scope;
    let value = examiner.read(scope).await?;
    // If the service answers while its start command is paused, that command is only a client, like
    // `docker run`. It passes SIGTERM on, but SIGKILL would leave the service running.
    instances.signal(Signal::STOP);
    let (signal, name) = match timeout(PAUSED_ANSWER_WITHIN, examiner.try_read(scope)).await {
        Ok(Ok((Some(_), _))) => (Signal::TERM, "SIGTERM"),
        _ => (Signal::KILL, "SIGKILL"),
    };
    examiner.log.step("the service is restarted");
    tokio::join!(
        instances.stop(Instance::First, signal),
        instances.stop(Instance::Second, Signal::TERM)
    );
    if answers(examiner, Instance::First).await? {
        return Err(Miss::Untested(format!(
            "the service still answers after {name} has ended --start-command. That command must \
             run it in the foreground"
        )));
    }
    start(examiner, Instance::First, "the service did not start again").await?;
    if examiner.try_read(scope).await?.0 != value {
        return Err(Miss::Untested(format!(
            "the restart has lost the value of {scope}. The store must outlive the service, and \
             --start-command must not empty it"
        )));
    }
    holds(
        examiner,
        Instance::First,
        &takeovers,
        Mistake::FenceInMemory,
    )
    .await?;
    Ok(format!("the drill stopped it with {name}"))
}
