//! Simulates one file. It tracks the contents that a process reads, the contents on the disk, and
//! the changes between the two.

use std::io;

use super::random::SplitMix;

const SECTOR: usize = 512;

#[derive(Clone, Debug)]
enum UnsyncedChange {
    /// The sectors from `offset` as they were after a write. The file's end may cut the last one
    /// short. A disk writes nothing smaller than a sector.
    Sectors { offset: usize, bytes: Vec<u8> },
    /// A write made the file at least this long.
    Growth(usize),
}

/// A file's contents.
#[derive(Clone, Debug, Default)]
pub(super) struct FileContents {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// The changes that turn `durable` into `live`. After a failed sync, some of them may be
    /// missing.
    pending: Vec<UnsyncedChange>,
}

impl FileContents {
    /// What a process reads.
    pub(super) fn live(&self) -> &[u8] {
        &self.live
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = self.live.get(offset..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        count
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let offset = in_memory(offset)?;
        let end = offset + bytes.len();
        if end > self.live.len() {
            self.pending.push(UnsyncedChange::Growth(end));
        }
        put(&mut self.live, offset, bytes);
        let start = offset / SECTOR * SECTOR;
        let end = end.next_multiple_of(SECTOR).min(self.live.len());
        self.pending.push(UnsyncedChange::Sectors {
            offset: start,
            bytes: self.live[start..end].to_vec(),
        });
        Ok(())
    }

    /// Cuts the file or grows it with zeros, durably.
    pub(super) fn resize(&mut self, length: u64) -> io::Result<()> {
        let length = in_memory(length)?;
        self.sync();
        self.live.resize(length, 0);
        self.durable.resize(length, 0);
        Ok(())
    }

    /// Makes all changes durable.
    pub(super) fn sync(&mut self) {
        self.persist(|| true);
    }

    /// Makes some of the changes durable and drops the others.
    pub(super) fn sync_partly(&mut self, random: &mut SplitMix) {
        // Choose the chance of survival anew each time. With a fixed chance of one half, a large
        // write would practically never survive whole or vanish whole.
        let chance = random.below(5);
        self.persist(|| random.below(4) < chance);
    }

    fn persist(&mut self, mut survives: impl FnMut() -> bool) {
        for change in self.pending.drain(..) {
            match change {
                UnsyncedChange::Sectors { offset, bytes } => {
                    for (at, sector) in bytes.chunks(SECTOR).enumerate() {
                        if survives() {
                            put(&mut self.durable, offset + at * SECTOR, sector);
                        }
                    }
                }
                UnsyncedChange::Growth(length) => {
                    if survives() {
                        self.durable.resize(length.max(self.durable.len()), 0);
                    }
                }
            }
        }
    }

    /// The contents after a power failure.
    pub(super) fn after_power_failure(&self, random: &mut SplitMix) -> Self {
        let mut after = self.clone();
        after.sync_partly(random);
        after.live.clone_from(&after.durable);
        after
    }
}

fn put(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if end > file.len() {
        file.resize(end, 0);
    }
    file[offset..end].copy_from_slice(bytes);
}

fn in_memory(length: u64) -> io::Result<usize> {
    const LENGTH_MAX: usize = 1 << 32;
    let length = usize::try_from(length).ok();
    length
        .filter(|length| *length <= LENGTH_MAX)
        .ok_or_else(|| io::ErrorKind::FileTooLarge.into())
}
