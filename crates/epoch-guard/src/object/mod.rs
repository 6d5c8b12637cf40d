//! The guard for object stores and folders.
//!
//! Each scope has one *pointer*: its fence, and the list of its objects. A write uploads its contents
//! under new names, and then replaces the pointer if that is unchanged. The guard runs in the
//! writer, so it binds only writers that use it.
//!
//! ```no_run
//! use epoch_guard::object::{Batch, Content, ObjectGuard, Symlinks, Write};
//!
//! # async fn run(certificate: &epoch_core::Certificate) -> Result<(), Box<dyn std::error::Error>> {
//! let guard = ObjectGuard::open("s3://reports/epochd", [])?;
//! let scope = "reports/note".parse()?;
//! let key = "note.md".parse()?;
//! let listing = guard.list(certificate).await?; // a read raises the fence first
//! let write = Write { scope: &scope, certificate, intent: None, expected_revision: None };
//! guard.put(&write, &key, Content::from_bytes("done")).await?;
//!
//! // Each write stores the whole pointer again, so give many objects to one write.
//! let mut batch = Batch::new();
//! batch.add_folder("pages", "build/pages", Symlinks::Refuse);
//! guard.put_many(&write, batch).await?;
//! guard.get_folder(certificate, "pages", "copy".as_ref(), |_bytes| {}).await?;
//! guard.delete_folders(&write, &["pages"]).await?;
//! # Ok(()) }
//! ```
//!
//! A future that is dropped is like a writer that crashed: its write may still take effect.

mod batch;
mod bucket;
mod bucket_error;
mod commit;
mod content;
mod download;
mod error;
mod folder;
mod guard;
mod key;
mod limits;
mod location;
mod pointer;
mod probe;
mod progress;
mod prune;
mod race;
mod reader;
mod repair;
mod request;
mod retention;
mod save;
mod source;
mod store;
mod sweep;
mod transport;
mod tree;
mod upload;

pub use object_store;

pub use self::batch::{AcceptedBatch, Batch, Symlinks};
pub use self::content::Content;
pub use self::download::Download;
pub use self::error::ObjectError;
pub use self::guard::{Deleted, ObjectGuard};
pub use self::key::Key;
pub use self::pointer::{Listing, StoredObject};
pub use self::reader::{Reader, Unfenced};
pub use self::request::Write;
pub use self::save::SavedFolder;
#[doc(hidden)]
pub use self::sweep::{GRACE_DEFAULT, Swept};
#[doc(hidden)]
pub use self::tree::draft_name;
