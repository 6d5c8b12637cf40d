//! The core tests that need the whole machine. `cargo test` runs one test binary at a time, so the
//! one test in this binary runs alone there too.

mod failover;
