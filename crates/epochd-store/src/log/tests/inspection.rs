//! `inspect` changes nothing. [`super::sample::refusal`] checks that it refuses what opening refuses.

use super::sample::{filled_sample, last_segment};
use super::*;

/// Inspects, and checks that no changing operation was tried.
fn inspect_only(fs: &SimFs) -> Result<LogReport, OpenError> {
    let operations = fs.operations();
    let report = inspect(fs, folder()).map(|(report, _)| report);
    assert_eq!(fs.operations(), operations);
    report
}

#[test]
fn a_folder_without_a_log_has_an_empty_report_and_a_missing_one_is_refused() {
    let fs = SimFs::new(1);
    let refused = inspect_only(&fs).unwrap_err();
    assert!(matches!(refused, OpenError::Io(_)), "{refused}");
    fs.create_folder(folder()).unwrap();
    assert_eq!(inspect_only(&fs).unwrap(), LogReport::default());
}

#[test]
fn what_opening_would_repair_is_reported_and_left() {
    let fs = filled_sample();
    let clean = inspect_only(&fs).unwrap();
    assert_eq!((&clean.torn_tail, &clean.incomplete), (&None, &vec![]));
    let file = last_segment(&fs).0;
    let offset = open(&fs).unwrap().active.end;
    let temp = folder().join("log-9.tmp");
    fs.put(&temp, b"half").unwrap();
    fs.overwrite(&file, offset + 100, &[1]).unwrap();
    let report = inspect_only(&fs).unwrap();
    assert_eq!(report.incomplete, [temp]);
    assert_eq!(report.last_index, Some(13));
    let torn = report.torn_tail.unwrap();
    assert_eq!((torn.file, torn.offset, torn.bytes), (file, offset, 512));
    drop(open(&fs).unwrap());
    assert_eq!(inspect_only(&fs).unwrap(), clean);
}

#[test]
fn no_lock_is_taken_and_no_file_created() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = Log::open(RealFs::shared(), folder.path(), SMALL).unwrap();
    log.append(&entries(0..3, 9)).unwrap();
    std::fs::remove_file(folder.path().join("LOCK")).unwrap();
    let (report, _) = inspect(&RealFs, folder.path()).unwrap();
    assert_eq!((report.first_index, report.last_index), (Some(0), Some(2)));
    assert!(!folder.path().join("LOCK").exists());
}
