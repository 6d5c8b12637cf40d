//! The guard's operations.

use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Certificate, ClusterId, PayloadDigest, Scope};
use object_store::ObjectStore;
use object_store::path::Path;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::batch::{AcceptedBatch, Batch};
use super::bucket::Bucket;
use super::commit::{Commit, Edit, ReadPointer, now_s};
use super::content::Content;
use super::download::Download;
use super::error::ObjectError;
use super::key::{Key, folder_prefix};
use super::location::Location;
use super::pointer::{DATA, Listing, Objects, POINTER};
use super::progress::Progress;
use super::prune;
use super::reader::Reader;
use super::repair;
use super::request::Write;
use super::retention::{self, RETENTION_FOLDER};
use super::save::{self, SavedFolder};
use super::source::{Source, Sources};
use super::store::{remove_all, twice};
use super::sweep::{self, Swept};
use super::tree::Deletion;
use super::upload::{Upload, data_paths};
use crate::document::{Accepted, Action, IntentLifetime, Prune, Pruned, Retention, stored_name};
use crate::repair::{Ahead, FenceHeight, Scan};

/// How long the result of a successful probe is trusted. The time is limited, because the server
/// behind an endpoint can change while this process runs.
const PROBE_LIFETIME: Duration = Duration::from_secs(600);

/// Guards any number of scopes below one prefix or folder. It probes the store before a write,
/// unless it has done so in the last ten minutes.
///
/// A read takes a [`Reader`]. With a grant's certificate, it raises the fence first.
///
/// Every method can fail with [`ObjectError::Store`], [`ObjectError::Forbidden`],
/// [`ObjectError::Unavailable`] or [`ObjectError::Damaged`]. A method that takes a certificate can
/// also be [denied](ObjectError::Denied), or end with an [unknown outcome](ObjectError::Unknown).
#[derive(Debug)]
pub struct ObjectGuard {
    location: Location,
    probed_at: Mutex<Option<Instant>>,
    /// Locks, indexed by the scope's hash. The puts of one process queue here, which is cheaper
    /// than racing in the store.
    turns: Vec<Mutex<()>>,
}

/// What [`delete_folders`](ObjectGuard::delete_folders) has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Deleted {
    /// The scope's revision after the write.
    pub revision: u64,
    /// True if the intent had taken effect before.
    pub replayed: bool,
    /// How many objects this call has deleted. A replay deletes none.
    pub objects: u64,
}

impl ObjectGuard {
    /// Opens `s3://BUCKET/PREFIX` or `file:///FOLDER`, which must exist. It sends no request.
    /// `options` override the `AWS_*` variables, and use the same names, in upper or lower case and
    /// with or without `AWS_`.
    pub fn open(
        url: &str,
        options: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ObjectError> {
        let location = Location::open(url, options.into_iter().collect())?;
        Ok(Self::over(location))
    }

    /// Guards a prefix in any store that has conditional writes.
    ///
    /// For S3, prefer [`open`](Self::open). With this constructor, requests are retried only if
    /// `store` retries them, and the probe cannot stall a request. The probe then starts its two
    /// racing writes together, so it may not detect a store that checks a write's condition too
    /// early.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>, prefix: Path) -> Self {
        let name = format!("{store}/{prefix}");
        Self::over(Location::Bucket(Bucket {
            store,
            prefix,
            name,
            can_stall: false,
            unquotes_etags: Arc::default(),
        }))
    }

    fn over(location: Location) -> Self {
        let turns = (0..=u8::MAX).map(|_| Mutex::default()).collect();
        Self {
            location,
            probed_at: Mutex::default(),
            turns,
        }
    }

    /// Stores an object, or replaces it. Nothing is uploaded for a replay, or for a write that is
    /// refused before the upload begins.
    ///
    /// Each write stores the scope's whole list of objects again. For many objects, use
    /// [`put_many`](Self::put_many).
    pub async fn put(
        &self,
        write: &Write<'_>,
        key: &Key,
        content: Content,
    ) -> Result<Accepted, ObjectError> {
        let sources = Sources::from([(key.clone(), Source::Stream(Box::new(content)))]);
        let (accepted, _) = self.store(write, sources, &[], Progress::default()).await?;
        Ok(accepted)
    }

