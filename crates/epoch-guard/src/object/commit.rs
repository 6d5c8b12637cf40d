//! The loop that reads a pointer, decides, and replaces it if it is unchanged.

use std::time::Duration;

use epoch_core::{Certificate, Scope};
use futures::{StreamExt as _, stream};
use uuid::Uuid;

use super::content::Content;
use super::error::{ObjectError, ObjectResult};
use super::pointer::{
    DATA, DataName, Key, Listing, POINTER, POINTER_BYTES_MAX, REPLACED, StoredObject,
};
use super::store::{Store, Versioned};
use crate::document::{Accepted, Action, FenceDocument, stored_name};

/// How many later writes a writer whose answer was lost can look back over.
const WRITES_KEPT: usize = 256;
/// Attempts that lose to another writer. Each of them is someone's progress.
const ATTEMPTS_MAX: u64 = 500;
/// Attempts that fail although nobody else has written.
const FAILURES_MAX: u32 = 5;
/// The random pause between attempts doubles up to 2^10 ms.
const BACKOFF_DOUBLINGS: u64 = 10;
/// How many objects are marked or removed at once.
pub(super) const PARALLEL_REQUESTS: usize = 16;

/// A scope's pointer as it was read. Both parts are `None` before the scope's first certificate.
#[derive(Debug)]
pub(super) struct ReadPointer {
    stored: Option<Versioned>,
    pub(super) listing: Option<Listing>,
}

impl ReadPointer {
    pub(super) async fn of(store: &dyn Store, folder: &str) -> ObjectResult<Self> {
        let path = format!("{folder}/{POINTER}");
        let stored = twice(|| store.read(&path)).await?;
        let listing = stored
            .as_ref()
            .map(|it| Listing::parse(folder, &it.bytes))
            .transpose()?;
        Ok(Self { stored, listing })
    }

    pub(super) fn state(&self) -> Option<&FenceDocument> {
        self.listing.as_ref().map(|it| &it.state)
    }
}

/// Repeats a request once. After this process was paused, its time-out says nothing about the store.
pub(super) async fn twice<T, F>(request: impl Fn() -> F) -> ObjectResult<T>
where
    F: Future<Output = ObjectResult<T>>,
{
    match request().await {
        Err(error) if error.retryable() => request().await,
        result => result,
    }
}

