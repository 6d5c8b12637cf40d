//! Finds stores that ignore conditions or check them too early, and finds out whether a store
//! expects its ETags in quotes. The probe cannot prove that a store checks conditions atomically.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use uuid::Uuid;

use super::bucket::Bucket;
use super::error::{ObjectError, ObjectResult};
use super::pointer::PROBE;
use super::race;
use super::store::{Store as _, Versioned};

/// What a store does wrong, for [`ObjectError::Unconditional`].
type StoreFault = &'static str;

pub(super) async fn run(bucket: &Bucket, folder: &str) -> ObjectResult<()> {
    // Probe with a copy of the bucket's settings. Running writes then keep sending ETags as before,
    // quoted or unquoted, until the other form has passed all checks.
    let trial = Bucket {
        unquotes_etags: Arc::default(),
        ..bucket.clone()
    };
    let path = new_path(folder);
    let found = match fault(&trial, folder, &path).await {
        Err(ObjectError::Store(message)) if message.contains("501 Not Implemented") => {
            Some("answers a conditional write with 501 Not Implemented")
        }
        found => found?,
    };
    // Ignore errors, because a writer may lack the right to delete. A sweep removes what is left.
    drop(bucket.remove(&path).await);
    if let Some(fault) = found {
        let store = bucket.name.clone();
        return Err(ObjectError::Unconditional { store, fault });
    }
    let unquotes = trial.unquotes_etags.load(Relaxed);
    bucket.unquotes_etags.store(unquotes, Relaxed);
    Ok(())
}

/// Checks conditional deletes. A delete with an outdated ETag must leave the object in place, and a
/// delete with the current ETag must remove it.
pub(super) async fn removal(bucket: &Bucket, folder: &str) -> ObjectResult<()> {
    let path = new_path(folder);
    bucket.swap(&path, None, "first".into()).await?;
    let first = read(bucket, &path).await?;
    bucket.swap(&path, Some(&first), "second".into()).await?;
    bucket.remove_if_unchanged(&path, &first).await?;
    if let Some(second) = bucket.read(&path).await? {
        bucket.remove_if_unchanged(&path, &second).await?;
        if bucket.read(&path).await?.is_none() {
            return Ok(());
        }
        drop(bucket.remove(&path).await);
    }
    Err(ObjectError::UnconditionalDelete {
        store: bucket.name.clone(),
    })
}

/// Returns the store's fault, if it has one. A write that must succeed is checked by reading it
/// back, because its answer may have been lost.
async fn fault(bucket: &Bucket, folder: &str, path: &str) -> ObjectResult<Option<StoreFault>> {
    let started = Instant::now();
    bucket.swap(path, None, "first".into()).await?;
    let write_time = started.elapsed();
    let first = read(bucket, path).await?;
    if first.version.e_tag.is_none() {
        return Ok(Some("returns no ETag"));
    }
    let mut is_replaced = false;
    let mut is_current = false;
    for unquotes in [false, true] {
        bucket.unquotes_etags.store(unquotes, Relaxed);
        is_replaced = bucket.swap(path, Some(&first), "second".into()).await?;
        is_current = read(bucket, path).await?.bytes == "second";
        if is_replaced || is_current {
            break;
        }
    }
    let missing = new_path(folder);
    let refused = || Bytes::from("refused");
    let (twice, stale, absent) = tokio::try_join!(
        bucket.swap(path, None, refused()),
        bucket.swap(path, Some(&first), refused()),
        bucket.swap(&missing, Some(&first), refused()),
    )?;
    if absent {
        drop(bucket.remove(&missing).await);
    }
    let faults = [
        (twice, "ignores If-None-Match"),
        (stale, "ignores If-Match"),
        (absent, "ignores If-Match for a missing key"),
        (!is_current && is_replaced, "serves outdated objects"),
        (!is_current, "refuses If-Match with its own ETag"),
    ];
    match faults.into_iter().find(|(found, _)| *found) {
        Some((_, fault)) => Ok(Some(fault)),
        None => fault_in_races(bucket, folder, path, write_time).await,
    }
}

async fn fault_in_races(
    bucket: &Bucket,
    folder: &str,
    path: &str,
    write_time: Duration,
) -> ObjectResult<Option<StoreFault>> {
    let replacing = race::has_two_winners(|| async {
        let old = read(bucket, path).await?;
        race::round(bucket, path, Some(&old), write_time).await
    });
    let creating = race::has_two_winners(|| async {
        let path = new_path(folder);
        let outcome = race::round(bucket, &path, None, write_time).await?;
        drop(bucket.remove(&path).await);
        Ok(outcome)
    });
    Ok(match tokio::try_join!(replacing, creating)? {
        (true, _) => Some("checks If-Match before the body has arrived, and not again"),
        (_, true) => Some("checks If-None-Match before the body has arrived, and not again"),
        (false, false) => None,
    })
}

fn new_path(folder: &str) -> String {
    format!("{folder}/{PROBE}/{}", Uuid::new_v4())
}

async fn read(bucket: &Bucket, path: &str) -> ObjectResult<Versioned> {
    bucket.read(path).await?.ok_or_else(|| {
        let store = &bucket.name;
        ObjectError::Unavailable(format!(
            "{store} does not have the probe that was just written"
        ))
    })
}
