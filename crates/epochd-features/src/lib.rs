//! This crate has no code. Its manifest makes `epochd`, `epochctl` and `epoch-gateway` ask for the
//! same features of every library that they share.
//!
//! `cargo install` resolves features for each program separately. If two programs differ in one
//! feature of tokio, cargo compiles tokio again, and with it every crate that depends on tokio.
//!
//! The test in `tests/tests/system/layers.rs` names each feature that is missing from the manifest.