    /// Stores or replaces all objects of a batch in one write, or none. Other keys stay. A replay reads
    /// the contents, to compare them, and uploads nothing.
    ///
    /// Before any upload, the guard refuses a key that occurs twice, or a file or folder that it
    /// cannot use ([`ObjectError::Invalid`]), [too many objects](ObjectError::TooManyObjects), and
    /// a list that would be [too long](ObjectError::Full). A file that changes or vanishes before
    /// it has been read fails the write with [`ObjectError::Content`].
    pub async fn put_many(
        &self,
        write: &Write<'_>,
        batch: Batch,
    ) -> Result<AcceptedBatch, ObjectError> {
        let folders = batch.folders();
        let resolved = tokio::task::spawn_blocking(|| batch.resolve()).await;
        let (sources, progress) =
            resolved.map_err(|error| ObjectError::Content(error.into()))??;
        let (accepted, objects) = self.store(write, sources, &folders, progress).await?;
        Ok(AcceptedBatch {
            revision: accepted.revision,
            replayed: accepted.replayed,
            objects: objects.len() as u64,
            bytes: objects.values().map(|object| object.size).sum(),
        })
    }

    /// Deletes objects in one write. The fence stays.
    ///
    /// A missing key is no error, unless it looks like a mistake. The call fails with
    /// [`ObjectError::Invalid`] if the missing key names a folder, is a pattern with `*`, or
    /// differs from a stored key only by an empty part, `.` or `..`.
    pub async fn delete(&self, write: &Write<'_>, keys: &[Key]) -> Result<Accepted, ObjectError> {
        let names = keys.iter().map(Key::as_str).collect::<Vec<_>>().join("\n");
        let action = write.action(&format!("delete\n{names}"));
        let edit = Edit::Delete(Deletion::Keys(keys));
        let committing = self.commit(write.scope, write.certificate, action, edit);
        Ok(committing.await?.0)
    }

    /// Deletes the object `NAME` and each object `NAME/PATH`, for all names in one write. An empty name means
    /// all objects. The fence stays.
    ///
    /// A name that matches no object is no error, unless it looks like a mistake by the rules of
    /// [`delete`](Self::delete) ([`ObjectError::Invalid`]). The intent's payload consists of the
    /// names alone. So a replay does not delete objects that were stored after the first call.
    pub async fn delete_folders(
        &self,
        write: &Write<'_>,
        names: &[&str],
    ) -> Result<Deleted, ObjectError> {
        // Encode the names as JSON, because a name may contain any character.
        let action = write.action(&format!("delete folders\n{}", serde_json::json!(names)));
        let edit = Edit::Delete(Deletion::Folders(names));
        let committing = self.commit(write.scope, write.certificate, action, edit);
        let (accepted, objects) = committing.await?;
        Ok(Deleted {
            revision: accepted.revision,
            replayed: accepted.replayed,
            objects: objects as u64,
        })
    }

    /// Performs a barrier, which raises the fence without a write. A certificate without a holder
    /// is accepted too. Returns whether the fence rose.
    pub async fn advance(
        &self,
        scope: &Scope,
        certificate: &Certificate,
    ) -> Result<bool, ObjectError> {
        let action = Action::Barrier {
            replace_cluster: false,
        };
        let (accepted, _) = self
            .commit(scope, certificate, action, Edit::Nothing)
            .await?;
        Ok(!accepted.replayed)
    }

    /// Like [`advance`](Self::advance), but it also takes the scope over from another cluster.
    pub async fn replace_cluster(
        &self,
        scope: &Scope,
        certificate: &Certificate,
    ) -> Result<bool, ObjectError> {
        let action = Action::Barrier {
            replace_cluster: true,
        };
        let (accepted, _) = self
            .commit(scope, certificate, action, Edit::Nothing)
            .await?;
        Ok(!accepted.replayed)
    }

    /// Returns the scope's fence, revision and objects, or `None` if the scope has not seen a
    /// certificate yet.
    pub async fn list(&self, reader: impl Reader) -> Result<Option<Listing>, ObjectError> {
        let (store, scope) = (self.location.store(), reader.scope());
        let folder = stored_name(scope);
        let read = ReadPointer::of(store, &folder).await?;
        let is_raised = |certificate| read.state().is_some_and(|state| state.is_at(certificate));
        // Only a grant's first read needs the barrier, which also probes the store.
        let Some(certificate) = reader.barrier().filter(|own| !is_raised(own)) else {
            return Ok(read.listing);
        };
        Box::pin(self.advance(scope, certificate)).await?;
        Ok(ReadPointer::of(store, &folder).await?.listing)
    }

    /// Begins to read an object, or fails with [`ObjectError::NotFound`].
    ///
    /// Each call reads the scope's whole list of objects. For many objects, use
    /// [`get_listed`](Self::get_listed) or [`get_folder`](Self::get_folder).
    pub async fn get(&self, reader: impl Reader, key: &Key) -> Result<Download, ObjectError> {
        let scope = reader.scope();
        let mut missing = None;
        // The loop repeats only if the object was replaced and swept between the two reads.
        loop {
            let listing = self
                .list(reader)
                .await?
                .ok_or_else(|| ObjectError::NotFound {
                    scope: scope.clone(),
                    key: key.clone(),
                })?;
            let data = listing.object(key)?.data;
            if missing.replace(data) == Some(data) {
                return Err(ObjectError::damaged(
                    &data.path(scope, DATA),
                    "it is missing",
                ));
            }
            if let Some(download) = Download::begin(self.location.store(), &listing, key).await? {
                return Ok(download);
            }
        }
    }

