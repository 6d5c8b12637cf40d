//! The harness of the system tests, the benchmarks and the demo.
//!
//! The harness starts the real binaries as processes, with real disks and sockets, and calls them
//! as any client would. It records what the clients saw, and checks that with the promise checkers
//! of `epoch-lab`.
//!
//! | subject | files |
//! | --- | --- |
//! | Servers | A cluster (`cluster.rs`, `cluster/`) and PostgreSQL (`postgres.rs`), which the drills' launcher starts. A git remote (`git_server.rs`) and S3 (`s3.rs`). |
//! | Programs | Finding them (`binaries.rs`), running them (`command_line.rs`), `epochctl` with a cluster (`shell.rs`), and an output that nobody reads (`pipe.rs`). |
//! | The JSON API | A client of one node (`json_client.rs`), its answers' fields (`json.rs`), and grants in one step (`grants.rs`). |
//! | gRPC and TLS without the client library | `caller.rs`, `raw_grpc.rs`, `raw_batch.rs`, `raw_watch.rs`, `keepalive_stream.rs` and `tls.rs` |
//! | Load | `load.rs` runs the drills' workers over `load/failover_caller.rs`, which retries plain calls at one node after another. `scale.rs` fills a cluster with scopes. |
//! | Clients in processes of their own | `agent.rs` drives one, such as that of `waiter.rs`. |
//! | The demo | `demo.rs` and `demo/`, with the guarded resource in `report.rs`. |
//! | A test's sizes and random choices | `setting.rs` and `seed.rs` |
//! | The demo, the agents and two measurements, as programs | `bin/` |

pub mod agent;
pub mod binaries;
pub mod caller;
pub mod cluster;
pub mod command_line;
pub mod demo;
pub mod git_server;
pub mod grants;
mod json;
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

pub use epoch_os::clock;
pub use epochctl_drill::eventually;
pub use epochctl_drill::launcher::{folder, ports, procfs, proxy, wait};

/// Returns the hash under which a cluster stores a bearer token.
pub fn token_hash(token: &str) -> String {
    use base64::Engine as _;
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, token.as_bytes());
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(digest)
}
