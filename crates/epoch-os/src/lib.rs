//! What epochd needs from the operating system, where the standard library's way is not safe enough.
//! The libraries of epochd use this crate internally, and its API can change in any release.

pub mod clock;
pub mod resolver;
