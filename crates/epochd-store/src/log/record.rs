//! The records in a frame's payload. [`super::format`] describes their layout.

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{ENTRY_BYTES_MAX, OPAQUE_BYTES_MAX, Purged};

const TAG_VOTE: u8 = 1;
const TAG_ENTRIES: u8 = 2;
const TAG_TRUNCATE: u8 = 3;
const TAG_PURGE: u8 = 4;
const TAG_COMMITTED: u8 = 5;

/// The size of an entries record without its entries.
pub(super) const ENTRIES_HEAD_BYTES: usize = 13;
/// The size of an entry without its payload.
pub(super) const ENTRY_HEAD_BYTES: usize = 4;

/// One change of the log. Each entry comes with its offset in the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogRecord {
    Vote(Bytes),
    Entries {
        first: u64,
        entries: Vec<(u32, Bytes)>,
    },
    Truncate {
        from: u64,
    },
    Purge(Purged),
    Committed(Bytes),
}

/// The content of a segment's first frame. It restates the log's current state, so that earlier
/// segments can be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SegmentHead {
    pub(super) segment: u64,
    /// The index of the next entry when the segment was begun.
    pub(super) next_index: u64,
    pub(super) vote: Option<Bytes>,
    pub(super) purged: Option<Purged>,
    pub(super) committed: Option<Bytes>,
}

pub(super) fn put_vote(payload: &mut Vec<u8>, vote: &[u8]) {
    payload.push(TAG_VOTE);
    put_bytes(payload, vote);
}

pub(super) fn put_truncate(payload: &mut Vec<u8>, from: u64) {
    payload.push(TAG_TRUNCATE);
    payload.put_u64_le(from);
}

pub(super) fn put_purge(payload: &mut Vec<u8>, purged: &Purged) {
    payload.push(TAG_PURGE);
    payload.put_u64_le(purged.index);
    put_bytes(payload, &purged.log_id);
}

pub(super) fn put_committed(payload: &mut Vec<u8>, committed: &[u8]) {
    payload.push(TAG_COMMITTED);
    put_bytes(payload, committed);
}

/// Appends an entries record to `payload`, and returns each entry's offset in it.
pub(super) fn put_entries(payload: &mut Vec<u8>, first: u64, entries: &[(u64, Bytes)]) -> Vec<u32> {
    payload.push(TAG_ENTRIES);
    payload.put_u64_le(first);
    payload.put_u32_le(length(entries.len()));
    let mut offsets = Vec::with_capacity(entries.len());
    for (_, entry) in entries {
        offsets.push(length(payload.len() + ENTRY_HEAD_BYTES));
        put_bytes(payload, entry);
    }
    offsets
}

fn put_bytes(payload: &mut Vec<u8>, bytes: &[u8]) {
    payload.put_u32_le(length(bytes.len()));
    payload.extend_from_slice(bytes);
}

