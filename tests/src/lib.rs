//! The harness of the system tests, the benchmarks and the demo.
//!
//! It starts the real binaries as processes, with real disks and sockets, and calls them as any
//! client would. It records what the clients saw as a history, and checks that with the state
//! machine's own promise checkers.

pub mod agent;
pub mod binaries;
pub mod caller;
pub mod cluster;
pub mod command_line;
pub mod demo;
pub mod git_server;
pub mod grants;
pub mod json_client;
pub mod keepalive_stream;
pub mod load;
pub mod pipe;
pub mod postgres;
pub mod raw_batch;
pub mod raw_grpc;
pub mod raw_watch;
pub mod report;
pub mod s3;
pub mod scale;
pub mod seed;
pub mod setting;
pub mod shell;
pub mod tls;
pub mod waiter;

pub use epoch_clock as clock;
pub use epoch_launcher::{eventually, folder, ports, procfs, proxy, wait};

/// The hash under which a cluster stores a bearer token.
pub fn token_hash(token: &str) -> String {
    use base64::Engine as _;
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, token.as_bytes());
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(digest)
}
