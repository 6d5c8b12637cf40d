//! Uploads the contents of one write, several at a time.
//!
//! Invariant: an upload returns objects only if every content is durable. The pointer that names
//! them is written afterwards, so a reader sees all of them or none.

use std::future::ready;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tokio::sync::Semaphore;

use super::content::Content;
use super::error::ObjectResult;
use super::limits::PARALLEL_REQUESTS;
use super::pointer::{DATA, DataName, Objects, StoredObject};
use super::progress::Progress;
use super::request::Write;
use super::source::{Source, Sources};
use super::store::{Store, remove_all};

/// An upload takes one of the [`PARALLEL_REQUESTS`] slots for every `SLOT_BYTES` bytes of its size.
const SLOT_BYTES: u64 = 4 << 20;
/// The most slots that one upload takes, so that two large uploads run at once. In S3, each of them
/// holds 40 MiB.
const UPLOAD_SLOTS_MAX: u32 = 8;

#[derive(Debug)]
pub(super) struct Upload<'a> {
    /// The store to upload to. If it is `None`, nothing is uploaded, and only the contents' lengths
    /// and digests are computed.
    pub(super) store: Option<&'a dyn Store>,
    pub(super) write: &'a Write<'a>,
    pub(super) progress: &'a Arc<Progress>,
}

impl Upload<'_> {
    /// Uploads all sources. After a failure, it removes what it has stored.
    pub(super) async fn run(&self, sources: Sources) -> ObjectResult<Objects> {
        let slots = Semaphore::new(PARALLEL_REQUESTS);
        let mut running = stream::iter(sources)
            .take_while(|_| ready(!self.progress.is_stopped()))
            .map(|(key, source)| {
                let slots = &slots;
                async move { (key, self.one(source, slots).await) }
            })
            .buffer_unordered(PARALLEL_REQUESTS);
        let mut objects = Objects::new();
        let mut failure = None;
        // After a failure, wait for the other uploads to stop. A dropped upload could arrive after
        // the cleanup.
        while let Some((key, (object, result))) = running.next().await {
            objects.insert(key, object);
            if let Err(error) = result {
                self.progress.stop();
                failure.get_or_insert(error);
            }
        }
        let Some(error) = failure else {
            return Ok(objects);
        };
        if let Some(store) = self.store {
            drop(remove_all(store, data_paths(self.write, &objects)).await);
        }
        Err(error)
    }

    async fn one(&self, source: Source, slots: &Semaphore) -> (StoredObject, ObjectResult<()>) {
        let wanted = u32::try_from(source.size().div_ceil(SLOT_BYTES)).unwrap_or(u32::MAX);
        let _slots = slots.acquire_many(wanted.clamp(1, UPLOAD_SLOTS_MAX)).await;
        let mut content = source.into_content();
        content.progress = Some(Arc::clone(self.progress));
        let data = DataName::new(self.write.certificate);
        let path = data.path(self.write.scope, DATA);
        let result = match self.store {
            Some(store) => store.upload(&path, &mut content).await,
            None => read_to_end(&mut content).await,
        };
        self.progress.report(0);
        let (size, sha256) = content.measured();
        let object = StoredObject {
            data,
            size,
            sha256,
            revision: 0,
        };
        (object, result)
    }
}

async fn read_to_end(content: &mut Content) -> ObjectResult<()> {
    while content.next().await?.is_some() {}
    Ok(())
}

pub(super) fn data_paths(write: &Write<'_>, objects: &Objects) -> Vec<String> {
    let path = |object: &StoredObject| object.data.path(write.scope, DATA);
    objects.values().map(path).collect()
}
