//! The settings of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use epochd_node::BackupSettings;
use serde::Deserialize;

use super::error::SettingsError;

const INTERVAL_DEFAULT: Duration = Duration::from_hours(1);
/// The allowed backup intervals, in seconds. The shortest is one second, because a backup's name
/// has its time in whole seconds.
const INTERVAL_S: std::ops::RangeInclusive<u64> = 1..=366 * 86_400;
const KEEP_DEFAULT: usize = 24;

/// Scheduled backups.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupArgs {
    /// Write backups into this folder, on a schedule. Nodes may share it [default: no backups,
    /// except in the Debian package].
    #[arg(long = "backup-dir", env = "EPOCHD_BACKUP_DIR", value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The folder to use if no other setting names one. The Debian package's service sets it, because
    /// `EPOCHD_BACKUP_DIR` would override the operator's file.
    #[arg(
        long = "backup-default-dir",
        env = "EPOCHD_BACKUP_DEFAULT_DIR",
        hide = true
    )]
    #[serde(skip)]
    default_dir: Option<PathBuf>,
    /// The time between two backups, from 1s to 366d, or `off` for no backups [default: 1h].
    #[arg(
        long = "backup-interval",
        env = "EPOCHD_BACKUP_INTERVAL",
        value_name = "DURATION"
    )]
    interval: Option<String>,
    /// How many backups to keep in the folder [default: 24].
    #[arg(long = "backup-keep", env = "EPOCHD_BACKUP_KEEP", value_name = "COUNT")]
    keep: Option<usize>,
}

impl BackupArgs {
    pub(super) fn or(self, file: Self) -> Self {
        Self {
            dir: self.dir.or(file.dir),
            default_dir: self.default_dir,
            interval: self.interval.or(file.interval),
            keep: self.keep.or(file.keep),
        }
    }

    pub(super) fn settings(self) -> Result<Option<BackupSettings>, SettingsError> {
        let dir = self.dir.or(self.default_dir);
        let is_unset = dir.is_none() && self.interval.is_none() && self.keep.is_none();
        if is_unset || self.interval.as_deref() == Some("off") {
            return Ok(None);
        }
        let Some(dir) = dir.filter(|dir| !dir.as_os_str().is_empty()) else {
            return Err(SettingsError::NoBackupDir);
        };
        let keep = self.keep.unwrap_or(KEEP_DEFAULT);
        if keep == 0 {
            return Err(SettingsError::NoBackupsKept);
        }
        let interval = self.interval.as_deref().map(interval).transpose()?;
        Ok(Some(BackupSettings {
            dir,
            interval: interval.unwrap_or(INTERVAL_DEFAULT),
            keep,
        }))
    }
}

fn interval(text: &str) -> Result<Duration, SettingsError> {
    let time = epoch_proto::duration::parse(text)
        .map_err(|error| SettingsError::BackupIntervalMalformed(text.to_owned(), error))?;
    if time.subsec_nanos() != 0 || !INTERVAL_S.contains(&time.as_secs()) {
        return Err(SettingsError::BackupIntervalOutOfBounds(text.to_owned()));
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packages_folder_applies_unless_the_file_names_another_or_turns_backups_off() {
        for (file, dir) in [
            ("", Some("/default")),
            ("keep = 3", Some("/default")),
            ("dir = '/own'", Some("/own")),
            ("interval = 'off'", None),
        ] {
            let service = BackupArgs {
                default_dir: Some("/default".into()),
                ..BackupArgs::default()
            };
            let settings = service
                .or(toml::from_str(file).unwrap())
                .settings()
                .unwrap();
            assert_eq!(settings.map(|backups| backups.dir), dir.map(PathBuf::from));
        }
    }
}
