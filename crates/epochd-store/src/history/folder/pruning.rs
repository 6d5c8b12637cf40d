//! Keeping a history within its bounds.
//!
//! A checksummed file records how far the history was pruned: the next leaf's number, the last
//! pruned leaf's time, and whether the size limit was the cause. If that file is lost, the history
//! merely seems to reach less far back.

use std::path::PathBuf;

use super::Folder;
use crate::history::segment::Segment;
use crate::{read_sealed, write_sealed};

const PRUNED_FILE_BYTES_MAX: usize = 256;

impl Folder {
    pub(crate) fn tend(&mut self, now_ms: Option<u64>, is_low: bool) {
        let frozen = self
            .frozen_bytes
            .unwrap_or(self.closed_bytes() + 4 * self.segment_bytes());
        self.frozen_bytes = is_low.then_some(frozen.min(self.bounds.bytes));
        let is_lost = self.has_file && self.name(self.open_start()).open(&*self.fs).is_err();
        if is_lost || self.failure.is_some() || self.is_too_long(self.opened_ms(), now_ms) {
            self.close();
        }
        self.cutoff_ms = now_ms.unwrap_or(0).saturating_sub(self.bounds.age_ms);
        self.prune_while(false, |folder, oldest| {
            oldest.span.last_ms < folder.cutoff_ms
        });
        // Prune again what was pruned before, because a replay of the Raft log brings those leaves
        // back.
        self.prune_while(self.is_full, |folder, Segment { span, .. }| {
            folder
                .pruned
                .is_some_and(|(end, ms)| span.numbers.end <= end && span.last_ms <= ms)
        });
        self.make_room(0);
        self.save_pruned();
    }

    /// Whether another `bytes` bytes fit within the size limit. Room is reserved for the open
    /// segment's file, and for one damaged file.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        let bound = self.frozen_bytes.unwrap_or(self.bounds.bytes);
        self.closed_bytes() + bytes + 2 * self.segment_bytes() <= bound
    }

    pub(super) fn make_room(&mut self, bytes: u64) {
        self.prune_while(true, |folder, _| !folder.has_room(bytes));
    }

    fn prune_while(&mut self, is_full: bool, is_due: impl Fn(&Self, &Segment) -> bool) {
        while let Some(oldest) = self.closed.values().next().cloned()
            && is_due(self, &oldest)
            && self.remove(&oldest.name.path)
        {
            self.closed.pop_first();
            self.pruned = self
                .pruned
                .max(Some((oldest.span.numbers.end, oldest.span.last_ms)));
            self.is_full = is_full;
        }
    }

    fn pruned_path(&self) -> PathBuf {
        self.path.join(format!("{}-pruned", self.incarnation))
    }

    fn save_pruned(&mut self) {
        if let Some((end, last_ms)) = self.pruned.filter(|_| self.pruned != self.pruned_on_disk)
            && let text = format!("{end} {last_ms} {}", self.is_full)
            && write_sealed(&*self.fs, &self.pruned_path(), &text).is_ok()
        {
            self.pruned_on_disk = self.pruned;
        }
    }

    pub(super) fn load_pruned(&mut self) {
        let text =
            read_sealed(&*self.fs, &self.pruned_path(), PRUNED_FILE_BYTES_MAX).unwrap_or_default();
        if let [end, last_ms, is_full] = text.split(' ').collect::<Vec<_>>()[..] {
            self.pruned_on_disk = end.parse().ok().zip(last_ms.parse().ok());
            self.pruned = self.pruned_on_disk;
            self.is_full = is_full == "true";
        }
    }
}
