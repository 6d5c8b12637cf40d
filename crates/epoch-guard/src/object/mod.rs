//! The guard for object stores and folders.
//!
//! Each scope has one *pointer*: its fence, and the list of its objects. A write uploads its content
//! under a new name, and then replaces the pointer if that is unchanged. The guard runs in the
//! writer, so it binds only writers that use it.
//!
//! ```no_run
//! use epoch_guard::object::{Content, ObjectGuard, Write};
//!
//! # async fn run(certificate: &epoch_core::Certificate) -> Result<(), Box<dyn std::error::Error>> {
//! let guard = ObjectGuard::open("s3://reports/epochd", [])?;
//! let scope = "reports/note".parse()?;
//! let key = "note.md".parse()?;
//! guard.advance(&scope, certificate).await?; // before any read
//! let write = Write { scope: &scope, certificate, intent: None, expected_revision: None };
//! guard.put(&write, &key, Content::from_bytes("done")).await?;
//! # Ok(()) }
//! ```
//!
//! A future that is dropped is like a writer that crashed: its write may still take effect.

mod bucket;
mod commit;
mod content;
mod error;
mod folder;
mod guard;
mod location;
mod pointer;
mod probe;
mod prune;
mod race;
mod retention;
mod stamp;
mod store;
mod sweep;
mod transport;

pub use object_store;

pub use self::content::Content;
pub use self::error::ObjectError;
pub use self::guard::{Download, ObjectGuard, Write};
pub use self::pointer::{Key, Listing, StoredObject};
pub use self::sweep::{GRACE_DEFAULT, Swept};
