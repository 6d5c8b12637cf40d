//! Fuzz targets: no input from outside causes a panic, and no invalid input is accepted.
//!
//! A target takes bytes, returns whether it accepted them, and panics if an invariant is broken.
//! `scripts/fuzz TARGET` runs one under libFuzzer. This package's tests run every file of the
//! corpus through every target.
//!
//! A fuzzer cannot guess a signature, so an input that starts with `!` is signed first: see
//! [`world::text`].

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

/// Returns whether the input was accepted.
pub type FuzzTarget = fn(&[u8]) -> bool;

/// All targets by name.
pub const TARGETS: [(&str, FuzzTarget); 25] = [
    ("backup_name", stored::backup_name),
    ("batch", stored::batch),
    ("bundle", signed::bundle),
    ("certificate", signed::certificate),
    ("cluster_name", stored::cluster_name),
    ("database_url", stored::database_url),
    ("gateway", epoch_gateway::fuzz::parse),
    ("grpc", requests::grpc),
    ("history_archive", history::archive),
    ("history_block", history::block),
    ("history_note", history::note),
    ("history_segment", history::segment),
    ("http", requests::http),
    ("identity", |input| {
        str::from_utf8(input).is_ok_and(epochd::fuzz_identity)
    }),
    ("key_offer", signed::key_offer),
    ("key_set", stored::key_set),
    ("peer_message", epoch_consensus::fuzz_peer_message),
    ("pointer", stored::pointer),
    ("proc_receive", stored::proc_receive),
    ("proof", signed::proof),
    ("quorum_certificate", signed::quorum_certificate),
    ("root_key", stored::root_key),
    ("statement", signed::statement),
    ("stored_trust", stored::stored_trust),
    ("text_file", stored::text_file),
];

/// Runs the input through one target.
///
/// # Panics
/// An invariant is broken, or there is no such target.
pub fn run(name: &str, input: &[u8]) -> bool {
    let found = TARGETS.iter().find(|(target, _)| *target == name);
    let (_, target) = found.expect("one of the targets");
    target(input)
}

/// Defines a target's libFuzzer program. Half of its mutations are JSON-aware.
#[macro_export]
macro_rules! program {
    ($name:literal) => {
        libfuzzer_sys::fuzz_target!(|input: &[u8]| {
            $crate::run($name, input);
        });

        libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
            let input = data.get(..size).unwrap_or_default();
            match $crate::mutate(input, max_size, seed).filter(|_| seed % 2 == 0) {
                Some(changed) => {
                    data[..changed.len()].copy_from_slice(&changed);
                    changed.len()
                }
                None => libfuzzer_sys::fuzzer_mutate(data, size, max_size),
            }
        });
    };
}
