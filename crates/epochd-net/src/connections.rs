//! The connections of a listener, and their limits.
//!
//! A connection is *unproven* until a call on it has been admitted. Until then it may belong to a
//! stranger who opens many and sends nothing. So unproven connections are limited in number, and
//! stay open only while they complete requests. At the limit, a new connection evicts the one that
//! has been idle longest, so that strangers cannot lock out real clients. Proven connections may
//! never take all of a listener's slots, so that a health probe can always connect.
//!
//! - `serve.rs`: HTTP on each connection. `coalesce.rs` joins its writes, and `executor.rs` runs its calls.
//! - `budget.rs`: how many sockets each listener may have.
//! - `open.rs`: [`Connections`], and the handles of a connection and of a request.
//! - `table.rs`: which connections are open, and which to close.
//! - `large_reply.rs`: limits on replies that take much memory.
//! - `reply_body.rs`: holding a request's reservations until its reply is sent.

mod budget;
mod coalesce;
mod executor;
mod large_reply;
mod metrics;
mod open;
mod reply_body;
mod serve;
mod table;

pub use self::budget::FileBudget;
pub(crate) use self::coalesce::Coalescing;
pub use self::large_reply::LargeReply;
pub use self::metrics::ConnectionMetrics;
pub(crate) use self::open::ConnectionGuard;
pub use self::open::{ConnectionHandle, Connections, UnprovenRequest};
pub use self::reply_body::ReplyBody;
pub use self::serve::{Http2Limits, serve};
pub(crate) use self::table::Evicted;
