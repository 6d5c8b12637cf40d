//! The highest fence of a scope that a clone has seen.
//!
//! A mirror push or a restore can delete or rewind the server's fence, and the next fetch does the
//! same to the clone's copy. This memory only rises, unless a repair has replaced the fence. It
//! applies to all remotes, because one server can have many URLs, and a higher epoch at any of them
//! shows that the grant has ended.
//!
//! Each fence is an empty file, `INCARNATION-EPOCH`. It is not stored as a ref, because a ref could
//! be pruned. It is not stored in one file that is rewritten, because that needs a lock, and a
//! paused worker that held the lock would block its successor.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use epoch_core::{Certificate, ClusterId, Reason};
use epoch_guard::document::{FenceDocument, stored_name};
use epoch_guard::repair::FenceHeight;

use super::error::PushError;
use super::remote::{FenceTip, RemoteFence};
use crate::git::fence::{height_text, parse_height};
use crate::git::remark::Remark;
use crate::git::repository::Git;

/// Remembers the highest fence for one certificate's scope and cluster. Each cluster is remembered
/// separately, because the epochs of two clusters cannot be compared.
#[derive(Debug)]
pub(super) struct FenceMemory {
    folder: PathBuf,
    cluster: ClusterId,
    presented: FenceHeight,
    on_remark: fn(Remark),
}

impl FenceMemory {
    pub(super) fn new(git: &Git, certificate: &Certificate, on_remark: fn(Remark)) -> Self {
        let cluster = certificate.claims().cluster();
        let scope = stored_name(certificate.scope());
        Self {
            folder: git.common.join(format!("epoch-fences/{cluster}/{scope}")),
            cluster,
            presented: FenceHeight::from(certificate.fence()),
            on_remark,
        }
    }

    /// Records a remote's fence and notice.
    pub(super) fn record_remote(&self, seen: &RemoteFence) {
        self.forget_replaced(&seen.tip);
        self.forget_replaced(&seen.notice);
        for state in seen.tip.state.iter().chain(&seen.notice.state) {
            self.record(state);
        }
    }

    /// Forgets the forged fences that a repair has replaced at this ref. If their incarnation is
    /// forged, so are its other epochs, one of which this clone may have seen.
    fn forget_replaced(&self, tip: &FenceTip) {
        let own = tip
            .state
            .as_ref()
            .filter(|state| state.cluster == self.cluster);
        let Some(state) = own else { return };
        for forged in &tip.past.replaced {
            let is_forged_incarnation = forged.incarnation > state.fence().incarnation;
            // Ignore errors: `check` reports an unreadable folder, and a leftover file only refuses.
            for height in self.heights().unwrap_or_default() {
                if height == *forged
                    || is_forged_incarnation && height.incarnation == forged.incarnation
                {
                    drop(fs::remove_file(self.folder.join(height_text(height))));
                }
            }
        }
    }

    /// Records a fence. A failure is only a remark, so that it does not hide the outcome of a push
    /// that has been made.
    pub(super) fn record(&self, state: &FenceDocument) {
        if state.cluster == self.cluster
            && let Err(source) = self.raise(FenceHeight::from(&state.fence()))
        {
            let folder = self.folder.clone();
            (self.on_remark)(Remark::UnwritableMemory { folder, source });
        }
    }

    /// Refuses the certificate if the clone has seen a higher fence.
    pub(super) fn check(&self) -> Result<(), PushError> {
        let heights = self
            .heights()
            .map_err(|source| PushError::UnreadableMemory {
                folder: self.folder.clone(),
                source,
            })?;
        let highest = heights.into_iter().fold(self.presented, Ord::max);
        if highest == self.presented {
            return Ok(());
        }
        let reason = match highest.incarnation > self.presented.incarnation {
            true => Reason::IncarnationVoid,
            false => Reason::EpochSuperseded,
        };
        Err(PushError::BelowRememberedFence {
            reason,
            presented: self.presented.epoch,
            fence: highest.epoch,
        })
    }

    fn raise(&self, height: FenceHeight) -> io::Result<()> {
        let known = self.heights()?;
        if known.iter().any(|other| *other >= height) {
            return Ok(());
        }
        fs::create_dir_all(&self.folder)?;
        // Create the new file before removing lower ones, so that the remembered height never
        // drops, wherever this process stops.
        fs::write(self.folder.join(height_text(height)), "")?;
        for lower in known {
            // Ignore errors: another process may have removed the file, and a leftover one does no
            // harm.
            drop(fs::remove_file(self.folder.join(height_text(lower))));
        }
        Ok(())
    }

    fn heights(&self) -> io::Result<Vec<FenceHeight>> {
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut heights = Vec::new();
        for entry in entries {
            let name = entry?.file_name();
            heights.extend(name.to_str().and_then(parse_height));
        }
        Ok(heights)
    }
}
