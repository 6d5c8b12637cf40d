//! The guard's operations.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use epoch_core::{Certificate, Intent, IntentId, PayloadDigest, Scope};
use object_store::ObjectStore;
use object_store::path::Path;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::bucket::Bucket;
use super::commit::{Commit, Edit, ReadPointer, now_s, twice};
use super::content::Content;
use super::error::ObjectError;
use super::location::Location;
use super::pointer::{DATA, DataName, Key, Listing, POINTER, StoredObject};
use super::prune;
use super::retention::{self, RETENTION_FOLDER};
use super::sweep::{self, Swept};
use crate::document::{Accepted, Action, IntentLifetime, Prune, Pruned, Retention, stored_name};

/// How long a passed probe counts. The server behind an endpoint can change under a running process.
const PROBE_LIFETIME: Duration = Duration::from_secs(600);

/// Guards any number of scopes below one prefix or folder. It probes the store before a write,
/// unless it has done so in the last ten minutes.
///
/// Every method can fail with [`ObjectError::Store`], [`ObjectError::Unavailable`] or
/// [`ObjectError::Damaged`]. Those that take a certificate can also be [denied](ObjectError::Denied),
/// or end [unknown](ObjectError::Unknown).
#[derive(Debug)]
pub struct ObjectGuard {
    location: Location,
    probed_at: Mutex<Option<Instant>>,
    /// By the hash of the scope. Puts of one process queue here, which is cheaper than racing.
    turns: Vec<Mutex<()>>,
}

/// One guarded write.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// The scope that the objects belong to.
    pub scope: &'a Scope,
    /// The writer's certificate. It may expire during a long upload: only the fence decides.
    pub certificate: &'a Certificate,
    /// Names the action, so that a second call with the same key and content changes nothing.
    pub intent: Option<&'a IntentId>,
    /// The scope's revision that the write is based on.
    pub expected_revision: Option<u64>,
}

impl Write<'_> {
    fn action(&self, payload: &str) -> Action {
        let payload = PayloadDigest::of(payload.as_bytes());
        Action::Write {
            intent: self.intent.cloned().map(|id| Intent { id, payload }),
            expected_revision: self.expected_revision,
        }
    }
}

