//! This file tests how the lines and signatures of a single archive are checked.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

#[test]
fn any_dropped_doubled_or_reordered_entry_is_damage_and_accuses_no_node() {
    let text = archive(&log("s", 9), 0);
    let edited = |edit: &dyn Fn(&mut Vec<&str>)| {
        let mut lines: Vec<_> = text.lines().collect();
        edit(&mut lines);
        lines.join("\n")
    };
    verify(&[&edited(&|_| {})]).unwrap();
    for at in 1..=9 {
        fails(&[&edited(&|lines| _ = lines.remove(at))], "has 8 entries");
        fails(
            &[&edited(&|lines| lines.insert(at, lines[at]))],
            "has 10 entries",
        );
        for other in 1..at {
            fails(&[&edited(&|lines| lines.swap(at, other))], "signed root");
        }
    }
}

#[test]
fn a_change_of_any_byte_fails() {
    let text = archive(&log("s", 5), 3);
    verify(&[&text]).unwrap();
    for at in 0..text.len() {
        let mut changed = text.clone().into_bytes();
        changed[at] ^= 1;
        assert!(
            verify(&[&String::from_utf8_lossy(&changed)]).is_err(),
            "{at}"
        );
    }
}

#[test]
fn another_spelling_of_the_same_json_passes_and_other_json_does_not() {
    let text = archive(&log("s", 3), 0);
    let saved = text.replace('\n', " \r\n\r\n\t").replace('é', "\\u00e9");
    verify(&[&format!("\u{feff}{}", saved.replace("\":", "\": "))]).unwrap();
    for (from, to, why) in [
        (r#"{"time_ms":1,"backup":null}"#, "[1,null]", "line 2"),
        (r#""holder""#, r#""holder":"x","holder""#, "line 3"),
        (r#""cause""#, r#""note":1,"cause""#, "line 4"),
        ("history-1\"", "history-2\",\"new\":1", "its format"),
        ("{", "{\0", "UTF-8"),
        (&text, "\n", "empty"),
    ] {
        fails(&[&text.replace(from, to)], why);
    }
}

#[test]
fn the_stolen_keys_of_one_node_sign_no_checkpoint() {
    let by = |secrets| Signers::of(1).with(secrets).archive(&log("s", 3), 0);
    for secrets in [&[1][..], &[1, 1], &[1, 11], &[1, 22], &[1, 100]] {
        fails(&[&by(secrets)], "1 of the 2 nodes");
    }
    verify(&[&by(&[22, 11, 3])]).unwrap();
}

#[test]
fn keys_sign_only_for_their_own_incarnation_and_pin() {
    let mut old = Signers::of(1);
    let log = log("s", 3);
    let mut pin = root(1).pin();
    pin.root = key(99).verifying_key().clone();
    assert!(matches!(
        old.head(&log, 0).verify(&pin.into()),
        Err(ArchiveError::Untrusted(_))
    ));
    let own = std::mem::replace(&mut old.origin, Signers::of(2).origin);
    let text = old.archive(&log, 0);
    fails(&[&text], "for the origin");
    fails(&[&text.replacen(&old.origin, &own, 1)], "for the origin");
}

#[test]
fn a_cosignature_counts_only_for_its_key_time_and_checkpoint() {
    let typed = [&[4][..], key(7).verifying_key().as_bytes()].concat();
    let id = &Hash::of(&[b"w\n", &typed[..]].concat()).0[..4];
    let head = |size| Signers::of(1).head(&log("s", size), 0);
    let cosigned_s = |secret, size, claimed_s: u64| {
        let note = head(size).checkpoint;
        let body = Note::parse(&note).unwrap().checkpoint;
        let signature = key(7).sign_bytes(format!("cosignature/v1\ntime 9\n{body}").as_bytes());
        let line = STANDARD.encode([id, &claimed_s.to_be_bytes(), &signature].concat());
        let witnessed = vec!["nonsense".into(), format!("{note}— w {line}\n")];
        let head = Head {
            witnessed,
            ..head(3)
        }
        .verify(&root(1).pin().into())
        .unwrap();
        let plain = NoteKey::of_node("w", key(secret).verifying_key()).to_string();
        assert_eq!(NoteKey::of_witness(&format!("x{plain}")), None);
        head.witnessed
            .first()?
            .cosigned_s(&NoteKey::of_witness(&plain).unwrap())
    };
    assert_eq!(cosigned_s(7, 3, 9), Some(9));
    assert_eq!(
        [
            cosigned_s(8, 3, 9),
            cosigned_s(7, 2, 9),
            cosigned_s(7, 3, 10)
        ],
        [None; 3]
    );
}
