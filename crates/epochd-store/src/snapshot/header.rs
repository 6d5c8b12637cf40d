//! The fields before the rows, in snapshots and in the state cache.

use std::io::Read;

use epochd_machine::Format;

use super::error::DamageKind;
use super::{META_BYTES_MAX, SnapshotMeta};

const SNAPSHOT_MAGIC: [u8; 8] = *b"EPOCHSNP";

/// Encodes the magic, the format and the metadata. Returns `None` if the opaque part is too long.
pub(super) fn encode(meta: &SnapshotMeta, format: Format) -> Option<Vec<u8>> {
    let mut bytes = begin(SNAPSHOT_MAGIC, format);
    put_meta(&mut bytes, meta)?;
    Some(bytes)
}

pub(crate) fn begin(magic: [u8; 8], format: Format) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.extend_from_slice(&u32::from(format.0).to_le_bytes());
    bytes
}

/// Appends the metadata to `bytes`. Returns `None` if the opaque part is too long.
pub(crate) fn put_meta(bytes: &mut Vec<u8>, meta: &SnapshotMeta) -> Option<()> {
    let meta_bytes = u32::try_from(meta.opaque.len())
        .ok()
        .filter(|_| meta.opaque.len() <= META_BYTES_MAX)?;
    bytes.extend_from_slice(&meta.index.to_le_bytes());
    bytes.extend_from_slice(&meta.term.to_le_bytes());
    bytes.extend_from_slice(&meta_bytes.to_le_bytes());
    bytes.extend_from_slice(&meta.opaque);
    Some(())
}

pub(super) fn read(reader: &mut impl Read) -> Result<(Format, SnapshotMeta), DamageKind> {
    let format = read_begin(SNAPSHOT_MAGIC, reader)?;
    Ok((format, read_meta(reader)?))
}

/// Checks the magic, and returns the format if this process can read it.
pub(crate) fn read_begin(magic: [u8; 8], reader: &mut impl Read) -> Result<Format, DamageKind> {
    if read_array(reader)? != magic {
        return Err(DamageKind::Magic);
    }
    let number = u32::from_le_bytes(read_array(reader)?);
    let format = u8::try_from(number).map_err(|_no_format| DamageKind::Magic)?;
    let format = Format(format);
    crate::readable()
        .check(format)
        .map_err(DamageKind::Format)?;
    Ok(format)
}

pub(crate) fn read_meta(reader: &mut impl Read) -> Result<SnapshotMeta, DamageKind> {
    let index = u64::from_le_bytes(read_array(reader)?);
    let term = u64::from_le_bytes(read_array(reader)?);
    let meta_bytes = u32::from_le_bytes(read_array(reader)?);
    let length = usize::try_from(meta_bytes)
        .ok()
        .filter(|length| *length <= META_BYTES_MAX)
        .ok_or(DamageKind::MetaTooLarge(meta_bytes.into()))?;
    let mut opaque = vec![0; length];
    reader.read_exact(&mut opaque)?;
    Ok(SnapshotMeta {
        index,
        term,
        opaque: opaque.into(),
    })
}

pub(crate) fn read_array<const N: usize>(reader: &mut impl Read) -> Result<[u8; N], DamageKind> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}
