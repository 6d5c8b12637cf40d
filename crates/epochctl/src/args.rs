//! Arguments that several commands share. If an argument can be checked without a node, a wrong value
//! is refused during parsing, with exit code 2.

mod attempt_flags;
mod globals;
mod grant_flags;
mod names;
mod root_key;
mod session_id;
mod usage_error;
mod values;

pub(crate) use self::attempt_flags::AttemptFlags;
pub(crate) use self::globals::Globals;
pub(crate) use self::grant_flags::{AcquireFlags, SignaturesArg};
pub(crate) use self::names::{ListedPrefix, remark_if_prefix, remark_if_slip};
pub(crate) use self::root_key::{RootKeyArg, read_root_key};
pub(crate) use self::session_id::{Redacted, SessionFlag, SessionPositional};
pub(crate) use self::usage_error::usage_error;
pub(crate) use self::values::{TTL_MAX, positive, require, ttl};
