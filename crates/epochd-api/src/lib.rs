//! The public API: one set of handlers, served over gRPC and JSON on every node.
//!
//! Every request enters through `transport/dispatch.rs`, and `rpcs.rs` names its handler. A handler takes
//! these steps in order:
//!
//! 1. parse the request, so that any node refuses a malformed one, even without a leader;
//! 2. forward it, unless this node is the leader or any node may answer;
//! 3. check the caller's access;
//! 4. propose a command, or read the state after a leadership check;
//! 5. build the reply.
//!
//! **Invariant: permissions are checked before any lookup** (`auth/access.rs`), and again when a
//! command is applied and before each message of a stream.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | All calls | `rpcs.rs` | One row for each RPC: its gRPC method, JSON route, handler and the permission that it needs. |
//! | | `context.rs`, `error.rs` | [`Api`], the context of a request, which proposes commands; errors in gRPC and JSON. |
//! | | `openapi.rs`, `openapi/` | The OpenAPI document, from that table and the proto with its comments. |
//! | Workers' calls | `handlers/acquire.rs`, `handlers/grants.rs`, `handlers/certify.rs` | Acquiring and waiting; releasing, transferring, revoking and reading grants; signing certificates. |
//! | | `handlers/sessions.rs`, `handlers/keepalives.rs` | Opening, closing and reading sessions; renewing their leases. |
//! | | `handlers/tasks.rs`, `handlers/steps.rs` | What an attempt adds to an open; reading and clearing a task; resuming a run's grant. |
//! | | `handlers/losses.rs`, `handlers/notified.rs` | The loss streams over HTTP; who gets a keepalive stream's notices. |
//! | | `handlers/records.rs`, `handlers/watches.rs`, `handlers/history.rs` | Records; watches; the history of grants. |
//! | | `handlers/first_acquire.rs`, `handlers/formats.rs` | The acquire that an Open can carry; refusing what the cluster's format lacks. |
//! | | `handlers/rollback.rs` | The alarm when a caller's certificate proves a rollback. |
//! | Operators' calls | `handlers/cluster.rs`, `handlers/members.rs` | Status, leader transfer, format, audit and backup; membership. |
//! | | `handlers/addresses.rs` | Changing a member's addresses. |
//! | | `handlers/permissions.rs`, `handlers/identity.rs`, `handlers/lockout.rs` | Permissions, tokens and limits; rules for outside JWTs; refusing to lock everyone out. |
//! | | `handlers/trust.rs` | Trust bundles, signing keys and statements. |
//! | The web page | `ui.rs`, `ui/` | The page `/ui` for operators. `ui.rs` lists its files. |
//! | Callers | `auth/credential.rs`, `auth/login.rs`, `auth/needs.rs`, `auth/access.rs`, `auth/visible.rs` | A token or certificate; its principal; what a call requires; the permission check; the scopes that a caller may read. |
//! | Transport | `transport/dispatch.rs`, `transport/routers.rs`, `transport/call.rs` | What each of the three listeners serves; their HTTP routers; the types of a call. |
//! | | `transport/origin.rs` | Refusing what a browser sends for another site's page. |
//! | | `transport/unary.rs`, `transport/grpc.rs` | Running a handler for any transport; the gRPC form of the RPCs. |
//! | | `transport/http.rs`, `transport/body.rs` | The JSON form of the RPCs; reading a body. |
//! | | `transport/batches.rs`, `transport/forward.rs` | A busy client's stream of calls; forwarding to the leader. |
//! | | `transport/deadline.rs`, `transport/proxies.rs` | A call's deadline; replies that must begin before a proxy's time-out. |
//! | Fields | `fields/parse.rs`, `fields/sets.rs`, `fields/page.rs`, `fields/reply.rs` | Parsing fields; sharing parsed sets; page tokens; shared parts of replies. |
//! | Monitoring | `monitoring/latency.rs`, `monitoring/spans.rs` | Timing calls; what a span may contain. |
//! | Tests | `planted.rs` | The planted bugs of test builds. |
//!
//! # Adding an RPC
//!
//! Declare the RPC in epochd.proto, and run `cargo run -p epochd-codegen`. Add its row to `rpcs.rs`, and
//! write its handler in `handlers/`. Then add a row to the table of RPCs in `epoch-client`, one to the
//! manual's API reference, and a call to tests/interop/openapi. A new method would break implementers of
//! a released service's trait, so add a service.

mod auth;
mod context;
mod error;
pub mod fields;
mod handlers;
mod monitoring;
mod openapi;
#[cfg(feature = "planted-bugs")]
mod planted;
mod rpcs;
mod transport;
pub mod ui;

pub use self::auth::access::AccessTarget;
pub use self::auth::credential::Credential;
pub use self::auth::needs::{Needs, Rpc};
pub use self::context::Api;
pub use self::error::{ApiError, Result};
pub use self::rpcs::timed_calls;
pub use self::transport::body::JsonBody;
pub use self::transport::dispatch::{AdminService, ClientService, PeerService};
pub use self::transport::http::{UNBUFFERED, query};
pub use self::transport::origin::check_origin;
