//! This file tests files with a valid checksum whose content no writer would produce.

use epochd_machine::{Format, StateHeader};
use sha2::{Digest, Sha256};

use super::*;

/// Builds a file from `rows`, with the bytes `after` following the zstd frame. Returns the reason
/// for which that file is refused.
fn refusal(rows: &[&[u8]], after: &[u8]) -> DamageKind {
    let mut bytes = header::encode(&meta(1), Format::FIRST).unwrap();
    bytes.extend(zstd::encode_all(&rows.concat()[..], 1).unwrap());
    bytes.extend(after);
    bytes.extend(Sha256::digest(&bytes));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &bytes).unwrap();
    Backup::named(file.path()).unwrap_err()
}

fn framed(row: &[u8]) -> Vec<u8> {
    [&u32::try_from(row.len()).unwrap().to_le_bytes(), row].concat()
}

#[test]
fn malformed_rows_are_refused_though_the_checksum_fits() {
    let state = random_state(1, 1);
    let [empty, counting] =
        [&fresh_state(), &state].map(|state| framed(&StateHeader::encode(state)));
    let row = framed(&state.stored_rows().next().unwrap());
    let second_frame = zstd::encode_all(&b"more"[..], 1).unwrap();

    assert!(matches!(refusal(&[&counting], b""), DamageKind::Io(_)));
    assert!(matches!(
        refusal(&[&empty, &row], b""),
        DamageKind::Trailing
    ));
    assert!(matches!(refusal(&[&empty], b"x"), DamageKind::Trailing));
    assert!(matches!(
        refusal(&[&empty], &second_frame),
        DamageKind::Trailing
    ));
    assert!(matches!(
        refusal(&[&counting, &[255; 4]], b""),
        DamageKind::RowTooLarge(_)
    ));
    let unknown = refusal(&[&counting, &framed(&[15 << 3, 1, 1])], b"");
    assert!(matches!(unknown, DamageKind::Row { number: 1, .. }));
}
