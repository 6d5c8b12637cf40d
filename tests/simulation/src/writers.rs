//! How the library's workers write the records of their grants.

use std::time::Duration;

use epoch_client::{Client, Error, Grant, RecordOptions};
use epoch_proto::v1;
use futures::future::{join, join_all};
use tokio::time::timeout;

use crate::network::Network;
use crate::scenario::Work;
use crate::writes::{Effect, Writer};
use crate::{Millis, recording};

/// A worker stops writing this long after its first write under a grant, so that scopes still
/// change hands on a slow cluster.
const BEGUN_WITHIN: Millis = 1_000;

/// Writes the grant's record a random number of times. `helper` is a second process that writes
/// under the same grant.
pub(crate) async fn write_records(network: &Network, grant: &Grant, helper: &Client, work: Work) {
    let until = work.writes_until.min(network.now() + BEGUN_WITHIN);
    for _ in 0..fastrand::u64(0..=work.writes) {
        if network.now() >= until || grant.is_lost() {
            return;
        }
        match fastrand::u8(0..12) {
            0 => drop(join_all([(); 3].map(|()| as_holder(grant))).await),
            1 => drop(
                join(
                    as_holder(grant),
                    write_through(helper, grant, Writer::Helper),
                )
                .await,
            ),
            2 => write_through(helper, grant, Writer::Helper).await,
            3 => {
                let patience = Duration::from_millis(fastrand::u64(0..4));
                let _abandoned = timeout(patience, as_holder(grant)).await;
            }
            _ => as_holder(grant).await,
        }
    }
}

async fn as_holder(grant: &Grant) {
    let options = RecordOptions::default();
    let write = async |effect| match effect {
        Effect::Put(number) => {
            let written = grant.put_record(number.to_le_bytes(), options).await?;
            Ok(written.revision)
        }
        Effect::Delete => Ok(grant.delete_record(options).await?.revision),
    };
    let effect = match fastrand::u8(0..6) {
        0 => Effect::Delete,
        _ => Effect::Put(fastrand::u64(..)),
    };
    recorded(grant, Writer::Holder, effect, Box::pin(write(effect))).await;
}

/// Writes the record once, under the epoch that the grant has now. `Grant::put_record` might follow
/// a step to another epoch, and the recording would not know which.
pub(crate) async fn write_through(helper: &Client, grant: &Grant, writer: Writer) {
    let number = fastrand::u64(..);
    let request = v1::PutRecordRequest {
        scope: grant.scope().to_string(),
        epoch: grant.epoch().get(),
        session_id: grant.session().id().to_string(),
        value: number.to_le_bytes().into(),
        ..v1::PutRecordRequest::default()
    };
    let write = Box::pin(async { Ok(helper.record_put(request).await?.revision) });
    recorded(grant, writer, Effect::Put(number), write).await;
}

async fn recorded(
    grant: &Grant,
    writer: Writer,
    effect: Effect,
    write: impl Future<Output = Result<u64, Error>>,
) {
    let key = (grant.scope().clone(), grant.epoch());
    let call = recording::with(|recording| recording.writes.begin(&key, writer, effect));
    let result = write.await;
    recording::with(|recording| match result {
        Ok(revision) => {
            recording.reach(&format!("a record write by the {writer:?}"));
            recording.writes.answer(&key, call, revision);
        }
        Err(_) => recording.failed_calls += 1,
    });
}
