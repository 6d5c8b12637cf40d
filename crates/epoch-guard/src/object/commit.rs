//! The loop that reads a pointer, decides, and replaces it if it is unchanged.
//!
//! Invariant: the fence and the list of objects change together, in one conditional write of the
//! pointer that the decision was made on. Without the condition, a write that was decided before a
//! takeover could land after it, and lower the fence.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use epoch_core::{Certificate, Scope};
use futures::{StreamExt as _, stream};
use tokio::time::Instant;
use uuid::Uuid;

use super::content::Content;
use super::error::{ObjectError, ObjectResult};
use super::key::Key;
use super::limits::{LISTING_BYTES_MAX, PARALLEL_REQUESTS};
use super::pointer::{DATA, DataName, Listing, NOTICE, Objects, POINTER, REPLACED, StoredObject};
use super::progress::Progress;
use super::retention;
use super::store::{Store, Versioned, remove_all, twice};
use super::tree::{self, Deletion};
use crate::document::{
    Accepted, Action, FenceDocument, NOTICE_TRY, Retention, Transition, backoff, stored_name,
};

/// How many ids of recent writes a pointer keeps. If the store's answer to a write is lost, the
/// writer looks for its id in this list to learn whether the write took effect.
const WRITES_KEPT: usize = 256;
/// The most tries that a write may lose to other writers. Each lost try means that another writer
/// made progress.
const TRIES_MAX: u64 = 500;
/// The most tries that may fail although nobody else has written.
const FAILURES_MAX: u32 = 5;
/// A write stores a marker for each content that it replaces. For this long, a retry reuses the
/// markers of earlier tries. Otherwise each try might store thousands of markers between reading
/// the pointer and replacing it, and would lose every race. In return, the grace period for readers
/// of those contents can end up to this much earlier.
const MARKERS_FRESH: Duration = Duration::from_secs(60);
/// The space in a pointer that is reserved for intents and the fence, so that a barrier or a delete
/// always fits.
const RESERVE_BYTES: u64 = 1 << 20;
/// An upper bound for an object's entry in a pointer, not counting its key.
const ENTRY_BYTES_MAX: usize = 320;

/// A scope's pointer as it was read. It has no listing if the scope has not seen a certificate yet.
#[derive(Debug)]
pub(super) struct ReadPointer {
    pub(super) stored: Option<Versioned>,
    pub(super) listing: Option<Listing>,
}

impl ReadPointer {
    pub(super) async fn of(store: &dyn Store, folder: &str) -> ObjectResult<Self> {
        let path = format!("{folder}/{POINTER}");
        let mut stored = twice(|| store.read(&path)).await?;
        if stored.is_none()
            && !store
                .list(&format!("{folder}/{DATA}"))
                .await?
                .files
                .is_empty()
        {
            // Read the pointer again before reporting it as lost, because the scope's first write
            // may have begun meanwhile.
            let lost = || ObjectError::damaged(&path, "it is missing, but the scope has contents");
            stored = Some(store.read(&path).await?.ok_or_else(lost)?);
        }
        let listing = stored.as_ref().filter(|stored| stored.has_listing());
        let listing = listing
            .map(|stored| Listing::parse(folder, &stored.bytes))
            .transpose()?
            .filter(|listing| !listing.state.is_placeholder());
        Ok(Self { stored, listing })
    }

    /// Reads the scope's notice. A damaged notice counts as absent, because a notice only speeds up
    /// a takeover.
    pub(super) async fn notice(store: &dyn Store, folder: &str) -> ObjectResult<Self> {
        let path = format!("{folder}/{NOTICE}");
        let stored = twice(|| store.read(&path)).await?;
        let listing = stored
            .as_ref()
            .and_then(|stored| Listing::parse(folder, &stored.bytes).ok());
        Ok(Self { stored, listing })
    }

