//! An object on its way from a store.

use bytes::Bytes;

use super::content::Content;
use super::error::{ObjectError, ObjectResult};
use super::pointer::{DATA, Key, Listing, StoredObject};
use super::store::Store;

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
