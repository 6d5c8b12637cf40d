//! The sizes of the table's values. They keep sled from using blob files, which it never syncs.

use epochd_machine::ROW_BYTES_MAX;

/// Items are packed into chunks of up to this many bytes.
pub(super) const CHUNK_BYTES: usize = 2 << 10;
/// Largest chunk, of a single item, in bytes.
pub(super) const CHUNK_BYTES_MAX: usize = 6 << 10;
const _: () = assert!(ROW_BYTES_MAX + 3 <= CHUNK_BYTES_MAX);
/// Largest head, in bytes. A table has only one head, so its sled leaf stays small enough.
pub(super) const HEAD_BYTES_MAX: usize = 32 << 10;
