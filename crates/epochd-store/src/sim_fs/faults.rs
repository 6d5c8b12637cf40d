//! Which operations fail, and at which one the process crashes.

use std::io;

/// An error that the simulated disk reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// `ENOSPC`
    Full,
    /// `EIO`
    Broken,
}

/// How long a planned fault lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// One operation fails.
    Once,
    /// All later operations fail too.
    Forever,
}

impl DiskFault {
    fn to_error(self) -> io::Error {
        const ENOSPC: i32 = 28;
        const EIO: i32 = 5;
        io::Error::from_raw_os_error(match self {
            Self::Full => ENOSPC,
            Self::Broken => EIO,
        })
    }
}

/// The fault injected into an operation.
pub(super) enum Injected {
    Nothing,
    Error(io::Error),
    /// The process crashes. The operation may still take effect.
    Crash(io::Error),
}

/// The planned faults, and the counters that trigger them.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultPlan {
    pub(super) operations: u64,
    pub(super) is_dead: bool,
    /// The number of the first operation to fail.
    pub(super) fail: Option<(u64, DiskFault, Repeat)>,
    pub(super) crash: Option<u64>,
    pub(super) skip_every: u64,
    pub(super) syncs: u64,
}

impl FaultPlan {
    /// The plan of the next process. Only the skipping of syncs carries over.
    pub(super) fn after_restart(&self) -> Self {
        Self {
            skip_every: self.skip_every,
            syncs: self.syncs,
            ..Self::default()
        }
    }

    pub(super) fn check_alive(&self) -> io::Result<()> {
        if self.is_dead { Err(dead()) } else { Ok(()) }
    }

    /// Counts one more operation.
    pub(super) fn next(&mut self) -> io::Result<Injected> {
        self.check_alive()?;
        self.operations += 1;
        if self.crash.is_some_and(|number| number <= self.operations) {
            self.is_dead = true;
            return Ok(Injected::Crash(dead()));
        }
        Ok(match self.fail {
            Some((number, fault, repeat)) if number <= self.operations => {
                if repeat == Repeat::Once {
                    self.fail = None;
                }
                Injected::Error(fault.to_error())
            }
            Some(_) | None => Injected::Nothing,
        })
    }

    /// Counts one more sync, and returns whether to skip it.
    pub(super) fn skips_sync(&mut self) -> bool {
        self.syncs += 1;
        self.skip_every != 0 && self.syncs.is_multiple_of(self.skip_every)
    }
}

fn dead() -> io::Error {
    io::Error::other("the process has ended")
}
