//! Reads the sizes of tests from the environment, through which `scripts/test long` raises them.

use std::env;

use anyhow::{Context as _, Result};

/// The number in the environment variable `name`, or `default`.
pub fn setting(name: &str, default: u64) -> Result<u64> {
    match env::var(name) {
        Ok(text) => text
            .parse()
            .with_context(|| format!("{name} must be a number")),
        Err(_unset) => Ok(default),
    }
}
