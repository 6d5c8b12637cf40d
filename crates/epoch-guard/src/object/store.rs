//! What the guard needs from a bucket or a folder. Paths are relative to its root.

use std::fmt::Debug;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::UpdateVersion;

use super::content::Content;
use super::error::ObjectResult;
use super::limits::PARALLEL_REQUESTS;

/// A small object as it was read.
#[derive(Debug, Clone)]
pub(super) struct Versioned {
    pub(super) bytes: Bytes,
    /// The object's version in a bucket. A folder has no versions, and compares the bytes instead.
    pub(super) version: UpdateVersion,
}

/// What lies directly below a path.
#[derive(Debug, Default)]
pub(super) struct Children {
    pub(super) folders: Vec<String>,
    pub(super) files: Vec<ListedFile>,
}

#[derive(Debug)]
pub(super) struct ListedFile {
    pub(super) name: String,
    pub(super) size: u64,
    pub(super) modified: SystemTime,
}

#[async_trait]
pub(super) trait Store: Debug + Send + Sync {
    async fn read(&self, path: &str) -> ObjectResult<Option<Versioned>>;

    /// Durably replaces an object if it is still `old`. False does not prove that nothing was
    /// stored: if the first try succeeded and its answer was lost, the retry fails its condition.
    async fn swap(&self, path: &str, old: Option<&Versioned>, new: Bytes) -> ObjectResult<bool>;

    /// Durably stores an object under a name that nobody else writes.
    async fn upload(&self, path: &str, content: &mut Content) -> ObjectResult<()>;

    async fn download(&self, path: &str) -> ObjectResult<Option<Content>>;

    async fn list(&self, path: &str) -> ObjectResult<Children>;

    /// Removes an object. A missing object is not an error.
    async fn remove(&self, path: &str) -> ObjectResult<()>;

    /// Removes an object if it is still `old`. As with `swap`, a result of false does not prove
    /// that nothing happened: the object may have been removed.
    async fn remove_if_unchanged(&self, path: &str, old: &Versioned) -> ObjectResult<bool>;

    /// Removes a scope's folder, unless it has a file.
    async fn remove_empty_folder(&self, path: &str) -> ObjectResult<()>;
}

/// Sends a request, and retries it once after a transient error. The first try may have timed out
/// only because this process was paused.
pub(super) async fn twice<T, F>(request: impl Fn() -> F) -> ObjectResult<T>
where
    F: Future<Output = ObjectResult<T>>,
{
    match request().await {
        Err(error) if error.retryable() => request().await,
        result => result,
    }
}

/// Removes several objects at a time.
pub(super) async fn remove_all(store: &dyn Store, paths: Vec<String>) -> ObjectResult<()> {
    let removals = stream::iter(paths).map(|path| async move { store.remove(&path).await });
    removals
        .buffer_unordered(PARALLEL_REQUESTS)
        .try_collect()
        .await
}
