//! What follows the last valid frame: a torn write is discarded, and anything else is refused.

use super::super::format::{FIRST_END, FrameKind, HEADER_BYTES, NEXT_END, SECTOR_DATA};
use super::sample::*;
use super::*;

/// Returns the contents that the segment `valid` can have after a crash during the write of its
/// last frame. Each comes with a description.
fn torn_tails(valid: &[u8]) -> Vec<(Vec<u8>, String)> {
    let frame = frames(valid).pop().unwrap();
    let mut tails = Vec::new();
    for cut in probes(frame.clone()) {
        tails.push((valid[..cut].to_vec(), format!("cut at {cut}")));
        tails.push((zeroed(valid, cut..frame.end), format!("zero from {cut}")));
    }
    for missing in 1..1_usize << (frame.len() / SECTOR) {
        let mut bytes = valid.to_vec();
        let sectors = bytes[frame.clone()].chunks_mut(SECTOR).enumerate();
        for (_, sector) in sectors.filter(|(at, _)| missing & (1 << at) != 0) {
            sector.fill(0);
        }
        tails.push((bytes, format!("sectors {missing:b} missing")));
    }
    tails
}

#[test]
fn a_torn_tail_is_discarded_unless_it_was_acknowledged() {
    for fs in [sample(), filled_sample()] {
        let mut log = open(&fs).unwrap();
        let acknowledged = all(&log);
        let mark_before = fs.read(&mark()).unwrap();
        let offset = log.active.end;
        let last = log.active.last_frame.number;
        log.append(&[entry(14, 1_200)]).unwrap();
        drop(log);
        let (path, valid) = last_segment(&fs);
        let mark_after = fs.read(&mark()).unwrap();
        let start = usize::try_from(offset).unwrap();
        let file = path.clone();
        let synced = last + 1;
        let short = OpenError::Short {
            file,
            offset,
            last,
            synced,
        };
        for (bytes, case) in torn_tails(&valid) {
            fs.put(&mark(), &mark_after).unwrap();
            let refused = refusal(&fs, &path, &bytes);
            assert_eq!(refused.to_string(), short.to_string(), "{case}");

            fs.put(&mark(), &mark_before).unwrap();
            fs.put(&path, &bytes).unwrap();
            let repaired = zeroed(&bytes, start..bytes.len());
            let reported = torn_tail(&fs).map(|tail| tail.offset);
            assert_eq!(reported, (bytes != repaired).then_some(offset), "{case}");
            let mut log = open(&fs).expect(&case);
            assert_eq!(all(&log), acknowledged, "{case}");
            assert_eq!(log.vote(), Some("vote".into()), "{case}");
            assert!(fs.read(&path).unwrap() == repaired, "{case}");
            log.append(&[entry(14, 60)]).unwrap();
            drop(log);
            assert_eq!(open(&fs).unwrap().last_index(), Some(14), "{case}");
        }
    }
}

/// A frame of three sectors. Its number leaves a gap of `skipped` frames after the log's last
/// frame.
fn frame_after(log: &Log, skipped: u64) -> Vec<u8> {
    let mut previous = log.active.last_frame;
    previous.number += skipped;
    format::encode_frame(FrameKind::Records, log.active.number, previous, &[1; 1_000]).0
}

#[test]
fn only_what_a_crash_can_leave_may_follow_the_last_frame() {
    let fs = filled_sample();
    let [next, later] = [0, 1].map(|skipped| frame_after(&open(&fs).unwrap(), skipped));
    let (path, valid) = last_segment(&fs);
    let end = frames(&valid).pop().unwrap().end;
    let beyond = [&next[..2 * SECTOR], &[0; SECTOR + SECTOR_DATA], &[NEXT_END]].concat();
    let third = 2 * SECTOR;
    let first_end = SECTOR - 1;
    let third_end = 3 * SECTOR - 1;
    // Each case has a name, an offset from `end`, the bytes to write there, and the sector that
    // must be reported as damaged (counted from `end`; `None` if the log opens).
    let cases: [(&str, usize, &[u8], Option<usize>); 10] = [
        ("a torn frame", 0, &next[..2 * SECTOR], None),
        ("the rest of a torn frame", third_end, &[NEXT_END], None),
        ("a partly written sector", third + 5, &[9], None),
        ("another frame", third, &later, Some(0)),
        ("any first sector", third_end, &[FIRST_END], Some(0)),
        ("a wrong end byte", third_end, &[7], Some(2)),
        ("a wrong end byte at once", first_end, &[7], Some(0)),
        ("a later sector at once", first_end, &[NEXT_END], Some(0)),
        ("a torn frame, not the next", 0, &later[..SECTOR], Some(0)),
        ("a sector beyond a torn frame", 0, &beyond, Some(3)),
    ];
    for (case, at, added, damaged_sector) in cases {
        reset_mark(&fs);
        fs.put(&path, &valid).unwrap();
        fs.overwrite(&path, (end + at) as u64, added).unwrap();
        if let Some(sector) = damaged_sector {
            let reported = damage_at(&fs, &path, &fs.read(&path).unwrap());
            assert_eq!(reported, end + sector * SECTOR, "{case}");
        } else {
            assert_eq!(all(&open(&fs).expect(case)).len(), 14, "{case}");
            assert_eq!(fs.read(&path).unwrap(), valid, "{case}");
        }
    }
}

#[test]
fn an_entry_that_looks_like_a_frame_is_not_taken_for_one() {
    let fs = sample();
    let mut log = open(&fs).unwrap();
    let start = usize::try_from(log.active.end).unwrap();
    let inner = &frame_after(&log, 1)[..400];
    // The padding puts the inner header at the beginning of the second sector.
    let padding = vec![0; SECTOR_DATA - HEADER_BYTES - ENTRIES_HEAD_BYTES - ENTRY_HEAD_BYTES];
    let payload = [&padding, inner].concat();
    log.append(&[(14, payload.into())]).unwrap();
    drop(log);
    let (path, bytes) = last_segment(&fs);
    assert!(bytes[start + SECTOR..].starts_with(inner));
    fs.overwrite(&path, start as u64, &[0; SECTOR]).unwrap();
    reset_mark(&fs);
    assert_eq!(open(&fs).unwrap().last_index(), Some(13));
}
