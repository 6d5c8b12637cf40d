//! This file defines the trait that each kind of command implements, and the macro that joins the
//! kinds into [`Command`].
//!
//! [`Command`]: crate::Command

use epoch_core::Scope;

use crate::{Applying, CommandResult, Format};

/// One kind of command. Its stored form is its [`Stored`](crate::Stored) implementation.
pub(crate) trait CommandKind {
    /// Changes the state. After an error, nothing but the audit log may have changed.
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult;

    /// Returns the lowest format whose batches can hold this command.
    fn format(&self) -> Format {
        Format::FIRST
    }

    /// The scopes whose rows are worth prefetching. It only affects speed.
    fn scopes(&self) -> &[Scope] {
        &[]
    }

    /// How many scopes the command asks for, or as many as would take the same work; at least 1.
    fn scope_count(&self) -> usize {
        self.scopes().len().max(1)
    }

    /// Roughly how many grants the command can make or end.
    fn weight(&self) -> usize {
        self.scope_count()
    }
}

/// Generates `Command` from a list of `file::Type`, one for each kind. The type's name is also its
/// name in the proto's `Command`.
macro_rules! commands {
    ($($file:ident::$kind:ident,)*) => {
        use $crate::command::CommandKind as _;
        use $crate::proto::command::Command as Message;
        use $crate::{Applying, CommandResult, DecodeError, Format, Stored, proto, required};
        $(pub use self::$file::*;)*

        /// One change of the state.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command {
            $(#[doc = concat!("See [`", stringify!($kind), "`].")] $kind($kind),)*
        }

        $(impl From<$kind> for Command {
            fn from(command: $kind) -> Self {
                Self::$kind(command)
            }
        })*

        impl Command {
            pub(crate) fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
                match self { $(Self::$kind(command) => command.apply(cx),)* }
            }

            pub(crate) fn scopes(&self) -> &[epoch_core::Scope] {
                match self { $(Self::$kind(command) => command.scopes(),)* }
            }

            pub(crate) fn scope_count(&self) -> usize {
                match self { $(Self::$kind(command) => command.scope_count(),)* }
            }

            pub(crate) fn weight(&self) -> usize {
                match self { $(Self::$kind(command) => command.weight(),)* }
            }

            pub(crate) fn format(&self) -> Format {
                match self { $(Self::$kind(command) => command.format(),)* }
            }
        }

        impl Stored<proto::Command> for Command {
            fn store(&self) -> proto::Command {
                let command = match self { $(Self::$kind(command) => Message::$kind(command.store()),)* };
                proto::Command { command: Some(command) }
            }

            fn parse_stored(message: proto::Command) -> Result<Self, DecodeError> {
                match required(message.command)? {
                    $(Message::$kind(command) => $kind::parse_stored(command).map(Self::$kind),)*
                }
            }
        }
    };
}
pub(crate) use commands;
