//! Which formats this process can read.
//!
//! Everything stored begins with its format. An unreadable format is never mistaken for damage: the
//! error is [`Unreadable`](epochd_machine::Unreadable).

use std::sync::atomic::{AtomicU8, Ordering};

use epochd_machine::{Format, Readable};

/// The highest format that this process reads. Only [`read_drill_format`] changes it.
static HIGHEST: AtomicU8 = AtomicU8::new(Format::NEWEST.0);

/// The formats that this process can read.
#[must_use]
pub fn readable() -> Readable {
    Readable {
        lowest: Format::FIRST,
        highest: Format(HIGHEST.load(Ordering::Relaxed)),
    }
}

/// Makes this process also read the format after the newest one. Only for drills and tests.
pub fn read_drill_format() {
    tracing::error!(
        format = Format::DRILL.0,
        "this process reads a format that is for DRILLS only: a cluster that is raised to it can \
         never be read by any version without this setting"
    );
    HIGHEST.store(Format::DRILL.0, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use epoch_core::Principal;
    use epochd_machine::commands::{RaiseFormat, SetLimits};
    use epochd_machine::{Batch, Command, Leadership, Limits, State, Unreadable};

    use super::*;
    use crate::recovery::{RecoverError, Recovery, StorePaths, recover};
    use crate::snapshot::{self, DamageKind, SnapshotMeta, Snapshots};
    use crate::state_cache::{Saved, StateCache, StateCacheError};
    use crate::testing::{apply_batch, fresh_state};
    use crate::{LogOptions, RealFs};

    /// A format that no process reads, not even in a drill.
    const UNREADABLE: Format = Format(Format::DRILL.0 + 1);

    fn batch(command: Command) -> Batch {
        Batch {
            leadership: Leadership { term: 1, node: 1 },
            wall_ms: Some(1_000),
            commands: vec![command],
        }
    }

    fn raise(to: Format) -> Batch {
        batch(Command::RaiseFormat(RaiseFormat { by: None, to }))
    }

    fn limit(drill: Option<u32>) -> Batch {
        batch(Command::SetLimits(SetLimits {
            by: None,
            principal: Principal::parse("agent").unwrap(),
            limits: Limits {
                waits: Some(1),
                drill,
                ..Limits::default()
            },
        }))
    }

    /// Raises the state's format to `to`, one step at a time.
    fn raised(mut state: State, to: Format) -> State {
        for number in state.format().0 + 1..=to.0 {
            apply_batch(&mut state, number.into(), &raise(Format(number)));
        }
        assert_eq!(state.format(), to);
        state
    }

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta {
            index,
            term: 1,
            opaque: Bytes::new(),
        }
    }

    fn assert_says_so(error: &(dyn std::error::Error + 'static)) {
        let unreadable = Unreadable::behind(error).unwrap();
        assert_eq!(unreadable.format, UNREADABLE);
        let said = unreadable.to_string();
        assert!(said.starts_with("this cluster is at format 8, "), "{said}");
        assert!(said.ends_with(": use a newer one"), "{said}");
    }

    #[test]
    fn a_state_that_was_raised_comes_back_from_snapshot_and_state_cache() {
        read_drill_format();
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("snapshots");
        let snapshots = Snapshots::open(RealFs::shared(), &folder).unwrap();
        let mut state = fresh_state();
        apply_batch(&mut state, 1, &limit(None));
        let first = snapshots.write(&state, &meta(1), &mut || ()).unwrap().file;

        // The chain starts at a snapshot of the previous format.
        state.track_changes();
        let mut state = raised(state, Format::DRILL);
        apply_batch(&mut state, 7, &limit(Some(7)));
        let changes = state.take_changes();
        let folder = root.path().join("checkpoint");
        let (mut state_cache, _) = StateCache::open(&folder, &fresh_state()).unwrap();
        let base = Some((&first.meta).into());
        let saved = state_cache.save(&state, &meta(7), Some(1), &changes, base, &mut || ());
        assert!(matches!(saved.unwrap(), Saved::Begun { .. }));
        let loaded = state_cache.load(&RealFs, Some(&first)).unwrap().unwrap();
        let (loaded, _) = loaded.unwrap();
        assert_eq!((&loaded, loaded.hash()), (&state, state.hash()));

        let second = snapshots.write(&state, &meta(7), &mut || ()).unwrap().file;
        let (loaded, _) = snapshot::load(&RealFs, &second).unwrap();
        assert_eq!((&loaded, loaded.hash()), (&state, state.hash()));
    }

    fn start(places: &StorePaths) -> Result<Recovery, RecoverError> {
        recover(places, LogOptions::default(), fresh_state())
    }

    #[test]
    fn a_start_refuses_a_newer_versions_snapshot_by_name_and_leaves_it() {
        let root = tempfile::tempdir().unwrap();
        let places = StorePaths::real(root.path());
        let folder = root.path().join("snapshots");
        let snapshots = Snapshots::open(RealFs::shared(), &folder).unwrap();
        let state = raised(fresh_state(), UNREADABLE);
        // This process cannot read the snapshot back, so write it directly instead of through
        // `Snapshots`.
        let fs = RealFs::shared();
        let file = snapshot::write(&fs, &folder, &state, &meta(4), &mut || ());
        let file = file.unwrap().file;
        assert!(snapshots.newest().is_none());
        assert_says_so(&start(&places).unwrap_err());
        assert!(file.path.exists());

        // A file whose format byte was changed is reported as damaged, not as unreadable.
        let mut bytes = std::fs::read(&file.path).unwrap();
        bytes[8] += 1;
        std::fs::write(&file.path, bytes).unwrap();
        let damaged = snapshot::verify(&RealFs, &file.path).unwrap_err();
        assert!(matches!(damaged.source, DamageKind::Hash), "{damaged}");
        start(&places).unwrap();
    }

    #[test]
    fn a_start_refuses_a_newer_versions_state_cache_by_name_and_leaves_it() {
        let root = tempfile::tempdir().unwrap();
        let places = StorePaths::real(root.path());
        let mut fresh = fresh_state();
        fresh.track_changes();
        let mut state = raised(fresh, UNREADABLE);
        let changes = state.take_changes();
        let (mut state_cache, _) =
            StateCache::open(places.state_cache.as_ref().unwrap(), &fresh_state()).unwrap();
        let saved = state_cache.save(&state, &meta(4), None, &changes, None, &mut || ());
        saved.unwrap();
        drop(state_cache);
        for _ in 0..2 {
            let refused = start(&places).unwrap_err();
            assert!(
                matches!(
                    refused,
                    RecoverError::StateCache(StateCacheError::Format(_))
                ),
                "{refused}"
            );
            assert_says_so(&refused);
        }
    }
}
