//! Which ages and prefixes a file's owner may set.

use std::time::Duration;

use epoch_core::Scope;

/// The longest age: 100 years.
pub(crate) const AGE_MS_MAX: u64 = 36_525 * 24 * 3_600_000;

/// Why an age or a prefix was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The age is too short or too long.
    #[error("the age {0:?} is out of range; give from 1 second to 100 years")]
    Age(Duration),
    /// The prefix is empty, or no scope can begin with it.
    #[error("{0:?} is not a prefix; give the beginning of the one-time scopes, such as jobs/")]
    Prefix(String),
    /// The prefix was meant as a pattern, and would match nothing.
    #[error("the prefix {0:?} looks like a pattern; give only its fixed beginning, such as jobs/")]
    Pattern(String),
}

/// An age as it is stored.
pub fn age_ms(age: Duration) -> Result<u64, ValueError> {
    let ms = u64::try_from(age.as_millis()).ok();
    ms.filter(|ms| (1_000..=AGE_MS_MAX).contains(ms))
        .ok_or(ValueError::Age(age))
}

/// Refuses a prefix that would match every scope, or none.
pub fn check_prefix(prefix: &str) -> Result<(), ValueError> {
    if Scope::parse(prefix).is_err() {
        return Err(ValueError::Prefix(prefix.to_owned()));
    }
    if prefix.ends_with(['*', '%', '}', '>']) {
        return Err(ValueError::Pattern(prefix.to_owned()));
    }
    Ok(())
}
