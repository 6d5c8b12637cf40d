//! Detects a call that is made inside a guarded write's closure and would wait for that same write.

use std::cell::RefCell;

use rusqlite::Connection;

thread_local! {
    /// The database files that are locked by the writes whose closures this thread is running. The
    /// entry for an in-memory database is `None`.
    static LOCKED_FILES: RefCell<Vec<Option<String>>> = const { RefCell::new(Vec::new()) };
}

/// Whether a write on this connection would wait for a lock that its own caller holds.
pub(super) fn is_nested(connection: &Connection) -> bool {
    LOCKED_FILES.with_borrow(|files| {
        let mut files = files.iter().flatten();
        files.any(|file| connection.path() == Some(file))
    })
}

/// Keeps a file in [`LOCKED_FILES`] until it is dropped, also by a panic.
pub(super) struct LockedFile;

impl LockedFile {
    pub(super) fn of(connection: &Connection) -> Self {
        let file = connection.path().filter(|path| !path.is_empty());
        LOCKED_FILES.with_borrow_mut(|files| files.push(file.map(str::to_owned)));
        Self
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        LOCKED_FILES.with_borrow_mut(Vec::pop);
    }
}
