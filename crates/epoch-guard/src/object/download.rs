//! An object on its way from a store.

use bytes::Bytes;

use super::commit::ReadPointer;
use super::content::Content;
use super::error::{ObjectError, ObjectResult};
use super::key::Key;
use super::pointer::{DATA, Listing, StoredObject};
use super::store::Store;
use crate::document::stored_name;

/// An object that is being read.
#[derive(Debug)]
pub struct Download {
    /// The object's entry in the pointer.
    pub object: StoredObject,
    /// The scope's revision when the pointer was read, for a write's `expected_revision`.
    pub revision: u64,
    path: String,
    content: Content,
}

impl Download {
    /// Starts the download. Returns `None` if the store no longer has the content that `listing`
    /// names.
    pub(super) async fn begin(
        store: &dyn Store,
        listing: &Listing,
        key: &Key,
    ) -> ObjectResult<Option<Self>> {
        let object = listing.object(key)?;
        let path = object.data.path(&listing.state.scope, DATA);
        Ok(store.download(&path).await?.map(|content| Self {
            object: object.clone(),
            revision: listing.state.revision,
            path,
            content,
        }))
    }

    /// Starts the download of the version that `listing` names. If that content is gone, the error
    /// says whether it was swept or lost.
    pub(super) async fn begin_listed(
        store: &dyn Store,
        listing: &Listing,
        key: &Key,
    ) -> ObjectResult<Self> {
        if let Some(download) = Self::begin(store, listing, key).await? {
            return Ok(download);
        }
        let scope = &listing.state.scope;
        let data = listing.object(key)?.data;
        let now = ReadPointer::of(store, &stored_name(scope)).await?.listing;
        if now.is_some_and(|now| now.object(key).is_ok_and(|object| object.data == data)) {
            return Err(ObjectError::damaged(
                &data.path(scope, DATA),
                "it is missing",
            ));
        }
        Err(ObjectError::Unavailable(format!(
            "{:?} was replaced or deleted during the read, and a sweep has removed it",
            key.as_str()
        )))
    }

    /// Returns the next chunk. Returns `None` at the end, but only after the whole content has
    /// matched its digest.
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
