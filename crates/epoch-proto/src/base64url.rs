//! Serializes bytes in JSON. They are written as base64url without padding. Both base64 and
//! base64url are read, with or without padding.

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use serde::{Deserialize, Deserializer, Serializer, de};

/// Writes the bytes as base64url without padding.
///
/// # Errors
/// The serializer fails.
pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Base64Display::new(bytes, &URL_SAFE_NO_PAD))
}

/// Reads base64 or base64url, padded or not.
///
/// # Errors
/// The text is not base64.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    // Remove white space, because the `base64` command wraps its output.
    let text: String = text.split_ascii_whitespace().collect();
    let engine = if text.ends_with('=') {
        URL_SAFE
    } else {
        URL_SAFE_NO_PAD
    };
    engine
        .decode(text.replace('+', "-").replace('/', "_"))
        .map_err(|error| de::Error::custom(format!("it is not base64 or base64url ({error})")))
}

/// The same encoding, for bytes that may be absent.
pub mod option {
    use serde::{Deserialize, Deserializer, Serializer};

    #[derive(Deserialize)]
    struct Base64Bytes(#[serde(with = "super")] Vec<u8>);

    /// Writes the bytes as base64url without padding.
    ///
    /// # Errors
    /// The serializer fails.
    pub fn serialize<S: Serializer>(
        bytes: &Option<Vec<u8>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match bytes {
            None => serializer.serialize_none(),
            Some(bytes) => super::serialize(bytes, serializer),
        }
    }

    /// Reads base64 or base64url, padded or not.
    ///
    /// # Errors
    /// The text is not base64.
    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Vec<u8>>, D::Error> {
        let bytes = Option::<Base64Bytes>::deserialize(deserializer)?;
        Ok(bytes.map(|Base64Bytes(bytes)| bytes))
    }
}

#[cfg(test)]
mod tests {
    use crate::v1::{PutRecordRequest, Record};

    #[test]
    fn bytes_survive_and_are_read_in_both_alphabets_padded_or_not() {
        let put = PutRecordRequest {
            value: vec![0xfb, 0xff, 0],
            ..PutRecordRequest::default()
        };
        let json = serde_json::to_value(&put).unwrap();
        assert_eq!(json["value"], "-_8A");
        assert_eq!(
            serde_json::from_value::<PutRecordRequest>(json).unwrap(),
            put
        );
        for text in ["-_8", "-_8=", "+/8", "+/8=", "+/\n8=\n"] {
            let json = serde_json::json!({ "value": text });
            let read: PutRecordRequest = serde_json::from_value(json).unwrap();
            assert_eq!(read.value, [0xfb, 0xff], "{text}");
        }
        for text in ["-_8A=", "{}", "-_8A5"] {
            let json = serde_json::json!({ "value": text });
            assert!(
                serde_json::from_value::<PutRecordRequest>(json).is_err(),
                "{text}"
            );
        }
    }

    #[test]
    fn no_value_and_an_empty_one_are_told_apart() {
        for value in [None, Some(Vec::new()), Some(vec![1])] {
            let record = Record {
                value,
                ..Record::default()
            };
            let json = serde_json::to_value(&record).unwrap();
            assert_eq!(json.get("value").is_some(), record.value.is_some());
            assert_eq!(serde_json::from_value::<Record>(json).unwrap(), record);
        }
    }
}