    /// Stores a placeholder if the scope has no pointer. Each placeholder has unique bytes, so the
    /// same pointer cannot reappear after a prune.
    pub(super) async fn create_if_missing(
        mut self,
        store: &dyn Store,
        certificate: &Certificate,
    ) -> ObjectResult<Self> {
        let folder = stored_name(certificate.scope());
        let path = format!("{folder}/{POINTER}");
        for _ in 0..FAILURES_MAX {
            if self.exists() {
                return Ok(self);
            }
            let bytes = Listing::placeholder(certificate.scope(), certificate.claims().cluster())?;
            twice(|| store.swap(&path, self.stored.as_ref(), bytes.clone())).await?;
            self = Self::of(store, &folder).await?;
        }
        Err(ObjectError::Unavailable(format!("cannot create {path}")))
    }

    fn exists(&self) -> bool {
        self.stored.as_ref().is_some_and(Versioned::has_listing)
    }

    fn bytes(&self) -> Option<&Bytes> {
        self.stored.as_ref().map(|stored| &stored.bytes)
    }

    /// Refuses a write if its keys conflict with the stored keys, or if the pointer has no room for
    /// it. This check runs before anything is uploaded.
    pub(super) fn check_put(
        &self,
        state: &FenceDocument,
        certificate: &Certificate,
        sizes: &[(&Key, u64)],
        folders: &[String],
    ) -> ObjectResult<()> {
        let none = Objects::new();
        let stored = self
            .listing
            .as_ref()
            .map_or(&none, |listing| &listing.objects);
        tree::check_folders(folders, sizes.iter().map(|&(key, _)| key), stored)?;
        // Count each key twice, because JSON's escapes can double its length.
        let added = sizes
            .iter()
            .map(|(key, _)| 2 * key.as_str().len() + ENTRY_BYTES_MAX);
        let most = self.bytes().map_or(0, Bytes::len) + added.sum::<usize>();
        if most as u64 + 2 * RESERVE_BYTES <= LISTING_BYTES_MAX {
            return Ok(());
        }
        let data = DataName::new(certificate);
        let objects = sizes
            .iter()
            .map(|&(key, size)| {
                let object = StoredObject {
                    data,
                    size,
                    sha256: [0; 32],
                    revision: 0,
                };
                (key.clone(), object)
            })
            .collect::<Objects>();
        let edit = Edit::Put(&objects, &[], &Progress::default());
        self.next_pointer(state, Some((Uuid::new_v4(), &edit)))
            .map(drop)
    }

