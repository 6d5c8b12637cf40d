//! A proxy that fences what cannot fence itself: HTTP APIs, and agents' tool calls.
//!
//! `gate.rs` compares, records and forwards. `http/` and `mcp/` turn requests into its actions, by the
//! rules of `rule.rs`. The library exists for the program and its tests, and has no stable API.

mod addressee;
mod check;
mod cli;
mod clock;
mod cluster;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod gate;
mod http;
mod json;
mod ledger;
mod mcp;
mod meaning;
mod operate;
#[cfg(feature = "planted-bugs")]
mod planted;
mod platform;
mod refusal;
mod rule;
mod settings;
#[cfg(test)]
#[cfg(feature = "planted-bugs")]
mod simulation;
mod template;

pub use cli::run;
