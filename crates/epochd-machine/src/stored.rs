//! Conversion between the machine's values and the protobuf messages that store them.
//!
//! Decoding parses every value into a type that is always valid. It refuses bytes that this version
//! would not have written, so nothing stored is silently dropped.

use std::fmt::Display;
use std::num::NonZeroU64;

use epoch_core::{Epoch, Holder, KeyId, OpenId, Principal, RequestId, Scope, StepNumber};
use uuid::Uuid;

use crate::{Format, Unreadable};

/// `cargo run -p epochd-codegen` generates this module from `proto/epochd/state/v1/state.proto`.
#[allow(
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    reason = "generated"
)]
pub(crate) mod proto {
    include!("stored/generated/epochd.state.v1.rs");
}

/// Why stored bytes are not a batch, a row or a snapshot's head.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The batch is larger than a log entry can be.
    #[error("{0} bytes are too large for a batch")]
    TooLarge(usize),
    /// The magic is missing.
    #[error("these bytes are not a batch")]
    NotABatch,
    /// This version cannot read the format.
    #[error("it is of another format")]
    Format(#[from] Unreadable),
    /// The data holds something that only a later format has.
    #[error("it is labelled as format {0}, but holds a part of a later format")]
    LaterFormat(Format),
    /// The bytes are not a protobuf message of this type.
    #[error("malformed message")]
    Malformed(#[from] prost::DecodeError),
    /// The data has unknown fields or trailing bytes, or uses an encoding that this version does
    /// not write.
    #[error("the message has {len} bytes, of which only {known} are known to this binary")]
    UnknownBytes {
        /// The stored length.
        len: usize,
        /// The length of the decoded message when it is encoded again.
        known: usize,
    },
    /// A value is missing or out of bounds. The text names the field.
    #[error("{0}")]
    Invalid(String),
}

pub(crate) fn invalid(why: impl Display) -> DecodeError {
    DecodeError::Invalid(why.to_string())
}

pub(crate) fn required<T>(part: Option<T>) -> Result<T, DecodeError> {
    part.ok_or_else(|| invalid("missing"))
}

/// Decodes a message that must fill `bytes`.
///
/// prost drops unknown fields, repeated scalars, explicit defaults and padded varints. Each of
/// these makes the bytes longer than the message's own encoding, so comparing lengths finds them.
/// Fields in another order pass, since they mean the same.
pub(crate) fn decode_whole<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, DecodeError> {
    let message = M::decode(bytes)?;
    match (bytes.len(), message.encoded_len()) {
        (len, known) if len == known => Ok(message),
        (len, known) => Err(DecodeError::UnknownBytes { len, known }),
    }
}

/// A value that is stored as the protobuf field or message `P`.
pub(crate) trait Stored<P>: Sized {
    fn store(&self) -> P;
    fn parse_stored(stored: P) -> Result<Self, DecodeError>;
}

/// Parses one field of a message, and names the field in the error.
macro_rules! field {
    ($message:ident.$field:ident $($unused:ident)?) => {
        $crate::Stored::parse_stored($message.$field)
            .map_err(|error| $crate::invalid(format!("{}: {error}", stringify!($field))))?
    };
}

/// Implements [`Stored`] for a struct, field by field: `Type as Message { a, b as b_in_proto }`.
/// Every field of the struct must be listed. The struct also becomes usable as a required message
/// field.
macro_rules! stored_struct {
    ($type:ident as $message:ident { $($field:ident $(as $stored:ident)?),* }) => {
        impl $crate::Stored<$crate::proto::$message> for $type {
            fn store(&self) -> $crate::proto::$message {
                let mut message = $crate::proto::$message::default();
                $($crate::stored_struct!(@at message $($stored)? $field) = $crate::Stored::store(&self.$field);)*
                message
            }

            fn parse_stored(message: $crate::proto::$message) -> Result<Self, $crate::DecodeError> {
                Ok(Self { $($field: $crate::field!(message.$($stored)? $field)),* })
            }
        }
        $crate::stored_value!($type as Option<$crate::proto::$message>, |value| Some(value.store()),
            |stored| $crate::required(stored).and_then(Self::parse_stored));
    };
    (@at $message:ident $field:ident $($unused:ident)?) => { $message.$field };
}

/// Implements [`Stored`] from two expressions: `Type as Stored, |value| store, |stored| parse`.
macro_rules! stored_value {
    ($type:ty as $stored:ty, |$value:ident| $store:expr, |$input:ident| $parse:expr) => {
        impl $crate::Stored<$stored> for $type {
            fn store(&self) -> $stored {
                let $value = self;
                $store
            }

            fn parse_stored($input: $stored) -> Result<Self, $crate::DecodeError> {
                $parse.map_err($crate::invalid)
            }
        }
    };
}
pub(crate) use {field, stored_struct, stored_value};

impl<P, T: Stored<P>> Stored<Option<P>> for Option<T> {
    fn store(&self) -> Option<P> {
        self.as_ref().map(T::store)
    }

    fn parse_stored(stored: Option<P>) -> Result<Self, DecodeError> {
        stored.map(T::parse_stored).transpose()
    }
}

impl<P, T: Stored<P>> Stored<Vec<P>> for Vec<T> {
    fn store(&self) -> Vec<P> {
        self.iter().map(T::store).collect()
    }

    fn parse_stored(stored: Vec<P>) -> Result<Self, DecodeError> {
        stored.into_iter().map(T::parse_stored).collect()
    }
}

impl<const N: usize> Stored<Vec<u8>> for [u8; N] {
    fn store(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn parse_stored(stored: Vec<u8>) -> Result<Self, DecodeError> {
        let wrong = |bytes: Vec<u8>| invalid(format!("{} bytes instead of {N}", bytes.len()));
        stored.try_into().map_err(wrong)
    }
}

/// A parser that accepts everything. It is for types that have no invalid stored form.
fn valid<T>(value: T) -> Result<T, !> {
    Ok(value)
}

stored_value!(bool as bool, |flag| *flag, |flag| valid(flag));
stored_value!(u8 as u8, |n| *n, |n| valid(n));
stored_value!(u32 as u32, |n| *n, |n| valid(n));
stored_value!(u64 as u64, |n| *n, |n| valid(n));
stored_value!(Option<NonZeroU64> as u64, |n| n.map_or(0, NonZeroU64::get), |n| valid(NonZeroU64::new(n)));
stored_value!(Epoch as u64, |epoch| epoch.get(), |n| Self::new(n));
stored_value!(StepNumber as u64, |step| step.get(), |n| Self::new(n));
stored_value!(RequestId as u64, |id| id.get(), |n| Self::new(n));
stored_value!(Option<RequestId> as u64, |id| id.map_or(0, RequestId::get), |n| (n != 0).then(|| RequestId::new(n)).transpose());
stored_value!(Scope as String, |name| name.as_str().into(), |text| {
    Self::parse(&text)
});
stored_value!(Holder as String, |name| name.as_str().into(), |text| {
    Self::parse(&text)
});
stored_value!(Principal as String, |name| name.as_str().into(), |text| {
    Self::parse(&text)
});
stored_value!(Uuid as Vec<u8>, |id| id.as_bytes().to_vec(), |bytes| {
    Stored::parse_stored(bytes).map(Self::from_bytes)
});
stored_value!(OpenId as Vec<u8>, |id| id.0.store(), |bytes| {
    Stored::parse_stored(bytes).map(Self)
});
stored_value!(KeyId as Vec<u8>, |id| id.as_bytes().to_vec(), |bytes| {
    Stored::parse_stored(bytes).map(Self::from_bytes)
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::assert_invalid;

    #[test]
    fn numbers_names_and_ids_out_of_bounds_are_refused() {
        assert_invalid::<Epoch, _>([0, 1 << 53]);
        assert_invalid::<RequestId, _>([0, 1 << 53]);
        assert_invalid::<Option<RequestId>, u64>([1 << 53]);
        let names = |max: usize| [String::new(), "a\n".to_owned(), "a".repeat(max + 1)];
        assert_invalid::<Scope, _>(names(512));
        assert_invalid::<Holder, _>(names(256));
        assert_invalid::<Principal, _>(names(256));
        assert_invalid::<OpenId, _>([vec![], vec![7; 15], vec![7; 17]]);
        assert_invalid::<KeyId, _>([vec![7; 31], vec![7; 33]]);
    }
}
