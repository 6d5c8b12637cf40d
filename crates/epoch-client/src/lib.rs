//! The Rust client of epochd: self-renewing sessions, grants, the loss signal and leader following.
//!
//! A [`Session`] is a time-bounded lease. It renews itself in the background, and signals its loss
//! before the cluster can grant its scopes to another session. A [`Grant`] is one scope held by it,
//! with the certificate to attach to each write.
//!
//! Choose a TTL of at least three round trips to the cluster. If round trips take less than a tenth
//! of the TTL, at least two keepalives in a row may be lost. On a new connection the first answer takes three
//! round trips, and each must be shorter than [`Options::attempt_timeout`].
//!
//! Contributors: the [map of the source files](#source-files) ends this page.
//!
//! # Depend on it
//!
//! The crate is not on a registry: give its path in a checkout, or use `git`.
//!
//! ```toml
//! [dependencies]
//! epoch-client = { path = "../epochd/crates/epoch-client" }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! Everyday work needs no other crate of the workspace. [`Scope`], [`Holder`], [`Epoch`],
//! [`Cursor`], [`Reason`] and the ids are re-exported from `epoch-core`, and the RPC messages from
//! `epoch-proto` as [`v1`].
//!
//! # Hold one scope
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use epoch_client::{Client, Endpoint, Holder, OpenOptions, Options, Scope};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let endpoints: [Endpoint; 2] = ["127.0.0.1:7600".parse()?, "127.0.0.1:7601".parse()?];
//! let client = Client::connect(endpoints, Options::default())?;
//!
//! let holder: Holder = "agent-7".parse()?;
//! let scope: Scope = "reports/research-note".parse()?;
//! let lease = OpenOptions::new(Duration::from_secs(10));
//! let grant = client.hold(&scope, &holder, lease).send().await?;
//!
//! let certificate = grant.certificate();
//! tokio::select! {
//!     () = write_report(&certificate) => {}
//!     // Another session may hold the scope now: stop, and write nothing more under this grant.
//!     () = grant.lost() => {}
//! }
//! grant.session().close().await?;
//! # Ok(())
//! # }
//! # async fn write_report(certificate: &str) {}
//! ```
//!
//! [`Client::hold`] opens a session for this one grant. For many grants under one lease, use
//! [`Client::open_session`] and [`Session::acquire`].
//!
//! Keep the grant for as long as the work runs: dropping its last clone releases the scope.
//! [`Grant::keep`] drops the handle and leaves the scope held until the session ends;
//! [`Session::adopt`] returns a new handle for it.
//!
//! # Acquire with options
//!
//! [`Session::request`] and [`Session::request_many`] start an acquire with options:
//!
//! - [`wait`](Acquire::wait) waits in the scope's queue. [`Session::waits`] shows the place.
//! - [`lock_delay`](Acquire::lock_delay) keeps the scope unavailable for a while after this session
//!   expires, for a resource that cannot check certificates.
//! - [`reissue`](Acquire::reissue) takes the next epoch of a scope that the session already holds,
//!   to fence its own stale threads. The previous grant is lost.
//!
//! # Hold any one of a set
//!
//! [`Client::hold_any`] and [`Session::request_any`] take a free scope of a [`ScopeSet`], or queue
//! for the next one. This is a semaphore whose permits are fenced: each has its own epoch.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use epoch_client::{Client, Holder, OpenOptions, ScopeSet};
//!
//! # async fn example(client: Client, holder: Holder) -> Result<(), Box<dyn std::error::Error>> {
//! let sandboxes = ScopeSet::parse((1..=50).map(|number| format!("sandboxes/{number}")))?;
//! let lease = OpenOptions::new(Duration::from_secs(10));
//! let request = client.hold_any(&sandboxes, &holder, lease);
//! let grant = request.wait(Duration::MAX).send().await?;
//! println!("working in {}", grant.scope());
//! # Ok(())
//! # }
//! ```
//!
//! # Lead, and follow the leader
//!
//! Each candidate waits for one scope without a limit, with its address as the grant's metadata.
//! Others learn that address from [`Client::follow`].
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use epoch_client::{Client, Error, Holder, OpenOptions, Scope};
//!
//! async fn lead(client: &Client, scope: &Scope, holder: &Holder) -> Result<(), Error> {
//!     let request = client.hold(scope, holder, OpenOptions::new(Duration::from_secs(10)));
//!     let grant = request.metadata("10.0.0.7:8080").wait(Duration::MAX).send().await?;
//!     grant.lost().await; // lead until then
//!     Ok(())
//! }
//!
//! async fn follow(client: &Client, scope: &Scope) -> Result<(), Error> {
//!     let mut leaders = client.follow(scope);
//!     loop {
//!         match leaders.next().await? {
//!             Some(leader) => println!("{} leads, at {}", leader.holder, leader.metadata),
//!             None => println!("nobody leads"),
//!         }
//!     }
//! }
//! ```
//!
//! # Hold many scopes
//!
//! One session, and so one lease, can cover many scopes. [`Session::acquire_many`] takes up to 64
//! scopes, all or none. Taking them one by one can deadlock with another session.
//!
//! ```no_run
//! use epoch_client::{Reason, Scope, Session};
//!
//! # async fn example(session: Session) -> Result<(), Box<dyn std::error::Error>> {
//! let scopes: [Scope; 2] = ["accounts/1".parse()?, "accounts/2".parse()?];
//! match session.acquire_many(&scopes).await {
//!     Ok(grants) => {
//!         for grant in &grants {
//!             println!("{} at epoch {}", grant.scope(), grant.epoch());
//!         }
//!         tokio::select! {
//!             () = move_money() => {}
//!             // A revoke can end one of them alone.
//!             () = grants[0].lost() => {}
//!             () = grants[1].lost() => {}
//!         }
//!     }
//!     Err(error) if error.reason() == Some(Reason::ScopeHeld) => println!("{error}"),
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(())
//! # }
//! # async fn move_money() {}
//! ```
//!
//! # Run a job
//!
//! Wait for the scope, resume from the last holder's bookmark, and stop on loss. Only the current
//! grant can write the record, so a stale holder cannot move the bookmark back.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use epoch_client::{Client, Reason, RecordOptions, Scope, Session};
//!
//! # async fn example(client: Client, session: Session) -> Result<(), Box<dyn std::error::Error>> {
//! let scope: Scope = "jobs/nightly".parse()?;
//! let grant = session
//!     .request(&scope)
//!     .wait(Duration::from_secs(3_600))
//!     .metadata("nightly build, host 3")
//!     .send()
//!     .await?;
//!
//! let bookmark = client.get_record(&scope).await?.value.unwrap_or_default();
//! let done: u64 = String::from_utf8(bookmark)?.parse().unwrap_or(0);
//! for step in done..100 {
//!     let certificate = grant.certificate();
//!     tokio::select! {
//!         () = do_step(step, &certificate) => {}
//!         // The step is abandoned; the next holder starts it again.
//!         () = grant.lost() => return Ok(()),
//!     }
//!     let bookmark = (step + 1).to_string();
//!     match grant.put_record(bookmark, RecordOptions::default()).await {
//!         Ok(_written) => {}
//!         Err(error) if error.reason() == Some(Reason::EpochSuperseded) => return Ok(()),
//!         Err(error) => return Err(error.into()),
//!     }
//! }
//! grant.release().await?;
//! # Ok(())
//! # }
//! # async fn do_step(step: u64, certificate: &str) {}
//! ```
//!
//! # End a session whose work is stuck
//!
//! Keepalives continue even when the work does not. With a stall limit, the session is renewed only
//! while [`Session::progress`] is called at least once within that limit. Otherwise it ends as
//! [`Loss::Stalled`], at most one TTL after the limit.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use epoch_client::{Client, Holder, Loss, OpenOptions};
//!
//! # async fn example(client: Client, holder: Holder) -> Result<(), epoch_client::Error> {
//! let options = OpenOptions::new(Duration::from_secs(10));
//! let options = options.with_stall_limit(Duration::from_secs(60));
//! let session = client.open_session_with(&holder, options).await?;
//! loop {
//!     tokio::select! {
//!         () = do_step() => session.progress(),
//!         () = session.lost() => break,
//!     }
//! }
//! if session.loss() == Some(Loss::Stalled) {
//!     println!("a step took more than a minute");
//! }
//! # Ok(())
//! # }
//! # async fn do_step() {}
//! ```
//!
//! # Let a retry replace a stuck attempt
//!
//! If a job queue numbers its deliveries, open the session with [`Client::open_attempt`]. That ends
//! the sessions of the task's lower attempts at once, and refuses those that come later. A lower
//! attempt may already have written, so use an intent that all attempts share.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use epoch_client::{AttemptNumber, Client, Holder, OpenOptions, TaskAttempt};
//!
//! # async fn example(client: Client, holder: Holder) -> Result<(), Box<dyn std::error::Error>> {
//! let attempt = TaskAttempt {
//!     task: "invoices/1042".parse()?,
//!     number: AttemptNumber::new(2)?,
//! };
//! let intent = attempt.task.intent("charge")?;
//! let options = OpenOptions::new(Duration::from_secs(10));
//! let session = client.open_attempt(&holder, options, attempt).await?;
//! let grant = session.acquire(&"customers/7".parse()?).await?;
//! let charged = charge(&grant, &intent).await;
//! match session.replaced_by().await? {
//!     // Do not acknowledge the job: it belongs to that attempt now.
//!     Some(newer) => println!("replaced by attempt {newer}"),
//!     None => report_to_the_queue(charged),
//! }
//! # Ok(())
//! # }
//! # async fn charge(_: &epoch_client::Grant, _: &epoch_client::IntentId) -> bool { true }
//! # fn report_to_the_queue(_: bool) {}
//! ```
//!
//! # Hold a grant across steps
//!
//! One step takes the grant and [detaches](Grant::detach) it. Later steps, in any process, resume
//! it by its [`GrantHandle`], and the last step releases it. Each [`Step`] gets a new epoch, which
//! fences the steps before it. Nothing renews the grant between steps, so its TTL is the longest
//! pause.
//!
//! ```no_run
//! use epoch_client::{Client, Grant, GrantHandle, Step, StepNumber};
//!
//! # async fn example(client: Client, grant: Grant) -> Result<(), Box<dyn std::error::Error>> {
//! let stored: String = grant.detach().await?.to_string();
//!
//! // A later step. If the grant is lost, this fails: it never acquires again.
//! let handle: GrantHandle = stored.parse()?;
//! let grant = client.resume_step(&handle, Step::new(StepNumber::new(1)?)).await?;
//! raise_barrier(&grant.certificate()).await;
//! write_report(&grant.certificate()).await;
//! grant.detach().await?;
//!
//! // The last step.
//! client.release_grant(&handle).await?;
//! # Ok(())
//! # }
//! # async fn raise_barrier(certificate: &str) {}
//! # async fn write_report(certificate: &str) {}
//! ```
//!
//! # Hand a grant over
//!
//! To pass a running task to another host, ahead of the scope's queue, detach its grant. That host
//! resumes the handle with [`Step::holder`] and [`Step::metadata`], and gets the next epoch.
//!
//! [`Grant::transfer`] gives a grant to the session with a given [`Session::hash`]. That session
//! finds it with its next keepalive, and lists it in [`Session::unclaimed`];
//! [`Session::until_unclaimed`] waits for that. A watch of the scope shows the transfer at once.
//! [`Session::adopt`] turns it into a [`Grant`].
//!
//! ```no_run
//! # async fn example(grant: epoch_client::Grant, to: epoch_client::SessionHash) -> Result<(), epoch_client::Error> {
//! let epoch = grant.transfer(&to).await?; // the other session's
//! # Ok(())
//! # }
//! ```
//!
//! ```no_run
//! # async fn example(session: epoch_client::Session) -> Result<(), epoch_client::Error> {
//! for given in session.until_unclaimed().await? {
//!     if let Some(grant) = session.adopt(&given.scope).await? {
//!         println!("{} at epoch {}", grant.scope(), grant.epoch());
//!         grant.keep();
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Call through a gateway
//!
//! `epoch-gateway` fences an HTTP API or an MCP server. [`GatewayLayer`] adds a grant's certificate
//! to an HTTP client's requests, and [`GatewayService::barrier`] shuts earlier holders out. For tool
//! calls, use [`Grant::tool_meta`] and [`Grant::check_tool_result`].
//!
//! # Connect over TLS
//!
//! An `https://host:port` endpoint is verified against the system's CAs, or those in
//! [`Options::tls`], which also holds the client's certificate. With that option set, an endpoint
//! without a scheme uses `https://` and `http://` is refused, so nothing is sent in plaintext by
//! mistake. A [`Token`] is never sent in plaintext to another host. [`Tls::from_files`] and
//! [`Token::from_file`] read their files again, so you can renew them while the client runs.
//!
//! ```no_run
//! use std::path::Path;
//!
//! use epoch_client::{Client, Endpoint, Options, Tls};
//!
//! # fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let options = Options {
//!     tls: Some(Tls::from_files(Some(Path::new("client-ca.pem")), None)?),
//!     token: Some("a-bearer-token".parse()?),
//!     ..Options::default()
//! };
//! let endpoint: Endpoint = "node-a.example:7600".parse()?;
//! let client = Client::connect([endpoint], options)?;
//! # drop(client);
//! # Ok(())
//! # }
//! ```
//!
//! # Watch
//!
//! ```no_run
//! # async fn example(client: epoch_client::Client) -> Result<(), epoch_client::Error> {
//! use epoch_client::Watched;
//!
//! let mut watch = client.watch(Watched::Prefix("jobs/".to_owned()), None).await?;
//! loop {
//!     let event = watch.next().await?;
//!     println!("{} {} {}", event.kind, event.scope, event.epoch);
//! }
//! # }
//! ```
//!
//! To resume later or in another process, watch after the cursor of the last event that you
//! processed. If you have processed all received events, [`Watch::cursor`] works too. If the
//! cluster no longer has the following events (`WATCH_COMPACTED`), list first. This example lists
//! one holder's scopes, then watches everything after that moment.
//!
//! ```no_run
//! use epoch_client::v1::ListRequest;
//! use epoch_client::{Client, Watched};
//!
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let request = ListRequest {
//!     holder: "agent-7".to_owned(),
//!     ..ListRequest::default()
//! };
//! let list = client.list_all(request).await?;
//! for held in list.scopes {
//!     println!("{} at epoch {}", held.scope, held.epoch.unwrap_or_default());
//! }
//! // A watch filters by scope, so it includes the events of other holders.
//! let mut watch = client.watch(Watched::All, Some(list.cursor.parse()?)).await?;
//! loop {
//!     let event = watch.next().await?;
//!     println!("{} {} {}", event.kind, event.scope, event.epoch);
//! }
//! # }
//! ```
//!
//! # Verify certificates, in a resource
//!
//! The operator gives a resource a pin (`epochctl key pin`). Starting from the pin, the resource
//! follows the cluster's trust bundles, so key rotations need no action. Verification shows whom
//! the cluster granted the scope; writes must also pass a guard, which compares epochs.
//!
//! ```no_run
//! use std::time::{SystemTime, UNIX_EPOCH};
//!
//! use epoch_client::{Client, Pins, TrustFollower, TrustSettings};
//!
//! # async fn example(client: Client, pins: Pins, token: &str) -> Result<(), Box<dyn std::error::Error>> {
//! let settings = TrustSettings {
//!     audience: Some("ledger".to_owned()),
//!     // One stolen node key then forges nothing. Acquires must request as many signatures.
//!     signatures: 2,
//!     file: Some("/var/lib/ledger/trust.json".into()),
//!     ..TrustSettings::default()
//! };
//! let follower = TrustFollower::start(client, pins, settings).await?;
//! let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?;
//! let certificate = follower.verify(token, now_ms).await?;
//! println!("{} at epoch {}", certificate.scope(), certificate.epoch());
//! # Ok(())
//! # }
//! ```
//!
//! # Errors
//!
//! Every call has one overall deadline. If a node does not answer, the call moves to the next one
//! with the same request id. If the deadline passes first, the outcome may be unknown: see
//! [`Error::outcome_unknown`]. A definite refusal is never retried:
//!
//! ```no_run
//! # async fn example(client: epoch_client::Client) {
//! use epoch_client::Reason;
//! use epoch_client::v1::AcquireRequest;
//!
//! let request = AcquireRequest {
//!     scope: "reports/research-note".to_owned(),
//!     session_id: "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.42.0".to_owned(),
//!     request_id: 1,
//!     ..AcquireRequest::default()
//! };
//! match client.acquire(request).await {
//!     Ok(grant) => println!("epoch {}", grant.epoch),
//!     Err(error) if error.reason() == Some(Reason::ScopeHeld) => println!("{error}"),
//!     Err(error) if error.outcome_unknown() => println!("retry with request id 1: {error}"),
//!     Err(error) => println!("{error}; {}", error.next_step()),
//! }
//! # }
//! ```
//!
//! # Source files
//!
//! In this table, no module imports from a row below its own.
//!
//! | Subject | Files |
//! | --- | --- |
//! | Basics | The error of every call (`error.rs`), why something is lost (`loss.rs`), a watch's events (`event.rs`), parsing answers (`wire.rs`), the lease clock (`clock.rs`), locks (`sync.rs`), and the system's CAs on Linux and macOS (`platform.rs`). |
//! | Settings | Time-outs (`transport/options.rs`), addresses (`transport/endpoint.rs`), credentials (`transport/tls.rs`, `transport/token.rs`), and tests' connections in memory (`transport/connector.rs`). |
//! | Failures | Which failures are retried, and after what pause (`transport/retry.rs`); their texts (`transport/status.rs`). |
//! | Connections | Looking names up (`transport/pool/lookup.rs`), opening a connection (`transport/tcp.rs`, `transport/dialer.rs`), checking the node's cluster (`transport/greeting.rs`, `transport/channel.rs`), and batching a busy client's calls (`transport/batch.rs`). |
//! | Leader following | `transport/pool.rs` picks the next node, `transport/pool/hint.rs` follows hints, and `transport/pool/deposed.rs` notices a replaced leader. |
//! | One call | `transport.rs` owns the pool. `transport/call.rs` makes tries until the deadline, and `transport/tries.rs` turns their failures into one error. `transport/unary.rs` sends each try, and splits a long wait into several calls. |
//! | Leases and the loss signal | `session_state/` calls no node. `session_state/lease.rs` computes when a lease ends and a keepalive is due, and `session_state/session.rs` signals the loss. `session_state/registry.rs` has a session's grants (`session_state/grant.rs`, `session_state/holding.rs`). `session_state/listing.rs` decides when to list them, and `session_state/certificate.rs` when to refresh a certificate. `session_state/open_sessions.rs` has a client's sessions, and `session_state/keepalive_handle.rs` the commands to their task. `session_state/background_closes.rs` tracks the closes that a shutdown waits for. |
//! | RPCs | `client.rs` is the client, and `client/rpc.rs` has a method for each RPC. `client/acquire.rs` has Acquire and its waits. `client/pages.rs` has those of the paged lists, and follows their pages. `client/record_order.rs` numbers record writes. `client/trust_chain.rs` caches the trust bundles for writers. `client/replacement.rs` asks whether an attempt of a task was replaced. |
//! | Background work | `session/keepalive.rs` renews all leases, on its own thread (`session/keepalive_thread.rs`). It lists grants (`session/holdings.rs`), and replaces certificates that are old (`session/refresh.rs`) or whose key was retired (`session/signers.rs`). |
//! | Sessions and grants | `session/` has the handles (`session/handle.rs`, `session/grant.rs`) and what users do with them: `session/open.rs`, `session/acquire.rs` (of a scope or a set: `session/wanted.rs`), both in one call (`session/hold.rs`), `session/transfer.rs`, a grant that spans steps (`session/steps.rs`), `session/record.rs`, `session/shutdown.rs`, and close and release (`session/give_back.rs`). `session/request_id.rs` and `session/request_guard.rs` make an acquire safe to retry. |
//! | Watches | `watch.rs`, with `watch/compaction.rs`. `watch/follow.rs` follows the holder of one scope. |
//! | Trust | `trust.rs` follows bundles for a resource. `trust/fetcher.rs`, on its own thread, fetches (`trust/chain.rs`) and stores them (`trust/store.rs`). `trust/schedule.rs` decides when, and notices freezes. `trust/cut_off.rs` judges chains under another root key. |
//! | Gateways | `gateway.rs`, with the `tower` layer (`gateway/layer.rs`), barriers (`gateway/barrier.rs`) and MCP tool calls (`gateway/tool.rs`). |
//! | Tests | `tests/` runs the client against scripted nodes (`tests/fake_node.rs`). |
//!
//! To add an RPC, add a row in `client/rpc.rs`. Writing `send_batched` in that row enables
//! batching. Use it only for RPCs that `epoch-proto` lists as safe to repeat. A paged list gets its row
//! in `client/pages.rs`.
//!
//! Architecture invariants:
//!
//! - A client stays with one cluster. A connection carries no call before its node has named that
//!   cluster (`transport/channel.rs`).
//! - A lease ends in the client before it ends in the cluster (`session_state/lease.rs`).

mod client;
mod clock;
mod error;
mod event;
mod gateway;
mod loss;
mod platform;
mod session;
mod session_state;
mod sync;
#[cfg(test)]
mod tests;
mod transport;
mod trust;
mod watch;
mod wire;

pub use client::{Backup, Client, Paged, Pages, TrustChain};
pub use error::{Error, ErrorKind};
pub use event::{Event, EventKind};
pub use gateway::{GatewayLayer, GatewayService};
pub use loss::{GrantLoss, Loss};
pub use session::{
    Acquire, Grant, NewSession, OpenOptions, PendingGrant, PendingGrants, Record, RecordDeleted,
    RecordOptions, RecordWritten, Session, Step, Waitable,
};
pub use session_state::holding::{Holding, Waiting};
pub use transport::endpoint::{Endpoint, EndpointError};
pub use transport::options::{ATTEMPT_TIMEOUT_DEFAULT, DEADLINE_DEFAULT, Options};
pub use transport::tls::Tls;
pub use transport::token::{Token, TokenError, TokenFileError};
pub use trust::{REFETCH_AFTER_DEFAULT, TrustFileError, TrustFollower, TrustSettings};
pub use watch::{CurrentHolder, Follow, Watch, Watched};

pub use epoch_core::{
    AttemptNumber, Certificate, Cursor, Epoch, GrantHandle, GrantHandleError, Holder, HolderKey,
    Incarnation, IntentId, OpenId, Pin, Pins, Position, Reason, Receipt, RequestId, Scope,
    ScopeSet, ScopeSetError, SessionHash, SessionId, StepNumber, Task, TaskAttempt, Thumbprint,
    VerifyError,
};
pub use epoch_proto::v1;

// Only epochd's own tests use these. They can change in any release.
#[doc(hidden)]
pub use self::{clock::Clock, transport::connector::Connector};
