//! Reads JSON so that the upstream cannot read it differently, and changes it without touching the
//! rest: numbers keep their digits.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use epoch_core::PayloadDigest;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::refusal::{Refusal, Result, excerpt};

/// Returns a caller's JSON without UTF-8's byte-order mark, which RFC 8259 lets a parser ignore.
///
/// Nothing is decoded, unlike in a file. The upstream gets the caller's bytes, so a body in another
/// encoding must stay unreadable here, and keep the digest that ledgers have stored for it.
pub(crate) fn unmarked(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

/// One level of a JSON object.
#[derive(Default, Clone, Serialize)]
pub(crate) struct Object<'a>(BTreeMap<String, Cow<'a, RawValue>>);

impl<'a> Object<'a> {
    /// Parses an object. If a key occurs twice, this keeps the last value. So pass any text from a
    /// caller first to [`digest`], which refuses duplicates.
    pub(crate) fn parse(text: &'a [u8]) -> Option<Self> {
        let members: BTreeMap<_, &RawValue> = serde_json::from_slice(text).ok()?;
        let members = members
            .into_iter()
            .map(|(key, value)| (key, Cow::Borrowed(value)));
        Some(Self(members.collect()))
    }

    /// Returns a member's JSON text. Fails if the object has the key in another letter case,
    /// because Go and .NET ignore the case of keys.
    pub(crate) fn member(&self, name: &str) -> Result<Option<&str>> {
        if let Some(other) = self
            .0
            .keys()
            .find(|key| *key != name && is_alike(key, name))
        {
            let detail = format!("the key {other:?} could be read as {name:?}; send only that");
            return Err(Refusal::invalid(detail));
        }
        Ok(self
            .0
            .get(name)
            .map(|value| value.get())
            .filter(|json| *json != "null"))
    }

    /// Returns the member `name` as an object, which is empty if the member is missing or has
    /// another type.
    pub(crate) fn object(&self, name: &str) -> Result<Object<'_>> {
        let object = self
            .member(name)?
            .and_then(|json| Object::parse(json.as_bytes()));
        Ok(object.unwrap_or_default())
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<String>> {
        self.member(name)?
            .map(|json| scalar(json, name))
            .transpose()
    }

    pub(crate) fn with(&self, name: &str, value: impl Serialize) -> Self {
        // This fails only for maps whose keys are not strings.
        let value = serde_json::value::to_raw_value(&value).unwrap_or_default();
        let mut changed = self.clone();
        changed.0.insert(name.to_owned(), Cow::Owned(value));
        changed
    }

    /// Returns whether any member was removed.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&str) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|name, _| keeps(name));
        self.0.len() < before
    }

    pub(crate) fn to_vec(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// Whether two keys are equal when case is ignored, also by Unicode's rules, in which `ſ` is an
/// `s`.
pub(crate) fn is_alike(one: &str, other: &str) -> bool {
    let fold = |letter: char| letter.to_uppercase().flat_map(char::to_lowercase);
    one.chars().flat_map(fold).eq(other.chars().flat_map(fold))
}

/// A string, an integer or a boolean, as text.
fn scalar(json: &str, name: &str) -> Result<String> {
    let is_integer = json
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'-')
        && json != "-0";
    if is_integer || ["true", "false"].contains(&json) {
        return Ok(json.to_owned());
    }
    let wrong = |_| {
        Refusal::invalid(format!(
            "{name:?} must be a string, an integer or a boolean"
        ))
    };
    serde_json::from_str(json).map_err(wrong)
}

/// The scalar at a path such as `to.0.name`.
pub(crate) fn find(json: &[u8], path: &str) -> Result<Option<String>> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let object = Object::parse(json);
    let found = match &object {
        Some(object) => object.member(name)?,
        None => name.parse().ok().and_then(|index: usize| {
            let items: Vec<&RawValue> = serde_json::from_slice(json).ok()?;
            Some(items.get(index)?.get())
        }),
    };
    match found {
        Some(json) if !rest.is_empty() => find(json.as_bytes(), rest),
        found => found.map(|json| scalar(json, name)).transpose(),
    }
}