/// What an admitted write does to the objects.
#[derive(Debug)]
pub(super) enum Edit<'a> {
    Put(&'a Key, StoredObject),
    Delete(&'a [Key]),
    /// For a barrier, and for a put that was not uploaded because it could not be admitted.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Commit<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) scope: &'a Scope,
    pub(super) certificate: &'a Certificate,
    pub(super) action: Action,
    pub(super) edit: Edit<'a>,
}

impl Commit<'_> {
    pub(super) async fn run(&self, mut read: ReadPointer) -> ObjectResult<Accepted> {
        let (folder, id) = (stored_name(self.scope), Uuid::new_v4());
        let path = format!("{folder}/{POINTER}");
        let unknown = |why: &dyn std::fmt::Display| ObjectError::Unknown(why.to_string());
        let (mut failures, mut may_have_landed) = (0, false);
        for attempt in 1..=ATTEMPTS_MAX {
            let decided = self
                .action
                .decide(self.scope, read.state(), self.certificate);
            let Some(next) = decided.next else {
                self.discard_upload(&read).await;
                return Ok(decided.answer?);
            };
            if decided.writes && (may_have_landed || matches!(self.edit, Edit::Nothing)) {
                return Err(unknown(&"other writes have overtaken this one"));
            }
            let (bytes, replaced) =
                self.next_pointer(&read, &next, decided.writes.then_some(id))?;
            self.mark(replaced).await;
            #[cfg(feature = "planted-bugs")]
            if epoch_lab::planted::Bug::PointerOverwritten.is_planted() {
                read.stored = self.store.read(&path).await?;
            }
            let swapped = match self
                .store
                .swap(&path, read.stored.as_ref(), bytes.into())
                .await
            {
                Err(error @ ObjectError::Unknown(_)) => return Err(error),
                Err(error) if !error.retryable() && failures == 0 => return Err(error),
                swapped => swapped,
            };
            if !matches!(swapped, Ok(true)) {
                let pause_ms = fastrand::u64(..1 << (attempt + 2).min(BACKOFF_DOUBLINGS));
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                let before = read.state().cloned();
                read = ReadPointer::of(self.store, &folder)
                    .await
                    .map_err(|it| unknown(&it))?;
                failures += u32::from(read.state() == before.as_ref());
                if failures == FAILURES_MAX {
                    let refused = || unknown(&"the store keeps refusing the pointer");
                    return Err(swapped.err().map_or_else(refused, |it| unknown(&it)));
                }
                // A request that is still on its way has the same condition as the next one.
                let Some(now) = &read.listing else { continue };
                if !(now.writes.contains(&id) || (!decided.writes && now.state == next)) {
                    let later = now.state.revision.saturating_sub(next.revision);
                    may_have_landed = later >= WRITES_KEPT as u64;
                    continue;
                }
            }
            if !decided.writes {
                self.discard_upload(&read).await;
            }
            return Ok(decided.answer?);
        }
        self.discard_upload(&read).await;
        Err(ObjectError::Unavailable(
            "too many writers share the scope".to_owned(),
        ))
    }

    /// The pointer's bytes, and the contents that it stops naming. Only a write has an id.
    fn next_pointer(
        &self,
        read: &ReadPointer,
        state: &FenceDocument,
        write: Option<Uuid>,
    ) -> ObjectResult<(Vec<u8>, Vec<DataName>)> {
        let kept = read.listing.clone().map(|it| (it.writes, it.objects));
        let (mut writes, mut objects) = kept.unwrap_or_default();
        writes.extend(write);
        writes.drain(..writes.len().saturating_sub(WRITES_KEPT));
        let (edit, revision) = (write.map(|_| &self.edit), state.revision);
        let replaced = match edit {
            Some(Edit::Put(key, object)) => Vec::from_iter(objects.insert(
                (*key).clone(),
                StoredObject {
                    revision,
                    ..*object
                },
            )),
            Some(Edit::Delete(keys)) => keys.iter().filter_map(|key| objects.remove(key)).collect(),
            Some(Edit::Nothing) | None => Vec::new(),
        };
        let bytes = serde_json::to_vec(&Listing {
            state: state.clone(),
            writes,
            objects,
        });
        let bytes = bytes.map_err(|error| ObjectError::damaged(POINTER, error))?;
        // The reserve is for intents and the fence, so that a barrier or a delete always fits.
        if matches!(edit, Some(Edit::Put(..))) && bytes.len() as u64 + (1 << 20) > POINTER_BYTES_MAX
        {
            return Err(ObjectError::Full);
        }
        Ok((bytes, replaced.iter().map(|it| it.data).collect()))
    }

    /// Before the swap, so that no sweep takes them for abandoned uploads, which get no grace.
    async fn mark(&self, replaced: Vec<DataName>) {
        let marking =
            stream::iter(replaced).for_each_concurrent(PARALLEL_REQUESTS, |data| async move {
                let path = data.path(self.scope, REPLACED);
                drop(self.store.upload(&path, &mut Content::from_bytes("")).await);
            });
        marking.await;
    }

    /// Removes the upload of a write that can no longer land, unless it landed long ago.
    async fn discard_upload(&self, read: &ReadPointer) {
        let Edit::Put(key, object) = &self.edit else {
            return;
        };
        let named = read.listing.as_ref().and_then(|it| it.objects.get(key));
        if named.is_none_or(|named| named.data != object.data) {
            drop(self.store.remove(&object.data.path(self.scope, DATA)).await);
        }
    }
}
