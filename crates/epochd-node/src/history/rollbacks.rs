//! This file stores the periods in which history was erased by a known rollback of the cluster's
//! disks.
//!
//! After a rollback, the remaining history shows no gap. Without these periods, queries would name
//! the wrong holders, with no warning. Only the leader sees the proof of a rollback, but any node
//! answers history queries, even after a restart. So the periods are passed on in the answers to
//! pings, and each node stores them. Periods are only ever added or extended, so they need no
//! consensus, and work at every format.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use epoch_proto::raft::LostPeriod;
use epochd_consensus::clock;
use epochd_store::recovery::StorePaths;
use epochd_store::{FileSystem, RealFs, read_sealed};
use parking_lot::Mutex;

/// The file of lost periods, which exists only after a rollback. It is not in `history/`, because
/// an operator may delete the files there.
pub(super) const FILE: &str = "rollbacks.json";
const FILE_BYTES_MAX: usize = 4 << 10;
/// The most periods that are kept, because every answer to a ping carries them all. Beyond this
/// number, the oldest are merged.
const PERIODS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Rollbacks {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) path: PathBuf,
    pub(super) known: Mutex<Vec<LostPeriod>>,
    /// The periods that the file contains. The lock is held during a write.
    pub(super) stored: Arc<tokio::sync::Mutex<Vec<LostPeriod>>>,
}

impl Rollbacks {
    pub(super) fn load(paths: &StorePaths) -> Self {
        let path = paths.folder.join(FILE);
        let read = read_periods(&*paths.fs, &path);
        let known = match &read {
            Ok(periods) => periods.clone(),
            Err(error) => {
                tracing::error!(%error, "{FILE} is unreadable: all history until now is in doubt");
                vec![LostPeriod {
                    since_ms: 0,
                    until_ms: clock::wall_ms(),
                }]
            }
        };
        Self {
            fs: Arc::clone(&paths.fs),
            path,
            known: Mutex::new(known),
            stored: Arc::new(read.unwrap_or_default().into()),
        }
    }
}

/// Fails if the data folder has a rollbacks file that a node could not read.
pub fn check_rollbacks_file(folder: &Path) -> anyhow::Result<()> {
    let path = folder.join(FILE);
    read_periods(&RealFs, &path)
        .with_context(|| format!("{} is unusable; copy another node's", path.display()))?;
    Ok(())
}

fn read_periods(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<LostPeriod>> {
    match read_sealed(fs, path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        text => decode(&text?),
    }
}

/// Merges `periods` into a sorted list of disjoint periods that covers all of them.
pub(super) fn joined(mut periods: Vec<LostPeriod>) -> Vec<LostPeriod> {
    periods.sort_by_key(|period| period.since_ms);
    let mut joined: Vec<LostPeriod> = Vec::new();
    for period in periods {
        match joined.last_mut() {
            Some(last) if period.since_ms <= last.until_ms => {
                last.until_ms = last.until_ms.max(period.until_ms);
            }
            _ => joined.push(period),
        }
    }
    while joined.len() > PERIODS_MAX {
        let oldest = joined.remove(0);
        joined[0].since_ms = oldest.since_ms;
    }
    joined
}

pub(super) fn encode(periods: &[LostPeriod]) -> String {
    let pairs = periods
        .iter()
        .map(|period| [period.since_ms, period.until_ms]);
    pairs.collect::<serde_json::Value>().to_string()
}

fn decode(text: &str) -> io::Result<Vec<LostPeriod>> {
    let pairs: Vec<[u64; 2]> = serde_json::from_str(text)?;
    let period = |[since_ms, until_ms]: [u64; 2]| LostPeriod { since_ms, until_ms };
    Ok(pairs.into_iter().map(period).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_periods_are_joined_and_the_oldest_of_too_many() {
        let periods = decode("[[20,30],[1,9],[2,3],[9,12],[20,30]]").unwrap();
        assert_eq!(encode(&joined(periods)), "[[1,12],[20,30]]");
        let many = (1..=18).map(|ms| LostPeriod {
            since_ms: ms,
            until_ms: ms,
        });
        let kept = joined(many.collect());
        assert_eq!(kept.len(), PERIODS_MAX);
        assert_eq!(encode(&kept[..2]), "[[1,3],[4,4]]");
    }
}
