//! The wire formats: code generated from `proto/`, the mapping from reasons to gRPC and HTTP
//! status codes, and what a node's status means for the cluster's health.

pub mod base64url;
pub mod batch;
mod cluster_name;
mod codec;
pub mod duration;
pub mod health;
mod json;
mod size;
mod status;

pub use cluster_name::{CLUSTER_HEADER, ClusterName};
pub use size::parse_size;
pub use status::{ERROR_DOMAIN, grpc_code, http_status, is_refusal, reason_of, refusal};

/// The public API.
#[expect(
    missing_docs,
    unused_qualifications,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub mod v1 {
    tonic::include_proto!("epochd.v1");
}

/// The messages that nodes exchange.
#[expect(
    missing_docs,
    unused_qualifications,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub mod raft {
    tonic::include_proto!("epochd.raft.v1");
}

/// The public API's descriptors, for reflection.
pub const PUBLIC_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/public.bin"));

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
