//! Checks each behaviour that the simulation documents.

use std::collections::BTreeSet;

use super::*;

const SECTOR: usize = 512;

fn folder() -> &'static Path {
    Path::new("/data")
}

fn path(name: &str) -> PathBuf {
    folder().join(name)
}

/// A disk with the durable file `a`, and a handle on it.
fn with_file(seed: u64, bytes: &[u8]) -> (SimFs, Arc<dyn File>) {
    let fs = SimFs::new(seed);
    fs.create_folder(folder()).unwrap();
    let file = fs.create(&path("a")).unwrap();
    file.write_at(bytes, 0).unwrap();
    file.sync_all().unwrap();
    fs.sync_folder(folder()).unwrap();
    (fs, file)
}

fn read(fs: &SimFs) -> Vec<u8> {
    fs.read(&path("a")).unwrap()
}

/// Returns the disks that a power failure leaves after `work` on a file that held `old`, over many
/// seeds.
fn after_crashes(old: &[u8], work: impl Fn(&SimFs, &dyn File)) -> impl Iterator<Item = SimFs> {
    (0..200).map(move |seed| {
        let (fs, file) = with_file(seed, old);
        work(&fs, file.as_ref());
        fs.restart(seed)
    })
}

/// Returns the texts that the file `a` can hold after `work` and a power failure, if it held `old`.
fn texts_after(work: impl Fn(&SimFs, &dyn File)) -> Vec<String> {
    let texts = after_crashes(b"old", work).map(|fs| String::from_utf8(read(&fs)).unwrap());
    texts.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn each_sector_of_an_unsynced_write_survives_whole_and_independently() {
    let new = [vec![1; 256], vec![2; 2 * SECTOR], vec![1; 256]].concat();
    let disks = after_crashes(&[1; 3 * SECTOR], |fs, file| {
        file.write_at(&[2; 2 * SECTOR], 256).unwrap();
        assert_eq!(read(fs), new);
    });
    let found: BTreeSet<_> = disks.map(|fs| read(&fs)).collect();
    assert_eq!(found.len(), 8);
    for bytes in found {
        assert_eq!(bytes.len(), new.len());
        let mut sectors = bytes.chunks(SECTOR).zip(new.chunks(SECTOR));
        assert!(sectors.all(|(found, new)| found == new || found == [1; SECTOR]));
    }
}

#[test]
fn writes_are_reordered_across_sectors_but_not_within_one() {
    let disks = after_crashes(&[0; 2 * SECTOR], |_, file| {
        for (byte, offset) in [(1, 0), (2, 1), (3, SECTOR as u64)] {
            file.write_at(&[byte], offset).unwrap();
        }
    });
    let found = disks.map(|fs| [0, 1, SECTOR].map(|at| read(&fs)[at]));
    let possible = [[0, 0], [1, 0], [1, 2]].map(|[a, b]| [[a, b, 0], [a, b, 3]]);
    assert_eq!(
        found
            .into_iter()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>(),
        possible.concat()
    );
}

#[test]
fn a_file_that_grew_is_short_or_has_zeros_after_a_crash() {
    let grow = |_: &SimFs, file: &dyn File| file.write_at(&[2; 600], SECTOR as u64).unwrap();
    let found = after_crashes(&[1; 10], grow).map(|fs| {
        let bytes = read(&fs);
        assert!(bytes[..10] == [1; 10] && bytes[10..].iter().all(|byte| [0, 2].contains(byte)));
        let at = |at: usize| bytes.get(at).copied();
        (bytes.len(), at(SECTOR), at(2 * SECTOR))
    });
    let possible = [
        (10, None, None),
        (2 * SECTOR, Some(2), None),
        (SECTOR + 600, Some(0), Some(0)),
        (SECTOR + 600, Some(2), Some(0)),
        (SECTOR + 600, Some(0), Some(2)),
        (SECTOR + 600, Some(2), Some(2)),
    ];
    assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), possible.into());
}

#[test]
fn name_changes_survive_in_order_and_a_rename_is_atomic() {
    for (sync, possible) in [(false, &["a", "a b", "a b.tmp", "b"][..]), (true, &["b"])] {
        let disks = after_crashes(b"", |fs, _| {
            fs.create(&path("b.tmp")).unwrap();
            fs.rename(&path("b.tmp"), &path("b")).unwrap();
            fs.remove(&path("a")).unwrap();
            if sync {
                fs.sync_folder(folder()).unwrap();
            }
        });
        let found: BTreeSet<_> = disks
            .map(|fs| fs.list(folder()).unwrap().join(" "))
            .collect();
        assert_eq!(found.into_iter().collect::<Vec<_>>(), possible);
    }
}

#[test]
fn write_durably_leaves_the_old_file_or_the_new_one() {
    // The write takes six operations, so a crash at the seventh comes after it.
    for count in 1..=7 {
        let texts = texts_after(|fs, _| {
            fs.crash_at(count);
            let written = crate::write_durably(fs, &path("a"), b"new");
            assert_eq!(written.is_ok(), count == 7);
        });
        let is_allowed = |text: &String| text == "new" || (text == "old" && count < 7);
        assert!(texts.iter().all(is_allowed), "{count}: {texts:?}");
    }
}

