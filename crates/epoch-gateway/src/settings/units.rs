//! Values of settings, as people type them in a flag or in the file.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Error, Result, ensure};
use serde::{Deserialize, Deserializer};
use toml::Value;

/// Converts a value of the settings file into the text that the flag would have.
fn text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        Value::Array(items) => items.into_iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

macro_rules! deserialize_as_text {
    ($($type:ty),*) => {$(
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
                text(Value::deserialize(value)?).parse().map_err(serde::de::Error::custom)
            }
        }
    )*};
}
deserialize_as_text!(Span, Size);

/// A duration.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Span(pub(crate) Duration);

impl FromStr for Span {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let span = epoch_proto::duration::parse(text)
            .map_err(|error| anyhow::anyhow!("{text:?}: {error}"))?;
        ensure!(
            span <= Duration::from_hours(30 * 24),
            "{text:?} is above 30 days"
        );
        Ok(Self(span))
    }
}

/// A number of bytes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Size(pub(crate) usize);

impl FromStr for Size {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let bytes = epoch_proto::parse_size(text).and_then(|bytes| usize::try_from(bytes).ok());
        let bytes = bytes
            .filter(|bytes| (1..=1 << 30).contains(bytes))
            .map(Self);
        bytes.with_context(|| {
            format!("{text:?} is not a size of up to 1GiB, such as 512KiB or 32MiB")
        })
    }
}

/// A list, separated by commas or spaces.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(from = "Value")]
pub(crate) struct Words(pub(crate) Vec<String>);

impl From<String> for Words {
    fn from(text: String) -> Self {
        Self(
            text.split(',')
                .flat_map(str::split_whitespace)
                .map(Into::into)
                .collect(),
        )
    }
}

impl From<Value> for Words {
    fn from(value: Value) -> Self {
        text(value).into()
    }
}

impl Words {
    pub(crate) fn parsed<T: FromStr<Err: Into<Error>>>(&self) -> Result<Vec<T>> {
        let parse = |word: &String| {
            word.parse()
                .map_err(Into::into)
                .context(format!("{word:?}"))
        };
        self.0.iter().map(parse).collect()
    }
}

/// Deserializes one list from the file, for a setting whose flag can be repeated.
pub(super) fn one<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<Words>, D::Error> {
    Ok(vec![Words::deserialize(value)?])
}
