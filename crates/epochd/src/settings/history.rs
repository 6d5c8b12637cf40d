//! The settings of the history of grants.

use clap::Args;
use epochd_node::HistorySettings;
use reqwest::Url;
use serde::{Deserialize, Deserializer};

use super::error::SettingsError;

/// The lowest allowed age limit. Leaves must be kept long enough that a lagging node still has them
/// when it is asked to sign their checkpoint.
const AGE_MS_MIN: u64 = 10_000;
const BYTES_MIN: u64 = 1 << 20;

/// The history of grants.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HistoryArgs {
    /// How long to keep the history of grants, at least 10s [default: 30d].
    #[arg(
        long = "history-max-age",
        env = "EPOCHD_HISTORY_MAX_AGE",
        value_name = "DURATION"
    )]
    max_age: Option<String>,
    /// How much of the disk the history may take, at least 1MiB [default: 1GiB].
    #[arg(
        long = "history-max-bytes",
        env = "EPOCHD_HISTORY_MAX_BYTES",
        value_name = "SIZE"
    )]
    #[serde(default, deserialize_with = "number_or_text")]
    max_bytes: Option<String>,
    /// A witness that this node, while it leads, asks to cosign the history's checkpoints.
    /// Repeatable.
    #[arg(
        long = "history-witness",
        env = "EPOCHD_HISTORY_WITNESS",
        value_name = "URL",
        value_delimiter = ',',
        hide_env_values = true
    )]
    witness: Option<Vec<String>>,
}

fn number_or_text<'de, D: Deserializer<'de>>(value: D) -> Result<Option<String>, D::Error> {
    let value = toml::Value::deserialize(value)?;
    Ok(Some(
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    ))
}

impl HistoryArgs {
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            max_age: self.max_age.or(file.max_age),
            max_bytes: self.max_bytes.or(file.max_bytes),
            witness: self.witness.or(file.witness),
        }
    }

    pub(crate) fn settings(&self) -> Result<HistorySettings, SettingsError> {
        let is_given = |text: &&str| !text.trim().is_empty();
        let mut bounds = HistorySettings::default().bounds;
        if let Some(age) = self.max_age.as_deref().filter(is_given) {
            let age_ms = epoch_proto::duration::parse(age)
                .ok()
                .map(epoch_os::clock::ms);
            bounds.age_ms = age_ms
                .filter(|ms| *ms >= AGE_MS_MIN)
                .ok_or_else(|| invalid("max_age", age, "at least 10s, such as 90d"))?;
        }
        if let Some(size) = self.max_bytes.as_deref().filter(is_given) {
            bounds.bytes = epoch_proto::parse_size(size)
                .filter(|bytes| *bytes >= BYTES_MIN)
                .ok_or_else(|| invalid("max_bytes", size, "at least 1MiB, such as 4GiB"))?;
        }
        let urls = self.witness.iter().flatten().map(String::as_str);
        let witnesses = urls
            .filter(is_given)
            .map(witness)
            .collect::<Result<_, _>>()?;
        Ok(HistorySettings { bounds, witnesses })
    }
}

fn witness(text: &str) -> Result<Url, SettingsError> {
    const CALL: &str = "/add-checkpoint";
    let url = Url::parse(text.trim()).ok();
    let url = url.filter(|url| ["http", "https"].contains(&url.scheme()));
    let mut url = url.ok_or_else(|| invalid("witness", text, "an http:// or https:// URL"))?;
    let prefix = url.path().trim_end_matches('/').trim_end_matches(CALL);
    url.set_path(&format!("{prefix}{CALL}"));
    Ok(url)
}

fn invalid(name: &'static str, value: &str, wanted: &'static str) -> SettingsError {
    SettingsError::History {
        name,
        value: value.to_owned(),
        wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(file: &str) -> Result<HistorySettings, SettingsError> {
        toml::from_str::<HistoryArgs>(file).unwrap().settings()
    }

    #[test]
    fn values_are_read_as_people_type_them() {
        let default = parse("").unwrap();
        assert_eq!(
            (default.bounds.age_ms, default.bounds.bytes),
            (30 * 86_400_000, 1 << 30)
        );
        for same in ["1073741824", "'1Gi'", "' 1024 MB'", "''"] {
            assert_eq!(parse(&format!("max_bytes = {same}")).unwrap(), default);
        }
        for url in ["http://w/a", " http://w/a/", "http://w/a/add-checkpoint"] {
            let witnesses = parse(&format!("witness = ['{url}']")).unwrap().witnesses;
            assert_eq!(witnesses[0].as_str(), "http://w/a/add-checkpoint");
        }
        for wrong in ["max_bytes = 0", "max_age = '1s'", "witness = ['w:7380']"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