/// Like [`find`], but `None` also if the scalar is ambiguous. This is for a server's messages, which
/// the gateway cannot refuse.
pub(crate) fn text_at(json: &[u8], path: &str) -> Option<String> {
    find(json, path).unwrap_or_default()
}

/// A hash that ignores white space and the order of keys. It refuses a duplicate key at any depth.
/// Ledgers store it, so it must never change.
pub(crate) fn digest(json: &[u8]) -> Result<PayloadDigest> {
    let invalid = |error| Refusal::invalid(format!("the JSON is not valid: {error}"));
    let Hashed(hash) = serde_json::from_slice(json).map_err(invalid)?;
    // The parser may round numbers beyond 15 digits, so also hash longer numbers as they are
    // written.
    let numbers = json.split(|byte| !byte.is_ascii_digit() && *byte != b'.');
    let mut long: Vec<_> = numbers.filter(|number| number.len() > 15).collect();
    long.sort_unstable();
    let add = |all: PayloadDigest, number| PayloadDigest::of(&[&all.0[..], number].concat());
    Ok(long.into_iter().fold(PayloadDigest(hash), add))
}

struct Hashed([u8; 32]);
struct Hasher;

fn hashed<E>(parts: &[&[u8]]) -> Result<Hashed, E> {
    Ok(Hashed(PayloadDigest::of(&parts.concat()).0))
}

impl<'de> Deserialize<'de> for Hashed {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(Hasher)
    }
}

macro_rules! visit_literals {
    ($($visit:ident $type:ty),*) => {$(
        fn $visit<E>(self, value: $type) -> Result<Hashed, E> {
            hashed(&[value.to_string().as_bytes()])
        }
    )*};
}

impl<'de> Visitor<'de> for Hasher {
    type Value = Hashed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    visit_literals!(visit_bool bool, visit_u64 u64, visit_i64 i64, visit_f64 f64);

    fn visit_unit<E>(self) -> Result<Hashed, E> {
        hashed(&[b"null"])
    }

    fn visit_str<E>(self, value: &str) -> Result<Hashed, E> {
        hashed(&[b"\"", &PayloadDigest::of(value.as_bytes()).0])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Hashed, A::Error> {
        let mut all = hashed::<A::Error>(&[b"["])?;
        while let Some(Hashed(item)) = items.next_element()? {
            all = hashed::<A::Error>(&[b"[", &all.0, &item])?;
        }
        Ok(all)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Hashed, A::Error> {
        let mut members = BTreeMap::new();
        while let Some((key, Hashed(value))) = map.next_entry::<String, _>()? {
            if members.contains_key(&key) {
                return Err(Error::custom(format!(
                    "the key {:?} is given twice",
                    excerpt(&key)
                )));
            }
            members.insert(key, value);
        }
        members
            .iter()
            .try_fold(hashed::<A::Error>(&[b"{"])?, |all, (key, value)| {
                hashed(&[b"{", &all.0, value, key.as_bytes()])
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_ignores_only_white_space_and_the_order_of_keys() {
        let of = |json: &str| digest(json.as_bytes()).unwrap().0;
        assert_eq!(
            of(r#"{"a":1,"b":["x"]}"#),
            of(r#"{ "b": ["\u0078"], "a": 1 }"#)
        );
        assert_ne!(of("100000000000000000001"), of("100000000000000000999"));
        let distinct = [
            "1",
            "\"1\"",
            "[1]",
            "[[1]]",
            "[1,2]",
            "[2,1]",
            "[]",
            "{}",
            "{\"1\":1}",
        ];
        assert_eq!(
            std::collections::BTreeSet::from(distinct.map(of)).len(),
            distinct.len()
        );
        assert!(digest(br#"[{"a":1,"\u0061":1}]"#).is_err());
    }

    #[test]
    fn a_value_that_parsers_read_differently_is_refused() {
        let json = r#"{"to":[{"id":123456789012345678901234}],"n":1.0,"sku":1,"ſKU":2}"#.as_bytes();
        assert_eq!(
            find(json, "to.0.id").unwrap().unwrap(),
            "123456789012345678901234"
        );
        assert_eq!(find(json, "to.1.id").unwrap(), None);
        for path in ["n", "sku", "to"] {
            assert!(find(json, path).is_err(), "{path}");
        }
    }
}
