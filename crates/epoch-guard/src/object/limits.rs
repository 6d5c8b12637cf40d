//! The bounds that several of the guard's operations and errors share.

/// The largest listing, which has room for about 100,000 objects. Every write reads and stores the
/// whole pointer.
pub(super) const LISTING_BYTES_MAX: u64 = 32 << 20;
/// The largest pointer. It has extra room for the document's `displaced_intents`, so that they never
/// take the space that an object or a barrier needs.
pub(super) const POINTER_BYTES_MAX: u64 = LISTING_BYTES_MAX + (16 << 20);
/// The most objects in one batch, which is about what a pointer has room for. The limit also stops
/// the walk of a folder such as `/` early.
pub(super) const BATCH_OBJECTS_MAX: usize = 100_000;
/// How many objects are transferred, marked or removed at once.
pub(super) const PARALLEL_REQUESTS: usize = 16;
