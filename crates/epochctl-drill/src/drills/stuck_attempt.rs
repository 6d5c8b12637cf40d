//! In this drill, a job's attempts arrive out of order, and hang while they keep renewing their
//! leases. Meanwhile, leaders are killed.
//!
//! The attempts open their sessions in the order 1, 3, 2, 5, 4. No lease runs out, so only a
//! replacement frees a scope.

use anyhow::{Result, bail, ensure};
use epoch_client::v1;
use epoch_core::{AttemptNumber, Reason, Scope, Task, TaskAttempt};

use crate::caller::{Caller, HeldGrant, RecordedSession, refusal};
use crate::launcher::wait;
use crate::own::OwnCluster;
use crate::resource::Resource;
use crate::run::Run;

/// A task, and the scope that its attempts take.
struct Job {
    caller: Caller,
    task: Task,
    scope: Scope,
}

/// An attempt that has got its job's scope.
struct Worker {
    number: u64,
    session: RecordedSession,
    grant: HeldGrant,
}

pub(super) async fn run(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let mut resource = Resource::sqlite(run)?;
    let job = Job::new(run, "job")?;
    let neighbour = Job::new(run, "other-job")?.begin().await?;
    let first = job.begin().await?;
    resource
        .write_expecting(&first.session, &first.grant, None)
        .await?;
    let log = &run.log;

    log.fault("attempt 1 hangs but renews, and the job is delivered again");
    // A second session of attempt 1 waits for a scope that becomes free only after the attempt is
    // replaced.
    let waiter = job.open(1).await?;
    let waiting = async {
        let waited = waiter
            .acquire(&neighbour.grant.scope, 1, Some(wait::BOUND / 2))
            .await;
        log.expect(
            "the wait of attempt 1 ends without a grant",
            refused(waited, Reason::SessionExpired),
        )
    };
    let retrying = async {
        until_queued(run, &neighbour.grant.scope).await?;
        let third = job.replace(&first, 3, &mut resource).await?;
        log.expect(
            "another task keeps its session",
            neighbour.session.keepalive().await,
        )?;
        neighbour.session.close().await?;
        Ok(third)
    };
    let ((), third) = tokio::try_join!(Box::pin(waiting), Box::pin(retrying))?;
    let late = refused(job.open(2).await, Reason::AttemptReplaced);
    log.expect("attempt 2 arrives last, and is refused", late)?;
    log.healed("attempts 1 and 2 have stopped");

    let leader = kill_leader(run, own).await?;
    let fifth = job.replace(&third, 5, &mut resource).await?;
    fifth.session.close().await?;
    own.recover(format!("node {leader} is back")).await?;

    let leader = kill_leader(run, own).await?;
    let late = refused(job.open(4).await, Reason::AttemptReplaced);
    log.expect(
        "the next leader refuses attempt 4, although attempt 5 has finished",
        late,
    )?;
    own.recover(format!("node {leader} is back")).await
}

impl Job {
    fn new(run: &mut Run, name: &str) -> Result<Self> {
        let scope = run.new_scope(name)?;
        Ok(Self {
            caller: run.caller.clone(),
            task: scope.as_str().parse()?,
            scope,
        })
    }

    async fn open(&self, number: u64) -> Result<RecordedSession> {
        let attempt = TaskAttempt {
            task: self.task.clone(),
            number: AttemptNumber::new(number)?,
        };
        self.caller.open_as(wait::BOUND, Some(attempt)).await
    }

    async fn begin(&self) -> Result<Worker> {
        let session = self.open(1).await?;
        let grant = session.acquire(&self.scope, 1, None).await?;
        Ok(Worker {
            number: 1,
            session,
            grant,
        })
    }

    /// Attempt `number` takes over from `stuck`, which sends a keepalive both before and after the
    /// new attempt's open.
    async fn replace(
        &self,
        stuck: &Worker,
        number: u64,
        resource: &mut Resource,
    ) -> Result<Worker> {
        let log = &self.caller.log;
        let old = stuck.number;
        log.expect(
            format!("attempt {old} is still renewed"),
            stuck.session.keepalive().await,
        )?;
        let session = self.open(number).await?;
        let (renewed, granted) = tokio::join!(
            stuck.session.keepalive(),
            session.acquire(&self.scope, 1, None)
        );
        let ended = refused(renewed, Reason::SessionExpired);
        log.expect(format!("attempt {number} ends attempt {old}"), ended)?;
        let grant = log.expect("it gets the scope without waiting", granted)?;

        resource.barrier(&grant).await?;
        let late = resource
            .write_expecting(&stuck.session, &stuck.grant, Some(Reason::EpochSuperseded))
            .await;
        log.expect(
            format!("after its barrier, the write of attempt {old} is refused"),
            late,
        )?;
        resource.write_expecting(&session, &grant, None).await?;
        Ok(Worker {
            number,
            session,
            grant,
        })
    }
}

fn refused<T>(result: Result<T>, reason: Reason) -> Result<()> {
    match result {
        Ok(_) => bail!("the call succeeded"),
        Err(error) if refusal(&error) == Some(reason) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn until_queued(run: &Run, scope: &Scope) -> Result<()> {
    let request = v1::GetRequest {
        scope: scope.to_string(),
        queue_limit: 0,
    };
    wait::until("attempt 1 waits", async || {
        let state = run.client().get(request.clone()).await?;
        ensure!(state.waiting > 0, "the queue is empty");
        Ok(())
    })
    .await
}

async fn kill_leader(run: &Run, own: &mut OwnCluster) -> Result<u64> {
    let (_, leader) = own.leadership_among(&own.ids()).await?;
    run.log.fault(format!("leader {leader} is killed"));
    own.kill(leader)?;
    Ok(leader)
}
