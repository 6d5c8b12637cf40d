//! This file tests how archives are checked against earlier archives.

use epoch_core::TextKind;

use super::*;

#[test]
fn two_archives_pass_only_if_the_later_one_continues_the_earlier() {
    let fork = log("t", 6);
    let log = log("s", 6);
    let parts = || (2..=6).flat_map(|size| (0..=size).map(move |first| (first, size)));
    for (oldest, before) in parts() {
        let [earlier, forked] = [&log, &fork].map(|leaves| archive(&leaves[..before], oldest));
        for (first, size) in parts() {
            let later = &archive(&log[..size], first);
            if size < before {
                fails(&[&earlier, later], "shortened");
            } else if first > before {
                fails(
                    &[&earlier, later],
                    &format!("entries {before} to {}", first - 1),
                );
            } else {
                let logs = verify(&[&earlier, later]).unwrap();
                let covered = logs
                    .iter()
                    .map(|audited| [audited.first, audited.end().size]);
                assert!(covered.eq([[oldest.min(first) as u64, size as u64]]));
                fails(&[&forked, later], "forked");
            }
        }
    }
}

#[test]
fn retired_keys_sign_neither_with_the_whole_chain_nor_with_a_shortened_or_forked_one() {
    let old = Signers::of(1);
    let log = log("s", 5);
    let rotated = |signers: &[u8], secrets: &[u8]| {
        let payload = old.chain[0]
            .bundle()
            .next(1, keys(secrets))
            .unwrap()
            .to_json();
        let sign = |secret: &u8| {
            (
                key(*secret).id(),
                key(*secret).signature(TextKind::Bundle, &payload),
            )
        };
        let signatures = signers.iter().map(sign).collect();
        let mut new = old.with(secrets);
        new.chain
            .push(SignedBundle::from_parts(payload, signatures).unwrap());
        new
    };
    let new = rotated(&[1, 2], &[21, 22, 3]);
    let before = &old.archive(&log[..2], 0);
    let after = &new.archive(&log[..3], 0);
    verify(&[before, after]).unwrap();
    fails(&[&new.with(&[1, 2]).archive(&log, 0)], "0 of the 2");
    fails(&[&rotated(&[1, 11], &[1]).archive(&log, 0)], "from the pin");
    for thief in [&old, &rotated(&[1, 2], &[31])] {
        fails(&[after, &thief.archive(&log, 0)], "previous archive's");
    }
    let mut restarted = new.clone();
    restarted.chain = vec![
        root(1)
            .sign_next(new.chain[1].bundle(), 2, keys(&new.secrets))
            .unwrap(),
    ];
    verify(&[before, &restarted.archive(&log, 2)]).unwrap();
}

#[test]
fn a_restore_must_name_an_archived_root_and_its_loss_is_counted() {
    let restored = |incarnation, backup: &[Leaf<'_>], first| {
        let edge = appended(backup).0;
        let origin = Signers::of(1).origin;
        let backup = BackupEnd {
            origin,
            size: edge.size(),
            root: edge.root().to_string(),
            time_ms: 1,
        };
        Signers::of(incarnation).archive(&[begun(Some(backup))], first)
    };
    let lost = |archives: &[&str]| verify(archives).unwrap().pop().unwrap().lost;
    let fork = log("t", 9);
    let log = log("s", 9);
    let a = &archive(&log[..5], 3);
    let b = &archive(&log[..7], 5);
    for size in 3..=7 {
        let new = &restored(2, &log[..size], 0);
        let count = Some(7 - size as u64);
        assert_eq!(lost(&[a, b, new, new]), count);
        assert_eq!(lost(&[a, b, new, &restored(3, &log[..size], 0)]), count);
        assert_eq!(lost(&[new]), None);
        fails(&[new, a], "older");
        fails(&[a, b, &restored(2, &fork[..size], 0)], "restored backup");
    }
    // This case needs the second pass although no inherited grant triggers it.
    fails(
        &[&archive(&log, 0), &restored(2, &fork, 0)],
        "restored backup",
    );
    fails(&[a, b, &restored(2, &log, 0)], "entries 7 to 8");
    fails(&[a, &restored(2, &log[..1], 0)], "entries 1 to 2");
    fails(&[a, &restored(2, &log[..5], 1)], "entries 0 to 0");
    fails(&[a, &Signers::of(2).archive(&log, 0)], "names no backup");
}
