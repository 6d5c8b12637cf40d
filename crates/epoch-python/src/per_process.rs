//! Values that a forked child must leave alone.

use std::{mem, process};

use crate::error::ErrorDetail;

/// A value that is used and dropped only by the process that created it.
///
/// A forked child has a copy of the value but none of the threads behind it. Its locks may be held
/// for ever there, and its sockets are still the parent's.
#[derive(Debug)]
pub(crate) struct PerProcess<T> {
    value: Option<T>,
    process_id: u32,
}

impl<T> PerProcess<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            value: Some(value),
            process_id: process::id(),
        }
    }

    pub(crate) fn get(&self) -> Result<&T, ErrorDetail> {
        self.get_as("grant", "take a grant")
    }

    /// Like [`get`](Self::get), but the error names the value as `what`, and advises `remedy`.
    pub(crate) fn get_as(&self, what: &str, remedy: &str) -> Result<&T, ErrorDetail> {
        let own = self.value.as_ref();
        own.filter(|_| self.process_id == process::id())
            .ok_or_else(|| {
                ErrorDetail::usage(format!(
                    "this {what} belongs to process {} and does not survive fork; {remedy} in \
                     the child",
                    self.process_id
                ))
            })
    }
}

impl<T> Drop for PerProcess<T> {
    fn drop(&mut self) {
        if self.process_id != process::id() {
            mem::forget(self.value.take());
        }
    }
}
