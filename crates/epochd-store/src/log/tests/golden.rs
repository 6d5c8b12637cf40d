//! Compares a log's bytes with files that are checked into the repository. Any change of the format
//! fails this comparison, and logs written before such a change must stay readable.
//!
//! `EPOCH_REWRITE_GOLDEN=1` rewrites the files for an intended change. That needs a new format
//! version, and a reader for the old one.

use super::model::{LogCall, run_all};
use super::*;

/// Returns calls that write every kind of record, in frames of one sector and of several. They also
/// write two segment heads: the first has no records, and the second has every record that a head
/// can have.
fn calls() -> Vec<LogCall> {
    vec![
        LogCall::Vote(5),
        LogCall::Append(vec![0, 1, 40]),
        LogCall::Append(vec![700]),
        LogCall::Committed(7),
        LogCall::Append(vec![10, 10]),
        LogCall::Truncate(1),
        LogCall::Purge(2),
        LogCall::Append(vec![1_200]),
        LogCall::Vote(9),
        LogCall::Committed(8),
        LogCall::Append(vec![3]),
    ]
}

#[test]
fn the_log_in_the_repository_is_written_and_read_unchanged() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/log/tests/golden");
    let (fs, log, model) = run_all(&calls());
    drop(log);
    let names = fs.list(folder()).unwrap();
    for name in &names {
        let bytes = fs.read(&folder().join(name)).unwrap();
        let path = golden.join(name);
        if std::env::var("EPOCH_REWRITE_GOLDEN").is_ok_and(|value| value == "1") {
            std::fs::write(&path, &bytes).unwrap();
        }
        assert!(std::fs::read(&path).unwrap() == bytes, "{name} differs");
    }
    assert_eq!(RealFs.list(&golden).unwrap(), names);
    let describe = |number, bytes, frames, first_frame, indices: (u64, u64)| SegmentReport {
        number,
        file: segment(number),
        bytes,
        frames,
        first_frame,
        last_frame: first_frame + frames - 1,
        first_index: Some(indices.0),
        last_index: Some(indices.1),
    };
    let report = LogReport {
        segments: vec![
            describe(1, 8 * 512, 7, 1, (0, 5)),
            describe(2, 6 * 512, 4, 8, (5, 6)),
        ],
        first_index: Some(3),
        last_index: Some(6),
        purged: model.purged.clone(),
        vote: model.vote.clone(),
        committed: model.committed.clone(),
        synced: Some(11),
        torn_tail: None,
        incomplete: Vec::new(),
    };
    assert_eq!(inspect(&fs, folder()).unwrap().0, report);
    assert_eq!(model.difference(&open(&fs).unwrap()), None);
}
