use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::snapshot::{self, SnapshotMeta};
use crate::testing::random_state;
use crate::{DiskFault, Repeat, SimFs};

/// 2026-01-31T12:00:00Z
const NOON_S: u64 = 1_769_860_800;

fn folder_of(fs: &SimFs, incarnation: u128, node: NodeId) -> BackupFolder {
    let incarnation = Incarnation(Uuid::from_u128(incarnation));
    BackupFolder::new(fs.shared(), Path::new("/backups"), incarnation, node)
}

fn snapshot_bytes() -> Vec<u8> {
    let fs = SimFs::new(1);
    let state = random_state(1, 5);
    let meta = SnapshotMeta {
        index: 5,
        term: 1,
        opaque: Bytes::new(),
    };
    let written = snapshot::write(&fs.shared(), Path::new("/s"), &state, &meta, &mut || ());
    fs.read(&written.unwrap().file.path).unwrap()
}

fn in_two_chunks(bytes: &[u8]) -> impl Iterator<Item = io::Result<Bytes>> {
    let chunks = bytes.chunks(bytes.len() / 2 + 1);
    chunks.map(|chunk| Ok(Bytes::copy_from_slice(chunk)))
}

/// Adds a backup and prunes to two, as the schedule does.
fn back_up(folder: &BackupFolder, bytes: &[u8], time_s: u64) -> Result<(), AddBackupError> {
    folder.add(in_two_chunks(bytes), time_s, time_s)?;
    Ok(folder.prune(2, time_s)?)
}

#[test]
fn the_newest_are_kept_and_no_other_file_is_touched() {
    let fs = SimFs::new(1);
    let bytes = snapshot_bytes();
    let one = folder_of(&fs, 1, 1);
    let other = folder_of(&fs, 1, 2);
    back_up(&folder_of(&fs, 2, 1), &bytes, NOON_S).unwrap();
    let name = one.name(NOON_S);
    assert_eq!(
        name,
        "epochd-20260131T120000Z-00000000-0000-0000-0000-000000000001.backup"
    );
    for foreign in [
        format!("{name}.gz"),
        format!("copy of {name}"),
        name.replace("0131", "0231"),
        one.name(NOON_S + 86_400),
        "notes.tmp".to_owned(),
    ] {
        fs.put(&one.path.join(foreign), b"not ours").unwrap();
    }
    let before = fs.files();
    for (minute, folder) in (0..5).zip([&one, &other].into_iter().cycle()) {
        back_up(folder, &bytes, NOON_S + minute * 60).unwrap();
    }
    assert_eq!(
        one.times(NOON_S + 240).unwrap(),
        [NOON_S + 180, NOON_S + 240]
    );
    assert!(before.iter().all(|file| fs.files().contains(file)));
    assert_eq!(fs.files().len(), before.len() + 2);
}

#[test]
fn of_two_nodes_that_write_at_once_one_adds_its_backup() {
    let fs = SimFs::new(1);
    let bytes = snapshot_bytes();
    let slow = folder_of(&fs, 1, 1);
    let fast = folder_of(&fs, 1, 2);
    let overtaken = in_two_chunks(&bytes).inspect(|_| back_up(&fast, &bytes, NOON_S + 1).unwrap());
    assert_eq!(slow.add(overtaken, NOON_S, NOON_S).unwrap(), None);
    assert_eq!(fs.files(), [fast.path.join(fast.name(NOON_S + 1))]);
}

#[test]
fn a_damaged_snapshot_displaces_nothing() {
    let fs = SimFs::new(1);
    let mut bytes = snapshot_bytes();
    let folder = folder_of(&fs, 1, 1);
    back_up(&folder, &bytes, NOON_S).unwrap();
    let before = fs.files();
    bytes[100] ^= 1;
    let refused = back_up(&folder, &bytes, NOON_S + 1);
    assert!(matches!(refused, Err(AddBackupError::Damaged(_))));
    assert_eq!(fs.files(), before);
}

#[test]
fn a_full_disk_or_a_crash_at_any_step_leaves_two_whole_backups() {
    let bytes = snapshot_bytes();
    for (crashes, seed) in [(false, 0), (true, 1), (true, 2), (true, 3)] {
        for step in 1.. {
            let fs = SimFs::new(step);
            let folder = folder_of(&fs, 1, 1);
            back_up(&folder, &bytes, NOON_S).unwrap();
            back_up(&folder, &bytes, NOON_S + 1).unwrap();
            let begun = fs.operations();
            match crashes {
                true => fs.crash_at(step),
                false => fs.fail_at(step, DiskFault::Full, Repeat::Forever),
            }
            drop(back_up(&folder, &bytes, NOON_S + 2));
            if fs.operations() < begun + step {
                assert!(step > 8, "only {step} steps");
                break;
            }
            let fs = fs.restart(seed);
            let folder = folder_of(&fs, 1, 1);
            let times = folder.times(NOON_S + 2).unwrap();
            assert!(times.len() >= 2, "step {step}: {times:?}");
            for time_s in times {
                let stored = fs.read(&folder.path.join(folder.name(time_s)));
                assert_eq!(stored.unwrap(), bytes, "step {step}");
            }
            back_up(&folder, &bytes, NOON_S + 3).unwrap();
            assert_eq!(fs.files().len(), 2, "step {step}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_name_gives_its_time_and_a_changed_name_does_not(
        time_s in 0..=TIME_S_MAX,
        at in 0..67_usize,
        letter: char,
    ) {
        let folder = folder_of(&SimFs::new(1), 1, 1);
        let name = folder.name(time_s);
        prop_assert_eq!(folder.time_of(&name), Some(time_s));
        let mut changed = name.clone();
        changed.replace_range(at..=at, &letter.to_string());
        prop_assert_eq!(folder.time_of(&changed) == Some(time_s), changed == name);
    }
}