#[test]
fn the_nth_operation_fails_once_or_from_then_on() {
    for (repeat, recovers) in [(Repeat::Once, true), (Repeat::Forever, false)] {
        for (fault, code) in [(DiskFault::Full, 28), (DiskFault::Broken, 5)] {
            let (fs, file) = with_file(1, b"");
            fs.fail_at(2, fault, repeat);
            fs.create(&path("b")).unwrap();
            let error = fs.create(&path("c")).unwrap_err();
            assert_eq!(error.raw_os_error(), Some(code));
            assert_eq!(file.write_at(b"x", 0).is_ok(), recovers);
            assert_eq!(fs.list(folder()).unwrap(), ["a", "b"]);
        }
    }
}

#[test]
fn a_failed_write_has_written_any_prefix() {
    let texts = texts_after(|fs, file| {
        fs.fail_at(1, DiskFault::Full, Repeat::Once);
        file.write_at(b"NEW", 0).unwrap_err();
    });
    assert_eq!(texts, ["NEW", "NEd", "Nld", "old"]);
}

#[test]
fn after_a_failed_sync_only_writing_again_makes_the_data_durable() {
    for (rewrite, possible) in [(false, &["new", "old"][..]), (true, &["new"])] {
        let texts = texts_after(|fs, file| {
            file.write_at(b"new", 0).unwrap();
            fs.fail_at(1, DiskFault::Broken, Repeat::Once);
            file.sync_data().unwrap_err();
            assert_eq!(read(fs), b"new");
            if rewrite {
                file.write_at(b"new", 0).unwrap();
            }
            file.sync_data().unwrap();
        });
        assert_eq!(texts, possible);
    }
}

#[test]
fn a_crash_at_the_nth_operation_kills_all_handles() {
    let (fs, file) = with_file(1, b"a");
    fs.crash_at(2);
    file.write_at(b"b", 0).unwrap();
    assert!(!fs.is_dead());
    file.write_at(b"c", 0).unwrap_err();
    assert!(fs.is_dead());
    file.read_at(&mut [0], 0).unwrap_err();
    fs.list(folder()).unwrap_err();
    let next = fs.restart(3);
    file.write_at(b"d", 0).unwrap_err();
    fs.create(&path("b")).unwrap_err();
    next.create(&path("b")).unwrap();
}

#[test]
fn a_process_restart_keeps_unsynced_writes_but_does_not_sync_them() {
    let (fs, file) = with_file(1, b"a");
    file.write_at(b"b", 0).unwrap();
    let fs = fs.restart_process();
    assert_eq!(read(&fs), b"b");
    let found: BTreeSet<_> = (0..50).map(|seed| read(&fs.restart(seed))).collect();
    assert_eq!(found.into_iter().collect::<Vec<_>>(), [b"a", b"b"]);
}

#[test]
fn a_folder_stays_locked_until_it_is_unlocked_or_the_process_ends() {
    let (fs, _) = with_file(1, b"");
    let lock = fs.lock_folder(folder()).unwrap();
    let refused = fs.lock_folder(folder()).unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
    drop(lock);
    let old = fs.lock_folder(folder()).unwrap();
    let fs = fs.restart_process();
    let _new = fs.lock_folder(folder()).unwrap();
    drop(old);
    fs.lock_folder(folder()).unwrap_err();
}

#[test]
fn every_nth_sync_can_be_skipped() {
    let texts = texts_after(|fs, file| {
        fs.skip_syncs(2);
        for text in [b"one", b"two"] {
            file.write_at(text, 0).unwrap();
            file.sync_data().unwrap();
        }
    });
    assert_eq!(texts, ["one", "two"]);
}

#[test]
fn a_removed_file_stays_readable_and_damage_is_durable() {
    let (fs, file) = with_file(1, b"abc");
    fs.remove(&path("a")).unwrap();
    let mut byte = [0];
    assert_eq!(file.read_at(&mut byte, 2).unwrap(), 1);
    assert_eq!(byte, *b"c");
    fs.put(&path("a"), b"abc").unwrap();
    fs.overwrite(&path("a"), 1, b"X").unwrap();
    fs.truncate(&path("a"), 2).unwrap();
    let fs = fs.restart(9);
    assert_eq!(read(&fs), b"aX");
    fs.lose(&path("a")).unwrap();
    assert!(fs.restart(9).files().is_empty());
}

#[test]
fn the_same_seeds_give_the_same_disk() {
    let work = |fs: &SimFs, file: &dyn File| {
        file.write_at(&[1; 15 * SECTOR], 100).unwrap();
        fs.crash_at(1);
        file.write_at(&[2; 9 * SECTOR], 3_000).unwrap_err();
    };
    let run = || after_crashes(b"old", work).map(|fs| read(&fs));
    assert!(run().eq(run()));
}
