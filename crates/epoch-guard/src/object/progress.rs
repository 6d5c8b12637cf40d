//! What the uploads of one write share.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

/// Reports a write's progress to the caller, and stops the write's uploads when one of them has
/// failed.
#[derive(Default)]
pub(super) struct Progress {
    report: Option<Box<dyn Fn(u64) + Send + Sync>>,
    is_stopped: AtomicBool,
}

impl Progress {
    pub(super) fn new(report: impl Fn(u64) + Send + Sync + 'static) -> Self {
        Self {
            report: Some(Box::new(report)),
            is_stopped: AtomicBool::new(false),
        }
    }

    pub(super) fn report(&self, bytes: u64) {
        if let Some(report) = &self.report {
            report(bytes);
        }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Progress").finish_non_exhaustive()
    }
}