    /// Begins to read an object in the version that [`list`](Self::list) returned. This takes one
    /// request. All objects that are read through the same listing belong to the same revision.
    ///
    /// If the object has been replaced and swept since, it fails with [`ObjectError::Unavailable`]. Then
    /// list again.
    pub async fn get_listed(&self, listing: &Listing, key: &Key) -> Result<Download, ObjectError> {
        Download::begin_listed(self.location.store(), listing, key).await
    }

    /// Saves each object `PREFIX/PATH` as the file `PATH` below `folder`, which it creates. An
    /// empty prefix means all objects. All saved objects belong to the same revision, and the
    /// folder's other files are left alone. It calls `on_progress` after each step, with the bytes
    /// that it has read in that step.
    ///
    /// No file is replaced before all objects have arrived whole. It fails if [there is
    /// none](ObjectError::NothingBelow), if a key is no path below the folder ([`ObjectError::Invalid`]), or
    /// if a file [cannot be written](ObjectError::Target).
    pub async fn get_folder(
        &self,
        reader: impl Reader,
        prefix: &str,
        folder: &std::path::Path,
        on_progress: impl Fn(u64) + Sync,
    ) -> Result<SavedFolder, ObjectError> {
        let prefix = folder_prefix(prefix);
        let mut listing = self.list(reader).await?;
        if let Some(listing) = &mut listing {
            listing
                .objects
                .retain(|key, _| key.as_str().starts_with(&prefix));
        }
        match listing {
            Some(listing) if !listing.objects.is_empty() => {
                save::run(
                    self.location.store(),
                    &listing,
                    &prefix,
                    folder,
                    &on_progress,
                )
                .await
            }
            listing => Err(ObjectError::NothingBelow {
                scope: reader.scope().clone(),
                prefix,
                revision: listing.map_or(0, |listing| listing.state.revision),
            }),
        }
    }

    /// Removes the contents that no pointer refers to, and that no running write can still commit.
    /// It sweeps one scope or all scopes. Contents that were replaced or deleted stay for `grace`,
    /// so that running downloads can finish.
    #[doc(hidden)]
    pub async fn sweep(
        &self,
        scope: Option<&Scope>,
        grace: Duration,
    ) -> Result<Swept, ObjectError> {
        sweep::run(self.location.store(), scope, grace).await
    }

    /// Returns the lifetime of intents in this store, and the floors that prunes have left.
    #[doc(hidden)]
    pub async fn retention(&self) -> Result<Retention, ObjectError> {
        retention::read(self.location.store()).await
    }

    /// Sets for how long intents are replayed, for all scopes and writers of this store.
    #[doc(hidden)]
    pub async fn set_intent_age(&self, age: IntentLifetime) -> Result<(), ObjectError> {
        // Read first. The probe is a write, and if the bucket's name has a typo, some stores create that bucket.
        self.retention().await?;
        self.location.probe(RETENTION_FOLDER).await?;
        retention::update(self.location.store(), |retention| {
            retention.set_intent_age(age)
        })
        .await
    }

    /// Removes idle scopes that have no objects, and leaves a floor in their place. In scopes that
    /// have objects, it drops the expired intents. A prune is safe while writers run, and can be
    /// repeated after a failure.
    ///
    /// Removing needs conditional deletes, which a guard from [`new`](Self::new) cannot send.
    #[doc(hidden)]
    pub async fn prune(&self, prune: &Prune) -> Result<Pruned, ObjectError> {
        prune::run(&self.location, prune).await
    }

    /// Finds the fences and floors of `cluster` that are above `ceiling`. It reads every scope.
    #[doc(hidden)]
    pub async fn ahead(
        &self,
        cluster: ClusterId,
        ceiling: FenceHeight,
    ) -> Result<Scan, ObjectError> {
        repair::ahead(self.location.store(), cluster, ceiling).await
    }

    /// Replaces what [`ahead`](Self::ahead) has found. `fresh` must come from a revoke that began
    /// after that call: see [`repair`](crate::repair). Objects, revisions and intents stay.
    ///
    /// Returns false if the fence has changed, or is not above `fresh`.
    #[doc(hidden)]
    pub async fn replace_ahead(
        &self,
        found: &Ahead,
        fresh: &Certificate,
    ) -> Result<bool, ObjectError> {
        repair::replace(&self.location, found, fresh).await
    }

