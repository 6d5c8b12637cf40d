//! The wire formats: code generated from `proto/`, the mapping from reasons to gRPC and HTTP
//! status codes, and what a node's status means for the cluster's health.
//!
//! # Source files
//!
//! | Subject | Files |
//! | --- | --- |
//! | Messages and services | `generated/` has [`v1`] and `raft`. `cargo run -p epochd-codegen` writes it from the repository's protos. |
//! | Errors | `status.rs` maps reasons to gRPC and HTTP codes. |
//! | Health | `health.rs` turns a status into the verdict and findings of the node's page, its metrics and `epochctl status`. The findings (`health/finding.rs`) are about members (`health/nodes.rs`), slow disks and links (`health/pace.rs`), clocks (`health/clocks.rs`), signing keys (`health/keys.rs`), the room for records (`health/records.rs`) and for tasks (`health/tasks.rs`), the room on disks (`health/space.rs`), backups (`health/backups.rs`), and certificates and tokens that expire (`health/expiry.rs`). `health/tolerance.rs` counts the tolerated failures, and `health/stopping.rs` decides whether one node may stop. |
//! | Calls | `batch.rs` lists the RPCs that may be batched. `cluster_name.rs` is the header that names a cluster. `unary.rs` calls an RPC with encoded bytes, and `codec.rs` has the codecs. |
//! | Values in JSON and settings | Durations (`duration.rs`), sizes (`size.rs`), bytes (`base64url.rs`), and quoted numbers and `null` (`json.rs`). `scope_set.rs` converts a set of scopes. |
//!
//! A new RPC goes into a new service, because a new method would break those who implement a
//! released service's trait. To batch an RPC that is safe to repeat, add its line to `batch.rs`,
//! send it with `send_batched` in `epoch-client`, and list it in the API reference.

mod cluster_name;
pub mod duration;
mod json;
mod scope_set;
mod size;
mod status;

pub use cluster_name::CLUSTER_HEADER;
pub use status::{ERROR_DOMAIN, detail_of, grpc_code, http_status, is_refusal, reason_of};

/// The public API.
#[expect(
    missing_docs,
    unused_qualifications,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub mod v1 {
    include!("generated/epochd.v1.rs");
}

// Only epochd's own crates use the rest. It can change in any release.
#[doc(hidden)]
pub mod base64url;
#[doc(hidden)]
pub mod batch;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod health;
#[doc(hidden)]
pub mod unary;

#[doc(hidden)]
pub use self::{
    cluster_name::ClusterName,
    size::{parse_size, rough_size},
    status::refusal,
};

/// The messages that nodes exchange.
#[doc(hidden)]
#[expect(
    unused_qualifications,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub mod raft {
    include!("generated/epochd.raft.v1.rs");
}

/// The prefix of the intent id that a client generates for the retries of one record write. No
/// later grant sends the same id again. So when a record is deleted, the cluster need not keep the
/// record just to remember such an id.
#[doc(hidden)]
pub const CALL_ID_PREFIX: &str = "epochd-call:";

/// The public API's descriptors, for reflection.
#[doc(hidden)]
pub const PUBLIC_DESCRIPTORS: &[u8] = include_bytes!("generated/public.bin");

/// The descriptors of `google.rpc.ErrorInfo`, for reflection. A client without generated code, such
/// as grpcurl, needs them to show a refusal's reason.
#[doc(hidden)]
pub const ERROR_DESCRIPTORS: &[u8] = tonic_types::pb::FILE_DESCRIPTOR_SET;

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use crate::v1::{KeepAliveResponse, LostGrant};

    #[test]
    fn keepalive_responses_can_be_keys_of_a_set() {
        let notice = KeepAliveResponse {
            lost: vec![LostGrant::default()],
            ..KeepAliveResponse::default()
        };
        let set = HashSet::from([notice.clone(), notice, KeepAliveResponse::default()]);
        assert_eq!(set.len(), 2);
    }
}
