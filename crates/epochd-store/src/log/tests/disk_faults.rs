//! After a disk error nothing more is acknowledged, and nothing acknowledged is lost.

use super::model::{LogCall, LogModel};
use super::*;

/// Returns a list of calls that begin new segments, truncate across segments, and remove some
/// segments.
fn calls() -> Vec<LogCall> {
    vec![
        LogCall::Vote(3),
        LogCall::Append(vec![600, 600]),
        LogCall::Fill,
        LogCall::Committed(1),
        LogCall::Append(vec![1_500]),
        LogCall::Append(vec![900, 10]),
        LogCall::SyncMark,
        LogCall::Truncate(2),
        LogCall::Vote(200),
        LogCall::Fill,
        LogCall::Append(vec![1_100, 1_100]),
        LogCall::Purge(1),
        LogCall::Append(vec![1_400]),
        LogCall::PurgeBeyond(2),
        LogCall::Append(vec![5]),
    ]
}

/// Runs until a call fails. Returns what the log may hold then.
fn run(fs: &SimFs) -> Vec<LogModel> {
    let mut model = LogModel::default();
    let Ok(mut log) = open(fs) else {
        return vec![model];
    };
    for call in calls() {
        let reader = log.reader();
        let seen_before = (reader.first_index(), reader.last_index());
        match model.run(&call, &mut log) {
            Ok(()) => model.apply(&call),
            // If syncing the file `synced` fails, the log is not poisoned: the number in that file
            // merely lags further behind.
            Err(LogWriteError::Io(_)) if matches!(call, LogCall::SyncMark) => {
                return model.after_crash_during(&call);
            }
            Err(LogWriteError::Io(_)) => {
                // If a purge failed only while removing a segment, the purge itself is durable, so
                // the reader may already see it.
                if !matches!(call, LogCall::Purge(_) | LogCall::PurgeBeyond(_)) {
                    assert_eq!((reader.first_index(), reader.last_index()), seen_before);
                }
                assert_poisoned(&mut log, model.next());
                return model.after_crash_during(&call);
            }
            Err(other) => panic!("{call:?}: {other}"),
        }
    }
    model.after_crash_during(&LogCall::Reopen)
}

fn assert_poisoned(log: &mut Log, next: u64) {
    let results = [
        log.append(&entries(next..next + 1, 5)).map(drop),
        log.save_vote("later".into()),
        log.truncate_from(next),
        log.truncate_from(next.saturating_sub(1)),
        log.purge_to(next + 9, "later".into()).map(drop),
        log.save_committed("later".into()),
    ];
    // Some calls may fail because of their index, and not with `Poisoned`. It only matters that all
    // of them fail.
    assert!(results.iter().all(Result::is_err));
    assert!(matches!(results[1], Err(LogWriteError::Poisoned)));
    let read = log.reader.read(0..next, 1);
    assert!(matches!(read, Err(ReadError::Poisoned)));
}

/// Opens the log, checks that its contents match one of the `allowed` models, and returns that
/// model.
fn check(fs: &SimFs, allowed: &[LogModel], case: &str) -> LogModel {
    let log = open(fs).unwrap_or_else(|refused| panic!("{case}: {refused}"));
    let found = LogModel::find(allowed, &log).unwrap_or_else(|wrong| panic!("{case}: {wrong}"));
    found.clone()
}

#[test]
fn a_failure_at_any_disk_operation_poisons_the_log_and_loses_nothing_acknowledged() {
    for fault in [DiskFault::Full, DiskFault::Broken] {
        for repeat in [Repeat::Once, Repeat::Forever] {
            let mut count = 1;
            loop {
                let case = format!("{fault:?} {repeat:?} at operation {count}");
                let fs = SimFs::new(count);
                fs.fail_at(count, fault, repeat);
                let allowed = run(&fs);
                if fs.operations() < count {
                    break;
                }
                check(&fs.restart(count), &allowed, &case);
                // What the next process has read must also survive a power failure.
                let fs = fs.restart_process();
                let seen = check(&fs, &allowed, &case);
                check(&fs.restart(count), &[seen], &case);
                count += 1;
            }
            assert!(count > 50, "only {count} operations were made to fail");
        }
    }
}

#[test]
fn a_log_opens_again_after_a_disk_error_during_opening() {
    let (fs, mut log) = new_log();
    log.append(&entries(0..6, 700)).unwrap();
    log.append(&entries(6..9, 700)).unwrap();
    drop(log);
    // Give the opening work to do: a torn tail to discard, and a file to remove.
    let torn = segments(&fs).pop().unwrap();
    let mut bytes = fs.read(&torn).unwrap();
    bytes.extend_from_slice(&[7; 100]);
    let mut count = 1;
    loop {
        fs.put(&torn, &bytes).unwrap();
        fs.put(&torn.with_extension("tmp"), b"").unwrap();
        fs.fail_at(count, DiskFault::Broken, Repeat::Once);
        match open(&fs) {
            Ok(_) => break,
            Err(OpenError::Io(_)) => count += 1,
            Err(other) => panic!("{other}"),
        }
        assert_eq!(all(&open(&fs).unwrap()), entries(0..9, 700));
    }
    assert!(count > 6, "only {count} operations were made to fail");
}

#[test]
fn a_torn_write_does_not_return_after_its_zeroing_failed_to_sync() {
    for seed in 0..100 {
        let fs = SimFs::new(seed);
        let mut log = open(&fs).unwrap();
        log.append(&entries(0..1, 5)).unwrap();
        // The write is the first operation, its sync the second.
        fs.crash_at(2);
        log.append(&entries(1..2, 2_000)).unwrap_err();
        let fs = fs.restart(seed);
        if torn_tail(&fs).is_none() {
            continue;
        }
        // Opening rewrites the last frame, zeroes the torn one in two writes, then syncs.
        fs.fail_at(4, DiskFault::Broken, Repeat::Once);
        open(&fs).unwrap_err();
        // The next process reads zeros there.
        let fs = fs.restart_process();
        assert_eq!(torn_tail(&fs), None);
        let mut log = open(&fs).unwrap();
        log.append(&entries(1..2, 5)).unwrap();
        let log = open(&fs.restart(seed)).unwrap();
        assert_eq!(all(&log), entries(0..2, 5));
    }
}
