//! A session that keeps itself alive and signals its loss, and everything done in one.
//!
//! The files here call the cluster, and record the results in `session_state/`. No file imports
//! from a row below its own:
//!
//! | Layer | Files |
//! | --- | --- |
//! | Steps that need no handle | `give_back.rs`, `holdings.rs`, `refresh.rs`, `signers.rs`, `request_id.rs` |
//! | The keepalive task | `keepalive.rs`, `keepalive_thread.rs` |
//! | The user's handles | `handle.rs`, `grant.rs` |
//! | What users do with them | `open.rs`, `wanted.rs`, `acquire.rs`, `hold.rs`, `request_guard.rs`, `transfer.rs`, `steps.rs`, `resume.rs`, `record.rs`, `shutdown.rs` |

mod acquire;
mod give_back;
mod grant;
mod handle;
mod hold;
mod holdings;
mod keepalive;
mod keepalive_thread;
mod open;
mod record;
mod refresh;
mod request_guard;
mod request_id;
mod resume;
mod shutdown;
mod signers;
mod steps;
mod transfer;
mod wanted;

pub use self::acquire::Acquire;
pub use self::grant::Grant;
pub use self::handle::Session;
pub use self::hold::{NewSession, PendingGrant, PendingGrants};
pub use self::open::OpenOptions;
pub use self::record::{Record, RecordDeleted, RecordOptions, RecordWritten};
pub use self::resume::Step;
pub use self::wanted::Waitable;
