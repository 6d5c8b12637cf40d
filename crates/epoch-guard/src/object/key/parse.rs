//! Which texts are keys.

use std::str::FromStr;

use super::{Key, folder_prefix, is_relative_path};
use crate::object::error::{ObjectError, ObjectResult};

/// The longest key, which is the same as in S3.
const KEY_BYTES_MAX: usize = 1_024;

impl Key {
    /// Builds the key for a file of a folder: `PREFIX/PATH`, or `PATH` if the prefix is empty. No
    /// part of the key may be empty, `.` or `..`, so that the object can be saved as a file again.
    pub fn below(prefix: &str, path: &str) -> Result<Self, ObjectError> {
        let text = folder_prefix(prefix) + path;
        match is_relative_path(&text) {
            true => text.try_into(),
            false => Err(ObjectError::Invalid(format!(
                "the key {text:?} has an empty part, `.` or `..`; write the prefix as \"a/b\", or as \
                 \"\" for none"
            ))),
        }
    }
}

impl TryFrom<String> for Key {
    type Error = ObjectError;

    fn try_from(text: String) -> ObjectResult<Self> {
        let fault = match text.chars().find(|c| c.is_control()) {
            Some(control) => format!("the control character {control:?}; remove it"),
            None if (1..=KEY_BYTES_MAX).contains(&text.len()) => return Ok(Self(text)),
            None => format!("{} bytes; give it 1 to {KEY_BYTES_MAX}", text.len()),
        };
        Err(ObjectError::Invalid(format!("the key has {fault}")))
    }
}

impl FromStr for Key {
    type Err = ObjectError;

    fn from_str(text: &str) -> ObjectResult<Self> {
        text.to_owned().try_into()
    }
}
