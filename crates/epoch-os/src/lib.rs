//! What epochd needs from the operating system, where the standard library's way is not safe enough.
//! The libraries of epochd use this crate internally, and its API can change in any release.
//!
//! | File | Holds |
//! | --- | --- |
//! | `clock.rs` | The clock of leases, which keeps running during suspend, and the wall clock. |
//! | `resolver.rs` | Name lookups that a slow name server delays only once. |

pub mod clock;
pub mod resolver;
