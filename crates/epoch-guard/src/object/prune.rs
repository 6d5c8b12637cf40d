//! Removes the folders of scopes that have no objects, and drops the expired intents of the others.
//!
//! Invariant: a pointer is removed or replaced only if it is unchanged, and a content is removed only
//! once the floor keeps its writer from committing it. Each step leaves a scope that works.

use std::time::UNIX_EPOCH;

use epoch_core::Scope;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use uuid::Uuid;

use super::error::{ObjectError, ObjectResult};
use super::limits::PARALLEL_REQUESTS;
use super::location::Location;
use super::pointer::{DATA, DataName, Listing, NOTICE, POINTER, PROBE, REPLACED};
use super::retention::{self, RETENTION_FOLDER};
use super::store::{ListedFile, Store, Versioned, remove_all};
use crate::document::{
    KeptFor, Prune, PruneCandidate, PruneVerdict, Pruned, Retention, stored_name,
};
use crate::repair::FenceHeight;

/// How many scopes are held in memory at once. The floor is raised once per batch.
const BATCH_SCOPES: usize = 1_000;

/// A scope that the prune has decided to remove, in the state on which that decision was based.
struct SpentScope {
    scope: Scope,
    pointer: Versioned,
    height: FenceHeight,
    /// The paths of its contents, which the pointer does not name.
    contents: Vec<String>,
}

enum Examined {
    Outside,
    Kept { cause: KeptFor, is_trimmed: bool },
    Spent(SpentScope),
}

pub(super) async fn run(location: &Location, prune: &Prune) -> ObjectResult<Pruned> {
    let store = location.store();
    let mut folders = store.list("").await?.folders;
    folders.retain(|name| prune.may_cover(name));
    folders.sort();
    if !prune.is_dry_run && !folders.is_empty() {
        location.probe(RETENTION_FOLDER).await?;
        if prune.after.is_some() {
            location.probe_removal(RETENTION_FOLDER).await?;
        }
    }
    let mut report = Pruned::default();
    let floor_limit = prune.floor_limit();
    for batch in folders.chunks(BATCH_SCOPES) {
        one_batch(store, prune, floor_limit, batch.to_vec(), &mut report).await?;
    }
    Ok(report)
}