    /// Uploads the contents unless the answer is known already, and commits them in one write.
    async fn store(
        &self,
        write: &Write<'_>,
        sources: Sources,
        folders: &[String],
        progress: Progress,
    ) -> Result<(Accepted, Objects), ObjectError> {
        let Write {
            scope, certificate, ..
        } = *write;
        let store = self.location.store();
        let progress = Arc::new(progress);
        let sizes: Vec<_> = sources
            .iter()
            .map(|(key, source)| (key, source.size()))
            .collect();
        let needs_upload = self.prepare(write, &sizes, folders).await?;
        let upload = Upload {
            store: needs_upload.then_some(store),
            write,
            progress: &progress,
        };
        let objects = upload.run(sources).await?;
        let edit = match needs_upload {
            true => Edit::Put(&objects, folders, &progress),
            false => Edit::Nothing,
        };
        // The intent's payload lists keys and digests in key order. No key contains a line break.
        let mut payload = "put".to_owned();
        for (key, object) in &objects {
            payload.extend(["\n", key.as_str(), "\n", &hex::encode(object.sha256)]);
        }
        let action = write.action(&payload);
        let turn = usize::from(PayloadDigest::of(scope.as_str().as_bytes()).0[0]);
        let _turn = self.turns[turn].lock().await;
        let read = self.read_after_upload(write, &edit).await?;
        let commit = Commit {
            store,
            scope,
            certificate,
            action,
            edit,
        };
        let (accepted, _) = commit.run(read).await?;
        Ok((accepted, objects))
    }

    /// Refuses a put that cannot be admitted. Returns false if the put's intent is already
    /// recorded. The caller then uploads nothing, and only computes the digests, which show whether
    /// the put is a replay or reuses the intent id for other contents.
    async fn prepare(
        &self,
        write: &Write<'_>,
        sizes: &[(&Key, u64)],
        folders: &[String],
    ) -> Result<bool, ObjectError> {
        let Write {
            scope, certificate, ..
        } = *write;
        let store = self.location.store();
        let read = self.read_for_write(scope).await?;
        let trial = write.action("");
        let retention = retention::read_for(store, &trial, read.state()).await?;
        let decided = trial.decide_at(scope, read.state(), certificate, &retention, now_s());
        let recorded = write.intent.and_then(|id| read.state()?.recorded(id));
        // If the intent is recorded and the write is still admitted, the intent has expired.
        if !decided.writes && recorded.is_some() {
            return Ok(false);
        }
        if let Err(denied) = decided.answer {
            // A higher certificate raises the fence even if its write is refused.
            if decided.next.is_some() {
                Box::pin(self.advance(scope, certificate)).await?;
            }
            return Err(denied.into());
        }
        if let Some(next) = &decided.next {
            read.check_put(next, certificate, sizes, folders)?;
        }
        read.create_if_missing(store, certificate).await?;
        Ok(true)
    }

    /// Reads the pointer again after an upload, which may have taken hours. If the scope was pruned
    /// meanwhile, the uploaded contents must be removed, or the scope would look damaged forever.
    async fn read_after_upload(
        &self,
        write: &Write<'_>,
        edit: &Edit<'_>,
    ) -> Result<ReadPointer, ObjectError> {
        let store = self.location.store();
        let folder = stored_name(write.scope);
        let read = ReadPointer::of(store, &folder).await;
        if let (Err(ObjectError::Damaged { .. }), Edit::Put(objects, ..)) = (&read, edit)
            && store.read(&format!("{folder}/{POINTER}")).await?.is_none()
        {
            remove_all(store, data_paths(write, objects)).await?;
            let cause = "the scope was pruned during the upload, and nothing was written";
            return Err(ObjectError::Unavailable(cause.to_owned()));
        }
        read
    }

    async fn commit(
        &self,
        scope: &Scope,
        certificate: &Certificate,
        action: Action,
        edit: Edit<'_>,
    ) -> Result<(Accepted, usize), ObjectError> {
        let store = self.location.store();
        let read = self.read_for_write(scope).await?;
        Commit {
            store,
            scope,
            certificate,
            action,
            edit,
        }
        .run(read)
        .await
    }

    async fn read_for_write(&self, scope: &Scope) -> Result<ReadPointer, ObjectError> {
        // Read first. The probe is a write, and if the bucket's name has a typo, some stores create that bucket.
        let folder = stored_name(scope);
        let read = ReadPointer::of(self.location.store(), &folder).await?;
        let mut probed_at = self.probed_at.lock().await;
        if probed_at.is_none_or(|time| time.elapsed() >= PROBE_LIFETIME) {
            twice(|| self.location.probe(&folder)).await?;
            *probed_at = Some(Instant::now());
        }
        Ok(read)
    }
}
