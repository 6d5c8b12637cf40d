//! Removes contents that nothing needs. No clock decides whether a write is still running.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use epoch_core::Scope;
use serde::Serialize;
use uuid::Uuid;

use super::commit::ReadPointer;
use super::error::ObjectResult;
use super::pointer::{DATA, DataName, PROBE, REPLACED};
use super::store::{ListedFile, Store, remove_all};
use crate::document::{is_stored_name, stored_name};

/// How long replaced contents are kept by default, so that downloads that have already begun can
/// finish.
pub const GRACE_DEFAULT: Duration = Duration::from_secs(15 * 60);
/// The age at which a sweep removes a probe's objects. If a writer was paused for longer than this
/// during its probe, it repeats the probe.
const PROBE_AGE: Duration = Duration::from_secs(3_600);

/// What a sweep did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Swept {
    /// How many contents the sweep removed.
    pub removed: u64,
    /// The total size of the removed contents, in bytes.
    pub removed_bytes: u64,
    /// How many unreferenced contents the sweep kept, because a reader or a running write may need
    /// them.
    pub kept: u64,
}

pub(super) async fn run(
    store: &dyn Store,
    scope: Option<&Scope>,
    grace: Duration,
) -> ObjectResult<Swept> {
    let mut folders = match scope {
        Some(scope) => vec![stored_name(scope)],
        None => store.list("").await?.folders,
    };
    folders.retain(|name| is_stored_name(name));
    let mut swept = Swept::default();
    let mut failure = None;
    for folder in folders {
        match one_scope(store, &folder, grace, &mut swept).await {
            Err(error) if error.retryable() => return Err(error),
            // One damaged scope must not keep all others from being swept.
            result => failure = failure.or(result.err()),
        }
    }
    failure.map_or(Ok(swept), Err)
}

async fn one_scope(
    store: &dyn Store,
    folder: &str,
    grace: Duration,
    swept: &mut Swept,
) -> ObjectResult<()> {
    let files = |kind| async move {
        store
            .list(&format!("{folder}/{kind}"))
            .await
            .map(|children| children.files)
    };
    let path = |kind, file: &ListedFile| format!("{folder}/{kind}/{}", file.name);
    let age = |file: &ListedFile| file.modified.elapsed().unwrap_or_default();
    // List contents and markers before reading the pointer. A content is marked only after a
    // pointer has named it. So if this later pointer does not name a marked content, no pointer
    // ever will again.
    let contents = files(DATA).await?;
    let once_named: BTreeSet<_> = files(REPLACED)
        .await?
        .into_iter()
        .map(|marker| marker.name)
        .collect();
    let Some(pointer) = ReadPointer::of(store, folder).await?.listing else {
        swept.kept += contents.len() as u64;
        return Ok(());
    };
    // List the markers again, to get the dates of all contents that this pointer has replaced.
    let markers = files(REPLACED).await?.into_iter();
    let mut markers: BTreeMap<_, _> = markers
        .filter_map(|marker| Some((DataName::parse(&marker.name)?, marker)))
        .collect();
    let named: BTreeSet<_> = pointer.objects.values().map(|object| object.data).collect();
    let fence = pointer.state.fence();
    let mut dead = Vec::new();
    for file in &contents {
        let Some(data) = DataName::parse(&file.name).filter(|data| !named.contains(data)) else {
            continue;
        };
        let is_dead = match markers.get(&data) {
            Some(marker) => once_named.contains(&marker.name) && age(marker) >= grace,
            // The content has no marker, so it may belong to a running write. Keep it for as long
            // as the fence admits the epoch of its writer.
            None => {
                age(file) >= grace
                    && (data.incarnation, data.epoch) < (fence.incarnation, fence.epoch)
            }
        };
        if is_dead {
            dead.push(path(DATA, file));
            swept.removed += 1;
            swept.removed_bytes = swept.removed_bytes.saturating_add(file.size);
        } else {
            swept.kept += 1;
        }
    }
    remove_all(store, dead).await?;
    // A marker stays for as long as its content does.
    for file in files(DATA).await? {
        DataName::parse(&file.name).and_then(|data| markers.remove(&data));
    }
    let mut spent: Vec<_> = markers
        .values()
        .map(|marker| path(REPLACED, marker))
        .collect();
    let mut probes = files(PROBE).await?;
    probes.retain(|probe| Uuid::parse_str(&probe.name).is_ok() && age(probe) >= PROBE_AGE);
    spent.extend(probes.iter().map(|probe| path(PROBE, probe)));
    remove_all(store, spent).await
}
