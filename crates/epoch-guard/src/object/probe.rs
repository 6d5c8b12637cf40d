//! Finds stores that ignore conditions. It cannot prove that a store checks them atomically.

use bytes::Bytes;
use uuid::Uuid;

use super::bucket::Bucket;
use super::error::{ObjectError, ObjectResult};
use super::pointer::PROBE;
use super::store::Store as _;

pub(super) async fn run(bucket: &Bucket, folder: &str) -> ObjectResult<()> {
    let [path, missing] = [(); 2].map(|()| format!("{folder}/{PROBE}/{}", Uuid::new_v4()));
    let found = match fault(bucket, &path, &missing).await {
        Err(ObjectError::Store(message)) if message.contains("501 Not Implemented") => {
            Some("answers a conditional write with 501 Not Implemented")
        }
        found => found?,
    };
    // A writer need not have the right to delete. A sweep removes what stays.
    drop(bucket.remove(&path).await);
    let Some(fault) = found else { return Ok(()) };
    drop(bucket.remove(&missing).await);
    Err(ObjectError::Unconditional {
        store: bucket.name.clone(),
        fault,
    })
}

/// A write that must succeed is judged by what is stored, because its answer may have been lost.
async fn fault(bucket: &Bucket, path: &str, missing: &str) -> ObjectResult<Option<&'static str>> {
    let read = || async {
        let vanished = || {
            format!(
                "{} does not have the probe that was just written",
                bucket.name
            )
        };
        bucket
            .read(path)
            .await?
            .ok_or_else(|| ObjectError::Unavailable(vanished()))
    };
    bucket.swap(path, None, "first".into()).await?;
    let first = read().await?;
    if first.version.e_tag.is_none() {
        return Ok(Some("returns no ETag"));
    }
    let is_replaced = bucket.swap(path, Some(&first), "second".into()).await?;
    let refused = || Bytes::from("refused");
    let is_current = read().await?.bytes == "second";
    let (twice, stale, absent) = tokio::try_join!(
        bucket.swap(path, None, refused()),
        bucket.swap(path, Some(&first), refused()),
        bucket.swap(missing, Some(&first), refused()),
    )?;
    let faults = [
        (twice, "ignores If-None-Match"),
        (stale, "ignores If-Match"),
        (absent, "ignores If-Match for a missing key"),
        (!is_current && is_replaced, "serves outdated objects"),
        (!is_current, "refuses If-Match with its own ETag"),
    ];
    Ok(faults
        .into_iter()
        .find_map(|(found, fault)| found.then_some(fault)))
}
