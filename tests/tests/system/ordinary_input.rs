//! Input as people and their tools write it has the same result as clean input, or a refusal that
//! names the cause.

mod command_line;
mod http;
mod server;
