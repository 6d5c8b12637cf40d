//! These deserializers accept two things that protobuf's JSON allows and serde does not: a number
//! in quotes, and `null` in place of a default value.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

pub(crate) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

pub(crate) fn number<'de, D: Deserializer<'de>, T: TryFrom<u64> + Default>(
    from: D,
) -> Result<T, D::Error> {
    optional_number(from).map(Option::unwrap_or_default)
}

pub(crate) fn optional_number<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::deserialize(from)?.map(|Number(number)| number))
}

struct Number<T>(T);

impl<'de, T: TryFrom<u64>> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(NumberVisitor(PhantomData)).map(Self)
    }
}

struct NumberVisitor<T>(PhantomData<T>);

impl<T: TryFrom<u64>> Visitor<'_> for NumberVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a whole number from 0 to 2^{} - 1", size_of::<T>() * 8)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        T::try_from(number).map_err(|_large| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    /// Accepts a signed number too, because formats such as TOML have no unsigned ones.
    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        match u64::try_from(number) {
            Ok(number) => self.visit_u64(number),
            Err(_negative) => Err(E::invalid_value(Unexpected::Signed(number), &self)),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        match text.parse() {
            Ok(number) => self.visit_u64(number),
            Err(_no_number) => Err(E::invalid_value(Unexpected::Str(text), &self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use crate::v1::{AcquireRequest, GetRequest, RevokeRequest};

    #[test]
    fn a_number_is_read_with_and_without_quotes_and_written_without() {
        for (given, epoch) in [
            (json!(42), Some(42)),
            (json!("42"), Some(42)),
            (json!(null), None),
        ] {
            let request: RevokeRequest = from_value(json!({ "epoch": given })).unwrap();
            assert_eq!(request.epoch, epoch);
            assert_eq!(
                serde_json::to_value(request).unwrap()["epoch"],
                json!(epoch)
            );
        }
    }

    #[test]
    fn null_is_the_default_of_a_field() {
        let nulls =
            json!({"metadata": null, "reissue": null, "audience": null, "signatures": null});
        assert_eq!(
            from_value::<AcquireRequest>(nulls).unwrap(),
            AcquireRequest::default()
        );
    }

    #[test]
    fn what_does_not_fit_the_field_is_refused() {
        for given in [
            json!(-1),
            json!("-1"),
            json!(1.5),
            json!(""),
            json!("4294967296"),
        ] {
            let refused = from_value::<GetRequest>(json!({ "queueLimit": given })).unwrap_err();
            assert!(refused.to_string().contains("0 to 2^32 - 1"), "{refused}");
        }
    }
}
