//! This crate handles a node's sockets. It identifies who is at the other end, and limits the
//! resources that each caller may use. It knows nothing about individual RPCs.
//!
//! | File | Holds |
//! | --- | --- |
//! | `tls/listener.rs`, `tls/connector.rs` | Accepting a connection and completing its handshake; dialling a peer. |
//! | `tls/` | The certificates of listeners: reading, verifying, reloading and issuing them. [`tls`] lists its files. |
//! | `connections/serve.rs`, `connections/coalesce.rs` | HTTP on each connection; one write for the replies that are ready together. |
//! | `connections/` | The limits: open files, idle strangers, a connection's tasks, floods of batched calls, large replies. [`connections`] lists its files. |
//! | `quotas.rs` | Fair shares of a resource that all callers use. |
//! | `addresses.rs`, `addresses/change.rs` | Parsing and checking a node's three addresses; new ones for a member. |
//!
//! **Invariant: nodes never exchange plaintext.** A message's sender is the node in the connection's
//! certificate (`tls/peer.rs`).

pub mod addresses;
pub mod connections;
pub mod quotas;
pub mod tls;
