//! An intent's date, in the form of a UUID of version 8.
//!
//! Programs of format 3 refuse a pointer with an unknown field, but carry any UUID along in its
//! list of writes. So the dates are stored at the front of that list. The ids of writes have
//! version 4.

use uuid::Uuid;

const VERSION_8: u64 = 0x8000;
const VARIANT: u64 = 1 << 63;

pub(super) fn encode(revision: u64, date_s: u64) -> Uuid {
    Uuid::from_u64_pair(date_s << 16 | VERSION_8, VARIANT | revision)
}

/// Decodes an intent's revision and date from `id`. Returns `None` if `id` is the id of a write.
pub(super) fn decode(id: &Uuid) -> Option<(u64, u64)> {
    let (high, low) = id.as_u64_pair();
    (id.get_version_num() == 8).then_some((low & !VARIANT, high >> 16))
}