impl ObjectGuard {
    /// Opens `s3://BUCKET/PREFIX` or `file:///FOLDER`, which must exist. It sends no request.
    /// `options` override the `AWS_*` variables, and have their names, in any case and with or
    /// without that prefix.
    pub fn open(
        url: &str,
        options: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ObjectError> {
        let location = Location::open(url, options.into_iter().collect())?;
        Ok(Self::over(location))
    }

    /// Guards a prefix in any store that has conditional writes.
    ///
    /// For S3, prefer [`open`](Self::open). Here the retries are the store's own, and the probe cannot
    /// stall a request: it starts its racing writes together, which can miss an early check.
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

    /// Stores an object, or replaces it. A replay, or a write that is late already, uploads nothing.
    pub async fn put(
        &self,
        write: &Write<'_>,
        key: &Key,
        mut content: Content,
    ) -> Result<Accepted, ObjectError> {
        let Write {
            scope, certificate, ..
        } = *write;
        let store = self.location.store();
        let read = self.read_for_write(scope).await?;
        let mut edit = Edit::Nothing;
        let trial = write.action("");
        let retention = retention::read_for(store, &trial, read.state()).await?;
        let decided = trial.decide_at(scope, read.state(), certificate, &retention, now_s());
        // A recorded intent that is admitted has expired.
        if !decided.writes
            && write.intent.is_some_and(|id| {
                read.state()
                    .is_some_and(|state| state.recorded(id).is_some())
            })
        {
            // Only the digest tells a replay from a reused id.
            while content.next().await?.is_some() {}
        } else {
            if let (None, Err(denied)) = (decided.next, decided.answer) {
                return Err(denied.into());
            }
            read.create_if_missing(store, certificate).await?;
            let data = DataName::new(certificate);
            let path = data.path(scope, DATA);
            if let Err(error) = store.upload(&path, &mut content).await {
                drop(store.remove(&path).await);
                return Err(error);
            }
            let (size, sha256) = content.measured();
            edit = Edit::Put(
                key,
                StoredObject {
                    data,
                    size,
                    sha256,
                    revision: 0,
                },
            );
        }
        let sha256 = hex::encode(content.measured().1);
        let action = write.action(&format!("put\n{}\n{sha256}", key.as_str()));
        let turn = usize::from(PayloadDigest::of(scope.as_str().as_bytes()).0[0]);
        let _turn = self.turns[turn].lock().await;
        let read = self.read_after_upload(scope, &edit).await?;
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

    /// Deletes objects in one write. A missing key is no error. The fence stays.
    pub async fn delete(&self, write: &Write<'_>, keys: &[Key]) -> Result<Accepted, ObjectError> {
        let names = Vec::from_iter(keys.iter().map(Key::as_str)).join("\n");
        let action = write.action(&format!("delete\n{names}"));
        self.commit(write.scope, write.certificate, action, Edit::Delete(keys))
            .await
    }

    /// The barrier: raises the fence without a write. It accepts a holderless certificate too.
    /// Returns whether the fence rose.
    pub async fn advance(
        &self,
        scope: &Scope,
        certificate: &Certificate,
    ) -> Result<bool, ObjectError> {
        let action = Action::Barrier {
            replace_cluster: false,
        };
        Ok(!self
            .commit(scope, certificate, action, Edit::Nothing)
            .await?
            .replayed)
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
        Ok(!self
            .commit(scope, certificate, action, Edit::Nothing)
            .await?
            .replayed)
    }

    /// The scope's fence, revision and objects. `None` before its first certificate.
    pub async fn list(&self, scope: &Scope) -> Result<Option<Listing>, ObjectError> {
        Ok(ReadPointer::of(self.location.store(), &stored_name(scope))
            .await?
            .listing)
    }

    /// Begins to read an object, or fails with [`ObjectError::NotFound`].
    pub async fn get(&self, scope: &Scope, key: &Key) -> Result<Download, ObjectError> {
        let mut missing = None;
        // Repeats only if the object was replaced and swept between the two reads.
        loop {
            let listing = self.list(scope).await?;
            let found = listing.and_then(|mut listing| {
                Some((listing.objects.remove(key)?, listing.state.revision))
            });
            let Some((object, revision)) = found else {
                return Err(ObjectError::NotFound {
                    scope: scope.clone(),
                    key: key.clone(),
                });
            };
            let path = object.data.path(scope, DATA);
            if missing.replace(object.data) == Some(object.data) {
                return Err(ObjectError::damaged(&path, "it is missing"));
            }
            if let Some(content) = self.location.store().download(&path).await? {
                return Ok(Download {
                    object,
                    revision,
                    path,
                    content,
                });
            }
        }
    }

    /// Removes contents that no pointer names or can still come to name, in one scope or in all.
    /// Replaced and deleted ones stay for `grace`, for readers that have begun.
    pub async fn sweep(
        &self,
        scope: Option<&Scope>,
        grace: Duration,
    ) -> Result<Swept, ObjectError> {
        sweep::run(self.location.store(), scope, grace).await
    }

    /// The lifetime of intents in this store, and the floors that prunes have left.
    pub async fn retention(&self) -> Result<Retention, ObjectError> {
        retention::read(self.location.store()).await
    }

    /// Sets for how long intents are replayed, for all scopes and writers of this store.
    pub async fn set_intent_age(&self, age: IntentLifetime) -> Result<(), ObjectError> {
        // First, because some stores create a misspelled bucket for a write.
        self.retention().await?;
        self.location.probe(RETENTION_FOLDER).await?;
        retention::update(self.location.store(), |retention| {
            retention.set_intent_age(age)
        })
        .await
    }

    /// Removes idle scopes that have no objects, behind a floor, and drops the expired intents of
    /// those that have some. It is safe beside writers, and can be repeated after a failure.
    ///
    /// Removing needs conditional deletes, which a guard from [`new`](Self::new) cannot send.
    pub async fn prune(&self, prune: &Prune) -> Result<Pruned, ObjectError> {
        prune::run(&self.location, prune).await
    }

    /// The upload may have taken hours. If the scope was pruned meanwhile, the content must go, or the
    /// scope would look damaged for good.
    async fn read_after_upload(
        &self,
        scope: &Scope,
        edit: &Edit<'_>,
    ) -> Result<ReadPointer, ObjectError> {
        let store = self.location.store();
        let folder = stored_name(scope);
        let read = ReadPointer::of(store, &folder).await;
        if let (Err(ObjectError::Damaged { .. }), Edit::Put(_, object)) = (&read, edit)
            && store.read(&format!("{folder}/{POINTER}")).await?.is_none()
        {
            store.remove(&object.data.path(scope, DATA)).await?;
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
    ) -> Result<Accepted, ObjectError> {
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
        // First, because some stores create a misspelled bucket for a write.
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

/// An object that is being read.
#[derive(Debug)]
pub struct Download {
    /// What the pointer says about it.
    pub object: StoredObject,
    /// The scope's revision at that moment, for a write's `expected_revision`.
    pub revision: u64,
    path: String,
    content: Content,
}

impl Download {
    /// The next chunk. It returns `None` only after the whole content has matched its digest.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ObjectError> {
        let chunk = self.content.next().await?;
        if chunk.is_none() && self.content.measured() != (self.object.size, self.object.sha256) {
            return Err(ObjectError::damaged(
                &self.path,
                "its SHA-256 is not the pointer's",
            ));
        }
        Ok(chunk)
    }
}