/// Converts a length for encoding. It always fits, because lengths are bounded far below `u32::MAX`
/// beforehand.
fn length(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

impl SegmentHead {
    /// A head without records.
    pub(super) fn empty(segment: u64, next_index: u64) -> Self {
        Self {
            segment,
            next_index,
            vote: None,
            purged: None,
            committed: None,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        payload.put_u64_le(self.segment);
        payload.put_u64_le(self.next_index);
        if let Some(vote) = &self.vote {
            put_vote(&mut payload, vote);
        }
        if let Some(purged) = &self.purged {
            put_purge(&mut payload, purged);
        }
        if let Some(committed) = &self.committed {
            put_committed(&mut payload, committed);
        }
        payload
    }

    /// Decodes a segment's head. Returns `None` if the bytes are not a head.
    pub(super) fn decode(mut payload: Bytes) -> Option<Self> {
        let segment = payload.try_get_u64_le().ok()?;
        let next_index = payload.try_get_u64_le().ok()?;
        let mut head = Self::empty(segment, next_index);
        for record in decode_records(payload)? {
            let repeated = match record {
                LogRecord::Vote(vote) => head.vote.replace(vote).is_some(),
                LogRecord::Purge(purged) => head.purged.replace(purged).is_some(),
                LogRecord::Committed(committed) => head.committed.replace(committed).is_some(),
                LogRecord::Entries { .. } | LogRecord::Truncate { .. } => true,
            };
            if repeated {
                return None;
            }
        }
        Some(head)
    }
}

/// Decodes a frame's records. Returns `None` if the bytes are not a sequence of whole records.
pub(super) fn decode_records(mut rest: Bytes) -> Option<Vec<LogRecord>> {
    let total = rest.len();
    let mut records = Vec::new();
    while rest.has_remaining() {
        records.push(match rest.get_u8() {
            TAG_VOTE => LogRecord::Vote(take_bytes(&mut rest, OPAQUE_BYTES_MAX)?),
            TAG_ENTRIES => {
                let first = rest.try_get_u64_le().ok()?;
                let count = rest.try_get_u32_le().ok()?;
                let mut entries = Vec::new();
                for _ in 0..count {
                    let at = length(total - rest.remaining() + ENTRY_HEAD_BYTES);
                    entries.push((at, take_bytes(&mut rest, ENTRY_BYTES_MAX)?));
                }
                LogRecord::Entries { first, entries }
            }
            TAG_TRUNCATE => LogRecord::Truncate {
                from: rest.try_get_u64_le().ok()?,
            },
            TAG_PURGE => {
                let index = rest.try_get_u64_le().ok()?;
                let log_id = take_bytes(&mut rest, OPAQUE_BYTES_MAX)?;
                LogRecord::Purge(Purged { index, log_id })
            }
            TAG_COMMITTED => LogRecord::Committed(take_bytes(&mut rest, OPAQUE_BYTES_MAX)?),
            _ => return None,
        });
    }
    Some(records)
}

fn take_bytes(rest: &mut Bytes, max: usize) -> Option<Bytes> {
    let length = rest.try_get_u32_le().ok()? as usize;
    (length <= max && length <= rest.remaining()).then(|| rest.split_to(length))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn records_read_back_and_a_payload_cut_inside_one_is_refused() {
        let five = Bytes::from("five");
        let log_id = Bytes::from("four");
        let purged = Purged { index: 4, log_id };
        let mut payload = Vec::new();
        put_vote(&mut payload, b"vote");
        let offsets = put_entries(&mut payload, 5, &[(5, five.clone()), (6, Bytes::new())]);
        put_truncate(&mut payload, 6);
        put_purge(&mut payload, &purged);
        put_committed(&mut payload, b"");
        assert!(payload[offsets[0] as usize..].starts_with(b"five"));
        let entries = offsets.into_iter().zip([five, Bytes::new()]).collect();
        let records = [
            LogRecord::Vote("vote".into()),
            LogRecord::Entries { first: 5, entries },
            LogRecord::Truncate { from: 6 },
            LogRecord::Purge(purged),
            LogRecord::Committed(Bytes::new()),
        ];
        let cuts = (0..=payload.len()).map(|cut| Bytes::copy_from_slice(&payload[..cut]));
        let accepted: Vec<_> = cuts.filter_map(decode_records).collect();
        let prefixes: Vec<_> = (0..=records.len()).map(|count| &records[..count]).collect();
        assert_eq!(accepted, prefixes);
    }

    #[test]
    fn a_head_refuses_repeated_records_and_other_kinds() {
        let mut head = SegmentHead::empty(3, 9);
        head.vote = Some("vote".into());
        let mut repeated = head.encode();
        let mut other_kind = head.encode();
        assert_eq!(SegmentHead::decode(head.encode().into()), Some(head));
        put_vote(&mut repeated, b"another");
        assert_eq!(SegmentHead::decode(repeated.into()), None);
        put_truncate(&mut other_kind, 1);
        assert_eq!(SegmentHead::decode(other_kind.into()), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_read_without_a_panic(bytes in vec(any::<u8>(), 0..64)) {
            let bytes = Bytes::from(bytes);
            let _records = decode_records(bytes.clone());
            let _head = SegmentHead::decode(bytes);
        }
    }
}
