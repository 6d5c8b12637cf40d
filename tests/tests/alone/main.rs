//! This binary has the core tests that need the whole machine. `cargo test` runs one test binary at
//! a time, so the single test in this binary runs alone under `cargo test` too.

mod failover;
