//! What the guard needs from a bucket or a folder. Paths are relative to its root.

use std::fmt::Debug;
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::UpdateVersion;

use super::content::Content;
use super::error::ObjectResult;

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