async fn one_batch(
    store: &dyn Store,
    prune: &Prune,
    floor_limit: Option<FenceHeight>,
    folders: Vec<String>,
    report: &mut Pruned,
) -> ObjectResult<()> {
    let retention = retention::read(store).await?;
    let mut examined = stream::iter(folders)
        .map(|folder| examine(store, prune, floor_limit, &retention, folder))
        .buffered(PARALLEL_REQUESTS);
    let mut spent = Vec::new();
    while let Some(result) = examined.next().await {
        match result {
            Ok(Examined::Outside) => {}
            Ok(Examined::Kept { cause, is_trimmed }) => {
                report.keep(cause);
                report.trimmed += u64::from(is_trimmed);
            }
            Ok(Examined::Spent(found)) if prune.is_dry_run => report.forgotten.push(found.scope),
            Ok(Examined::Spent(found)) => spent.push(found),
            Err(error @ ObjectError::Damaged { .. }) => report.damaged.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    let Some(highest) = spent.iter().map(|found| found.height).max() else {
        return Ok(());
    };
    retention::update(store, |retention| prune.raise_floor(retention, highest)).await?;
    let mut removals = stream::iter(spent)
        .map(|found| forget(store, prune, found))
        .buffered(PARALLEL_REQUESTS);
    while let Some(forgotten) = removals.try_next().await? {
        match forgotten {
            Some(scope) => report.forgotten.push(scope),
            None => report.keep(KeptFor::Moved),
        }
    }
    Ok(())
}

/// Decides whether a scope is pruned. If the scope stays, this also drops its expired intents.
async fn examine(
    store: &dyn Store,
    prune: &Prune,
    floor_limit: Option<FenceHeight>,
    retention: &Retention,
    folder: String,
) -> ObjectResult<Examined> {
    let path = format!("{folder}/{POINTER}");
    let Some(pointer) = store.read(&path).await?.filter(Versioned::has_listing) else {
        return Ok(Examined::Outside);
    };
    let listing = Listing::parse(&folder, &pointer.bytes)?;
    // List the folder only after reading the pointer. The pointer's date in the listing then
    // belongs to the version that was read, or to a later version.
    let mut files = store.list(&folder).await?.files;
    files.retain(|file| file.name == POINTER);
    let mut height = FenceHeight::from(&listing.state.fence());
    let mut contents = Vec::new();
    if listing.objects.is_empty() {
        for file in files_in(store, &folder, DATA).await? {
            // Keep the scope if it has a file that the guard did not write, because that is
            // someone's data.
            let Some(DataName {
                incarnation, epoch, ..
            }) = DataName::parse(&file.name)
            else {
                return Ok(Examined::Kept {
                    cause: KeptFor::Objects,
                    is_trimmed: false,
                });
            };
            height = height.max(FenceHeight { incarnation, epoch });
            contents.push(format!("{folder}/{DATA}/{}", file.name));
            files.push(file);
        }
    }
    let changed = files
        .iter()
        .filter_map(|file| file.modified.duration_since(UNIX_EPOCH).ok())
        .max();
    let candidate = PruneCandidate {
        state: &listing.state,
        height,
        changed_s: changed.map_or(prune.now_s, |since| since.as_secs()),
        has_objects: !listing.objects.is_empty(),
    };
    Ok(match prune.judge(&candidate, retention, floor_limit) {
        None => Examined::Outside,
        Some(PruneVerdict::Forget) => Examined::Spent(SpentScope {
            scope: listing.state.scope,
            pointer,
            height,
            contents,
        }),
        Some(PruneVerdict::Keep(cause, None)) => Examined::Kept {
            cause,
            is_trimmed: false,
        },
        Some(PruneVerdict::Keep(cause, Some(state))) => {
            let next = Listing::new(*state, listing.write_ids(), listing.objects).to_bytes()?;
            let is_trimmed = prune.is_dry_run || store.swap(&path, Some(&pointer), next).await?;
            Examined::Kept { cause, is_trimmed }
        }
    })
}

/// Removes a scope's files. Returns the scope, or `None` if a writer changed it first.
async fn forget(
    store: &dyn Store,
    prune: &Prune,
    spent: SpentScope,
) -> ObjectResult<Option<Scope>> {
    let SpentScope {
        scope,
        mut pointer,
        contents,
        ..
    } = spent;
    let folder = stored_name(&scope);
    let path = format!("{folder}/{POINTER}");
    let placeholder = || Listing::placeholder(&scope, prune.cluster);
    if !contents.is_empty() {
        // Replace the pointer with a placeholder before removing the contents. If the fence stayed,
        // its holder could still commit one of the contents. If the pointer were removed instead,
        // the remaining contents would make the scope look damaged.
        let bytes = placeholder()?;
        store.swap(&path, Some(&pointer), bytes.clone()).await?;
        match store.read(&path).await? {
            Some(now) if now.bytes == bytes => pointer = now,
            _ => return Ok(None),
        }
        remove_all(store, contents).await?;
    }
    // List the leftovers while the pointer still exists, so that none of them belongs to a later
    // holder.
    let mut leftovers = vec![format!("{folder}/{NOTICE}")];
    for kind in [REPLACED, PROBE] {
        for file in files_in(store, &folder, kind).await? {
            if DataName::parse(&file.name).is_some() || Uuid::parse_str(&file.name).is_ok() {
                leftovers.push(format!("{folder}/{kind}/{}", file.name));
            }
        }
    }
    if !store.remove_if_unchanged(&path, &pointer).await? && store.read(&path).await?.is_some() {
        return Ok(None);
    }
    if !files_in(store, &folder, DATA).await?.is_empty() {
        // An upload has arrived meanwhile. Store a placeholder, so that the scope does not look
        // damaged.
        store.swap(&path, None, placeholder()?).await?;
    }
    remove_all(store, leftovers).await?;
    store.remove_empty_folder(&folder).await?;
    Ok(Some(scope))
}

async fn files_in(store: &dyn Store, folder: &str, kind: &str) -> ObjectResult<Vec<ListedFile>> {
    Ok(store.list(&format!("{folder}/{kind}")).await?.files)
}
