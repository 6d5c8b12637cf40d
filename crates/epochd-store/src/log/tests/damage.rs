//! Damaged frames and files are refused, with the file and offset.

use super::sample::*;
use super::*;

#[test]
fn a_flipped_bit_is_reported_at_its_frame() {
    let fs = filled_sample();
    for path in segments(&fs) {
        let valid = fs.read(&path).unwrap();
        for frame in frames(&valid) {
            for at in probes(frame.clone()) {
                let mut bytes = valid.clone();
                bytes[at] ^= 1 << (at % 8);
                assert_eq!(damage_at(&fs, &path, &bytes), frame.start, "byte {at}");
            }
        }
    }
    open(&fs).unwrap();
}

#[test]
fn a_lost_sector_before_a_valid_frame_is_refused() {
    let fs = sample();
    reset_mark(&fs);
    let (path, valid) = last_segment(&fs);
    for frame in frames(&valid).split_last().unwrap().1 {
        for at in frame.clone().step_by(SECTOR) {
            let bytes = zeroed(&valid, at..at + SECTOR);
            assert_eq!(damage_at(&fs, &path, &bytes), frame.start);
        }
    }
}

#[test]
fn a_torn_or_missing_frame_in_an_earlier_segment_is_refused() {
    for fs in [sample(), filled_sample()] {
        for path in [segment(1), segment(2)] {
            let valid = fs.read(&path).unwrap();
            let last = frames(&valid).pop().unwrap();
            assert_eq!(damage_at(&fs, &path, &valid[..last.end - 1]), last.start);
            // No write can be torn here, because another segment follows.
            let torn = [&valid[..last.end], &[0; 2 * SECTOR - 1], &[0x5A]].concat();
            assert_eq!(damage_at(&fs, &path, &torn), last.end);
            // The next segment's head reveals whole frames that are missing.
            for Range { start, .. } in frames(&valid) {
                assert_eq!(damage_at(&fs, &path, &valid[..start]), start);
                let bytes = zeroed(&valid, start..valid.len());
                assert_eq!(damage_at(&fs, &path, &bytes), start);
            }
        }
    }
}

#[test]
fn a_segment_that_is_zero_misnamed_or_from_another_log_is_refused() {
    let fs = sample();
    for path in segments(&fs) {
        for len in [0, 100, 4 << 10] {
            assert_eq!(damage_at(&fs, &path, &vec![0; len]), 0);
        }
    }
    let misnamed = fs.read(&segment(1)).unwrap();
    assert_eq!(damage_at(&fs, &segment(2), &misnamed), 0);
    let foreign = sample_starting_with(9).read(&segment(2)).unwrap();
    assert_eq!(damage_at(&fs, &segment(2), &foreign), 0);
}

#[test]
fn a_missing_file_is_refused_by_name() {
    let without = |paths: &[PathBuf]| {
        let fs = sample();
        paths.iter().for_each(|path| fs.lose(path).unwrap());
        open(&fs).unwrap_err()
    };
    for path in [segment(2), mark()] {
        let refused = without(std::slice::from_ref(&path));
        assert!(matches!(refused, OpenError::Missing(file) if file == path));
    }
    let all = segments(&sample());
    assert!(matches!(without(&all), OpenError::Missing(_)));
    let refused = without(&all[..1]);
    assert!(matches!(refused, OpenError::FirstEntry { file, expected: 0, .. } if file == all[1]));
    let refused = without(&all[all.len() - 1..]);
    assert!(matches!(refused, OpenError::Short { .. }), "{refused}");
}

/// Whether the sample log, purged to entry 3, reopens after `tamper` has added a frame with valid
/// checksums. If it does not, the error must name that frame.
fn reopens_after(tamper: impl FnOnce(&SimFs, &mut ActiveSegment)) -> bool {
    let fs = sample();
    let mut log = open(&fs).unwrap();
    log.purge_to(3, purged(3).log_id).unwrap();
    tamper(&fs, &mut log.active);
    drop(log);
    let Err(refused) = open(&fs) else { return true };
    let (path, bytes) = last_segment(&fs);
    let added = frames(&bytes).pop().unwrap().start;
    assert_eq!(damage_at(&fs, &path, &bytes), added, "{refused}");
    false
}

#[test]
fn records_that_do_not_fit_the_log_are_refused() {
    let accepts = |put: &dyn Fn(&mut Vec<u8>)| {
        let mut payload = Vec::new();
        put(&mut payload);
        reopens_after(|_, active| active.append(&payload).unwrap())
    };
    let append = |first| accepts(&|payload| drop(put_entries(payload, first, &[entry(0, 3)])));
    assert_eq!([13, 14, 15].map(append), [false, true, false]);
    let truncate = |from| accepts(&|payload| put_truncate(payload, from));
    assert_eq!([3, 13, 14, 15].map(truncate), [false, true, true, false]);
    let purge = |index| accepts(&|payload| put_purge(payload, &purged(index)));
    assert_eq!([3, 13, 14, u64::MAX].map(purge), [false, true, true, false]);
    assert!(!accepts(&|payload| payload.push(9)), "an unknown tag");
}

#[test]
fn a_head_that_does_not_restate_the_log_is_refused() {
    let accepts = |change: fn(&mut SegmentHead)| {
        reopens_after(|fs, active| {
            let mut head = SegmentHead::empty(active.number + 1, 14);
            head.vote = Some("vote".into());
            head.purged = Some(purged(3));
            change(&mut head);
            ActiveSegment::create(fs, folder(), &head, active.last_frame).unwrap();
        })
    };
    assert!(accepts(|_| {}));
    assert!(!accepts(|head| head.next_index = 13));
    assert!(!accepts(|head| head.next_index = 15));
    assert!(!accepts(|head| head.vote = None));
    assert!(!accepts(|head| head.purged = Some(purged(4))));
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let fs = sample();
    let mut bytes = fs.read(&segment(1)).unwrap();
    bytes[4] = 2;
    let crc = crc32c::crc32c(&[&1_u64.to_le_bytes(), &bytes[..28]].concat());
    bytes[28..32].copy_from_slice(&crc.to_le_bytes());
    let refused = refusal(&fs, &segment(1), &bytes);
    assert!(matches!(refused, OpenError::Version { version: 2, .. }));
}

#[test]
fn an_entry_damaged_while_the_log_is_open_is_not_returned() {
    let fs = sample();
    let path = segment(1);
    let log = open(&fs).unwrap();
    let first_entry = frames(&fs.read(&path).unwrap())[2].start as u64;
    fs.overwrite(&path, first_entry + 100, &[5]).unwrap();
    let refused = log.reader.read(0..1, u64::MAX).unwrap_err();
    assert!(matches!(refused, ReadError::Damaged { file, index: 0, .. } if file == path));
    assert_eq!(log.reader.read(1..3, u64::MAX).unwrap().len(), 2);
}
