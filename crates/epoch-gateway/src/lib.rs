//! A proxy that fences what cannot fence itself: HTTP APIs, and agents' tool calls.
//!
//! `http/` and `mcp/` turn a request into an *action*, by a *rule* from the settings. The *gate*
//! records the action in the *ledger* as a *call*, forwards it to the *upstream*, and records its
//! outcome. Start reading at `gate.rs`. The ledger's decisions are in [`epoch_guard::ledger`]. The
//! library exists for the program and its tests, and has no stable API.
//!
//! # Invariants
//!
//! - A call is sent once, after its `begin` has committed (`gate.rs`). Only an upstream that
//!   honours idempotency keys gets it again, while it is open (`gate/resend.rs`).
//! - A call whose outcome is unknown is *in doubt*. It stays open, blocks higher epochs, and is
//!   never pruned (`gate/forward.rs`).
//! - A call is replayed only under a name that a person gave it (`naming.rs`).
//! - A success or a redirect to a result marks an intent as used. After an error, the intent is
//!   free for a corrected call (`effect.rs`).
//! - The scope comes from the request, never from the certificate. The exception is the setting
//!   `scope_prefix` (`rule.rs`).
//! - Only `epoch-gateway init` creates a ledger (`ledger/file.rs`).
//! - The gateway's own credential for the upstream serves only certified callers (`http/access.rs`).
//!
//! # Files
//!
//! | Subject | Files | What they hold |
//! | --- | --- | --- |
//! | The gate | `gate.rs`, `gate/action.rs`, `gate/caller.rs` | The path of every write, which knows no protocol; its input and result; its reply. |
//! | | `gate/verify.rs`, `gate/admission.rs` | Certificates and proofs; the ledger's decision, and waiting for open calls. |
//! | | `gate/permit.rs`, `gate/forward.rs`, `gate/resend.rs` | The right to send; renewals and outcomes; settling an idempotent upstream's doubts. |
//! | | `gate/barrier.rs`, `gate/readiness.rs`, `gate/bundles.rs` | Barriers, also before reads; the probe of the ledger; new trust bundles for the ledger. |
//! | | `refusal.rs`, `gate/refusals.rs` | The error that a caller gets; its metric, log line and record. |
//! | | `cluster.rs` | The interface to the cluster. |
//! | The ledger | `ledger.rs`, `ledger/error.rs`, `stored.rs` | One interface to both databases; its errors; the bytes of stored answers. |
//! | | `ledger/sqlite.rs`, `ledger/file.rs`, `ledger/postgres.rs` | Group commit; creating the file, and noticing its loss; connections to the primary. |
//! | Rules | `rule.rs`, `template.rs`, `json.rs` | From a request to its scope, intent and check; JSON that has only one reading. |
//! | | `effect.rs` | Which statuses and errors mean done, failed, not done or in doubt. |
//! | | `naming.rs`, `library_ids.rs` | What becomes of a write without an intent id; which ids the libraries have made. |
//! | | `addressee.rs` | Where a call goes and for whom, and so who may get its replay. |
//! | Checks | `check.rs`, `check/evidence.rs` | The GET that resolves a doubt; what its answer proves. |
//! | | `http/checks.rs`, `http/logins.rs` | When checks are sent and repeated; the callers' credentials that they carry. |
//! | HTTP | `http.rs`, `http/server.rs`, `http/tls.rs`, `http/site.rs` | The listener, and what a reload replaces. |
//! | | `http/dispatch.rs`, `http/route.rs`, `http/access.rs` | Sorting requests, and the gateway's own endpoints; matching routes; who may read. |
//! | | `http/body.rs`, `http/request.rs`, `http/host.rs` | The memory for bodies; refusing ambiguous requests; DNS rebinding. |
//! | | `http/action.rs`, `http/write.rs`, `http/keying.rs` | A write's variables; its way through the gate; its idempotency key. |
//! | | `http/upstream.rs`, `http/upstream/` | Rewriting headers; the upstream's settings and connections. |
//! | | `http/answer.rs`, `http/relay.rs` | Refusals and replays; streamed answers. |
//! | MCP | `mcp.rs`, `mcp/message.rs`, `mcp/tools.rs`, `mcp/read_barrier.rs` | A message; its rule; which reads wait for a barrier. |
//! | | `mcp/call.rs`, `mcp/result.rs`, `mcp/transport.rs` | A fenced call; what the model reads; the transports' interface. |
//! | | `mcp/task.rs`, `mcp/cancellation.rs` | Polling a call's task; a client's request to cancel it. |
//! | | `mcp/streamable.rs`, `mcp/events.rs`, `mcp/sessions.rs`, `mcp/mirror.rs` | The transport over HTTP, and the headers that mirror a message. |
//! | | `mcp/stdio.rs`, `mcp/stdio/` | The transport over pipes. `mcp/stdio/block.rs` stands in for a library. `mcp/stdio/front.rs` and `mcp/stdio/run_folder.rs` let a call outlive its client. `mcp/stdio/relay.rs` is the worker's end of a wrapper elsewhere. |
//! | The program | `main.rs`, `cli.rs`, `operate.rs` | Commands, the log and exit codes; creating a ledger, resolving doubts and reopening intents. |
//! | | `settings.rs`, `settings/` | Flags and the file; how a ledger is named. A new setting that a reload cannot change is also listed in `http/site.rs`. |
//! | | `clock.rs`, `platform.rs` | The clock that the simulation replaces; what differs on macOS. |
//! | Tests | `simulation.rs`, `simulation/`, `gate/planted.rs`, `fuzz.rs` | Callers, gateways and APIs from a seed; planted bugs; the fuzz target. |

mod addressee;
mod check;
mod cli;
mod clock;
mod cluster;
mod effect;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod gate;
mod http;
mod json;
mod ledger;
mod library_ids;
mod mcp;
mod naming;
mod operate;
mod platform;
mod refusal;
mod rule;
mod settings;
#[cfg(test)]
#[cfg(feature = "planted-bugs")]
mod simulation;
mod stored;
mod template;

pub use cli::run;
