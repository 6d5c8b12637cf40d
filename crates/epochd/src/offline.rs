//! The commands of `epochd` that work on data folders while no node runs in them.
//!
//! | File | Holds |
//! | --- | --- |
//! | `init.rs`, `join.rs`, `restore.rs` | Creating the folders of a new cluster, of a new member, and of a new incarnation from a backup. |
//! | `restore/access.rs`, `restore/operator.rs` | The report on who can use a restored cluster; the choice of its tokens, and a new operator. |
//! | `backup.rs` | A backup from a stopped node's folder. |
//! | `moving.rs` | New addresses for a stopped node and its peers. |
//! | `inspect/` | Verifying a folder, and the report. |
//! | `folders.rs`, `created.rs` | What the creating commands share: the first nodes' folders; what they print. |
//! | `first_trust.rs` | An incarnation's root key, signing keys, first bundle and first operator. |
//! | `rewrite.rs` | Changing a user's file in place. |
//! | `temporary.rs` | Temporary folders that other users cannot read. |

pub mod backup;
mod created;
mod first_trust;
mod folders;
pub mod init;
pub mod inspect;
pub mod join;
pub mod moving;
pub mod restore;
mod rewrite;
mod temporary;

pub use self::created::CreatedFolders;
pub use self::first_trust::ROOT_KEY_FILE;
pub use self::temporary::private_folder_in;
