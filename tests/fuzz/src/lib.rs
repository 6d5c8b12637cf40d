//! Fuzz targets: no input from outside causes a panic, and no invalid input is accepted.
//!
//! A target takes bytes, returns whether it accepted them, and panics if an invariant is broken.
//! `scripts/fuzz TARGET` runs one under libFuzzer. This package's tests run every file of the
//! corpus through every target.
//!
//! A fuzzer cannot guess a signature, so an input that starts with `!` is signed first: see
//! [`world::text`].
//!
//! | subject | files |
//! | --- | --- |
//! | The targets | Certificates, bundles and proofs (`signed.rs`), files and names (`stored.rs`), the history's formats (`history.rs`), and calls of a running node (`requests.rs`). |
//! | The keys, names and times that they share | `world.rs` |
//! | The program for libFuzzer | `bin/fuzz.rs`, with the mutations of JSON in `mutate.rs`. |
//!
//! A new target needs a function, a row in [`TARGETS`], and a valid sample in the corpus test. With
//! `EPOCHD_GOLDEN=rewrite`, that test creates the target's folder in the corpus.

#![allow(
    clippy::expect_used,
    clippy::panic,
    reason = "a target reports a broken invariant by a panic"
)]

pub mod history;
mod mutate;
mod requests;
mod signed;
mod stored;
pub mod world;

pub use self::mutate::mutate;

/// A fuzz target. It returns whether it accepted the input.
pub type FuzzTarget = fn(&[u8]) -> bool;

/// All targets by name.
pub const TARGETS: [(&str, FuzzTarget); 34] = [
    ("address_file", epochd_consensus::fuzz_address_file),
    ("backup_name", stored::backup_name),
    ("batch", stored::batch),
    ("bundle", signed::bundle),
    ("certificate", signed::certificate),
    ("cluster_name", stored::cluster_name),
    ("database_url", stored::database_url),
    ("enrolment", signed::enrolment),
    ("fence_text", stored::fence_text),
    ("gateway", epoch_gateway::fuzz::parse),
    ("git_fence", |input| {
        str::from_utf8(input).is_ok_and(epochctl::fuzz_fence)
    }),
    ("grant_handle", stored::grant_handle),
    ("grpc", requests::grpc),
    ("history_archive", history::archive),
    ("history_block", history::block),
    ("history_note", history::note),
    ("history_segment", history::segment),
    ("http", requests::http),
    ("identity", |input| {
        str::from_utf8(input).is_ok_and(epochd_node::login::fuzz_identity)
    }),
    ("join_token", stored::join_token),
    ("key_offer", signed::key_offer),
    ("key_set", stored::key_set),
    ("peer_message", epochd_consensus::fuzz_peer_message),
    ("pins", stored::pins),
    ("pointer", stored::pointer),
    ("proc_receive", stored::proc_receive),
    ("proof", signed::proof),
    ("quorum_certificate", signed::quorum_certificate),
    ("retention", stored::retention),
    ("root_key", stored::root_key),
    ("scope_set", stored::scope_set),
    ("statement", signed::statement),
    ("stored_trust", stored::stored_trust),
    ("text_file", stored::text_file),
];

/// The target of this name.
pub fn target(name: &str) -> Option<FuzzTarget> {
    let found = TARGETS.iter().find(|(known, _)| *known == name);
    found.map(|(_, target)| *target)
}
