//! In this drill, holder A stalls and loses its scopes to B. Then A wakes up and writes, in every
//! order.

use std::time::Duration;

use anyhow::Result;
use epoch_core::Reason;
use tokio_util::sync::CancellationToken;

use crate::launcher::wait;
use crate::load::renew;
use crate::resource::Resource;
use crate::run::Run;

const STALLED_TTL: Duration = Duration::from_secs(3);
const LATE: Option<Reason> = Some(Reason::EpochSuperseded);

pub(super) async fn sqlite(run: &mut Run) -> Result<()> {
    let resource = Resource::sqlite(run)?;
    every_order(run, resource).await
}

pub(super) async fn postgres(run: &mut Run) -> Result<()> {
    let resource = Box::pin(Resource::postgres(run)).await?;
    every_order(run, resource).await
}

pub(super) async fn gateway(run: &mut Run) -> Result<()> {
    let resource = Box::pin(Resource::gateway(run)).await?;
    every_order(run, resource).await
}

async fn every_order(run: &mut Run, mut resource: Resource) -> Result<()> {
    let b = run.caller.open(wait::BOUND).await?;
    let a = run.caller.open(STALLED_TTL).await?;
    let stall = CancellationToken::new();
    let first_writes = async {
        let mut grants = Vec::new();
        for (request_id, order) in (1..).zip(["new-first", "old-first", "barrier", "race"]) {
            grants.push(a.acquire(&run.new_scope(order)?, request_id, None).await?);
        }
        // A new gateway checks a grant with the cluster at the grant's first write. After these
        // first writes, only the gateway's fence decides.
        for grant in &grants {
            resource.write_expecting(&a, grant, None).await?;
        }
        stall.cancel();
        Ok(grants)
    };
    let (stale, ()) = tokio::try_join!(first_writes, renew(a.clone(), stall.clone()))?;
    run.log.fault("holder A stalls, and B waits for its scopes");
    let mut pairs = Vec::new();
    for (request_id, old) in (1..).zip(stale) {
        pairs.push((
            b.acquire(&old.scope, request_id, Some(wait::BOUND / 2))
                .await?,
            old,
        ));
    }
    let log = &run.log;

    let (new, old) = &pairs[0];
    resource.write_expecting(&b, new, None).await?;
    let late = resource.write_expecting(&a, old, LATE).await;
    log.expect("after B's write, A's is refused", late)?;

    let (new, old) = &pairs[1];
    let early = resource.write_expecting(&a, old, None).await;
    log.expect(
        "before B's write, A's is still admitted, as documented",
        early,
    )?;
    resource.write_expecting(&b, new, None).await?;
    let late = resource.write_expecting(&a, old, LATE).await;
    log.expect("B then overwrites it, and A's next write is refused", late)?;

    let (new, old) = &pairs[2];
    resource.barrier(new).await?;
    let late = resource.write_expecting(&a, old, LATE).await;
    log.expect(
        "after B's barrier, A's write is refused although B has not written",
        late,
    )?;

    let (new, old) = &pairs[3];
    let raced = resource.race((&b, new), (&a, old)).await;
    log.expect(
        "a write of A that begins during B's transaction is refused",
        raced,
    )?;
    log.healed("holder A has stopped");
    b.close().await
}