    /// Builds the next pointer. Returns its bytes, and the contents that it no longer refers to.
    /// `write` has the id and the edit of a write, and is `None` if only the fence changes.
    fn next_pointer(
        &self,
        state: &FenceDocument,
        write: Option<(Uuid, &Edit<'_>)>,
    ) -> ObjectResult<(Bytes, Vec<DataName>)> {
        let (id, edit) = write.unzip();
        let kept = self
            .listing
            .clone()
            .map(|listing| (listing.write_ids(), listing.objects));
        let (mut writes, mut objects) = kept.unwrap_or_default();
        // A scope's first barrier gets a write id too, so that an identical pointer cannot reappear
        // after a prune.
        writes.extend(id.or_else(|| self.listing.is_none().then(Uuid::new_v4)));
        writes.drain(..writes.len().saturating_sub(WRITES_KEPT));
        let revision = state.revision;
        let replaced: Vec<StoredObject> = match edit {
            Some(Edit::Put(uploaded, folders, _)) => {
                // Check the folders again, because another write may have landed since the first
                // check.
                tree::check_folders(folders, uploaded.keys(), &objects)?;
                uploaded
                    .iter()
                    .filter_map(|(key, object)| {
                        objects.insert(
                            key.clone(),
                            StoredObject {
                                revision,
                                ..*object
                            },
                        )
                    })
                    .collect::<Vec<_>>()
            }
            Some(Edit::Delete(deletion)) => {
                let keys = deletion.select(&objects)?;
                keys.iter().filter_map(|key| objects.remove(key)).collect()
            }
            Some(Edit::Nothing) | None => Vec::new(),
        };
        let bytes = Listing::new(state.clone(), writes, objects).to_bytes()?;
        let fits = |len: usize| len as u64 + RESERVE_BYTES <= LISTING_BYTES_MAX;
        let has_room = fits(bytes.len()) || fits(bytes.len() - state.displaced_intents_bytes());
        if matches!(edit, Some(Edit::Put(..))) && !has_room {
            return Err(ObjectError::Full);
        }
        Ok((bytes, replaced.iter().map(|object| object.data).collect()))
    }

    pub(super) fn state(&self) -> Option<&FenceDocument> {
        self.listing.as_ref().map(|listing| &listing.state)
    }
}

pub(super) fn now_s() -> Option<u64> {
    UNIX_EPOCH.elapsed().ok().map(|since| since.as_secs())
}

/// What an admitted write does to the objects.
#[derive(Debug)]
pub(super) enum Edit<'a> {
    /// Stores objects. The strings are the prefixes of the folders that the write stores.
    Put(&'a Objects, &'a [String], &'a Progress),
    Delete(Deletion<'a>),
    /// Changes no object. This is used for a barrier, and for a put whose contents were not
    /// uploaded because the put could not be admitted.
    Nothing,
}

/// The contents that a write has marked as replaced, and when it first finished marking.
#[derive(Debug, Default)]
struct Marked {
    contents: BTreeSet<DataName>,
    since: Option<Instant>,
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
    /// Commits the action. Returns the answer, and how many objects this call replaced or deleted.
    pub(super) async fn run(&self, mut read: ReadPointer) -> ObjectResult<(Accepted, usize)> {
        let folder = stored_name(self.scope);
        let id = Uuid::new_v4();
        let path = format!("{folder}/{POINTER}");
        let unknown = |why: &dyn std::fmt::Display| ObjectError::Unknown(why.to_string());
        let mut failures = 0;
        let mut may_have_landed = false;
        let mut marked = Marked::default();
        let mut retention = self.retention(&read).await?;
        for try_number in 1..=TRIES_MAX {
            // Ignore the notice while an earlier request of this write may still be in flight.
            let decided = self.decide(&read, &retention, failures == 0).await?;
            let Some(next) = decided.next else {
                self.discard_upload(&read).await;
                return Ok((decided.answer?, 0));
            };
            if decided.writes && (may_have_landed || matches!(self.edit, Edit::Nothing)) {
                return Err(unknown(&"other writes have overtaken this one"));
            }
            if decided.writes && !read.exists() {
                read = read.create_if_missing(self.store, self.certificate).await?;
                retention = self.retention(&read).await?;
                continue;
            }
            let write = decided.writes.then_some((id, &self.edit));
            let pointer = read.next_pointer(&next, write);
            // Discard the upload, unless an earlier request of this write may still be in flight.
            if pointer.is_err() && failures == 0 {
                self.discard_upload(&read).await;
            }
            let (bytes, replaced) = pointer?;
            let replaced_count = replaced.len();
            self.mark(replaced, &mut marked).await;
            if try_number >= NOTICE_TRY
                && read
                    .state()
                    .is_some_and(|state| !state.is_at(self.certificate))
            {
                drop(self.raise_notice(&folder).await);
            }
            #[cfg(feature = "planted-bugs")]
            if epoch_lab::planted::Bug::PointerOverwritten.is_planted() {
                read.stored = self.store.read(&path).await?;
            }
            let swapped = match self.store.swap(&path, read.stored.as_ref(), bytes).await {
                Err(error @ ObjectError::Unknown(_)) => return Err(error),
                swapped => swapped,
            };
            if !matches!(swapped, Ok(true)) {
                tokio::time::sleep(backoff(try_number)).await;
                let before = read.bytes().cloned();
                read = ReadPointer::of(self.store, &folder)
                    .await
                    .map_err(|error| unknown(&error))?;
                if read.bytes() == before.as_ref() {
                    failures += 1;
                    match swapped {
                        Err(error) if failures == 1 && !error.retryable() => return Err(error),
                        _ if failures < FAILURES_MAX => {}
                        Err(error) => return Err(unknown(&error)),
                        Ok(_) => return Err(unknown(&"the store keeps refusing the pointer")),
                    }
                } else {
                    // The pointer has changed, so the earlier request can no longer take effect.
                    // Only now is it safe to read the retention again: a new floor would not have
                    // stopped that request.
                    let reading = self.retention(&read);
                    retention = reading.await.map_err(|error| unknown(&error))?;
                }
                // Retrying is safe: a request that is still in flight has the same condition as the
                // next one.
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
            return Ok((decided.answer?, replaced_count));
        }
        self.discard_upload(&read).await;
        Err(ObjectError::Unavailable(
            "too many writers share the scope".to_owned(),
        ))
    }

    async fn retention(&self, read: &ReadPointer) -> ObjectResult<Retention> {
        retention::read_for(self.store, &self.action, read.state()).await
    }

    async fn decide(
        &self,
        read: &ReadPointer,
        retention: &Retention,
        heeds_notice: bool,
    ) -> ObjectResult<Transition> {
        let state = read.state();
        let decided =
            self.action
                .decide_at(self.scope, state, self.certificate, retention, now_s());
        if !(heeds_notice && decided.writes && state.is_some_and(FenceDocument::is_notice_due)) {
            return Ok(decided);
        }
        let notice = ReadPointer::notice(self.store, &stored_name(self.scope)).await?;
        Ok(decided.heed(notice.state(), self.certificate))
    }

    async fn raise_notice(&self, folder: &str) -> ObjectResult<()> {
        let read = ReadPointer::notice(self.store, folder).await?;
        if let Some(next) = Action::NOTICE
            .decide(self.scope, read.state(), self.certificate)
            .next
        {
            let bytes = read.next_pointer(&next, None)?.0;
            self.store
                .swap(&format!("{folder}/{NOTICE}"), read.stored.as_ref(), bytes)
                .await?;
        }
        Ok(())
    }

    /// Marks contents as replaced. This must precede the swap, so that no sweep mistakes them for
    /// uploads that were abandoned long ago.
    async fn mark(&self, mut replaced: Vec<DataName>, marked: &mut Marked) {
        if marked
            .since
            .is_some_and(|time| time.elapsed() >= MARKERS_FRESH)
        {
            *marked = Marked::default();
        }
        replaced.retain(|data| !marked.contents.contains(data));
        let mut marking = stream::iter(replaced)
            .map(|data| async move {
                let path = data.path(self.scope, REPLACED);
                let stored = self.store.upload(&path, &mut Content::from_bytes("")).await;
                stored.map(|()| data)
            })
            .buffer_unordered(PARALLEL_REQUESTS);
        let mut failures = 0;
        // Give up after some failures, so that a store that is down does not cost one time-out per
        // content.
        while failures < PARALLEL_REQUESTS
            && let Some(result) = marking.next().await
        {
            failures += usize::from(result.is_err());
            marked.contents.extend(result.ok());
            if let Edit::Put(.., progress) = self.edit {
                progress.report(0);
            }
        }
        marked.since.get_or_insert_with(Instant::now);
    }

    /// Removes the uploads of a write that can no longer take effect. Uploads that the pointer
    /// refers to are kept, because they show that the write did take effect long ago.
    async fn discard_upload(&self, read: &ReadPointer) {
        let Edit::Put(uploaded, ..) = self.edit else {
            return;
        };
        let mut paths = Vec::new();
        for (key, object) in uploaded {
            let named = read
                .listing
                .as_ref()
                .and_then(|listing| listing.objects.get(key));
            if named.is_none_or(|named| named.data != object.data) {
                paths.push(object.data.path(self.scope, DATA));
            }
        }
        drop(remove_all(self.store, paths).await);
    }
}
