//! Finds and replaces the fences, notices and floors that are [ahead](crate::repair) of the cluster.

use epoch_core::{Certificate, ClusterId};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::commit::ReadPointer;
use super::error::ObjectResult;
use super::limits::PARALLEL_REQUESTS;
use super::location::Location;
use super::pointer::{Listing, NOTICE, POINTER};
use super::retention::{self, RETENTION_FOLDER};
use super::store::Store;
use crate::document::{is_stored_name, stored_name};
use crate::repair::{Ahead, FenceHeight, Scan};

pub(super) async fn ahead(
    store: &dyn Store,
    cluster: ClusterId,
    ceiling: FenceHeight,
) -> ObjectResult<Scan> {
    let mut scan = retention::read(store).await?.scan(cluster, ceiling);
    let mut folders = store.list("").await?.folders;
    folders.retain(|name| is_stored_name(name));
    let mut scopes = stream::iter(folders)
        .map(|folder| fences_in(store, folder))
        .buffer_unordered(PARALLEL_REQUESTS);
    while let Some(fences) = scopes.try_next().await? {
        for state in fences.iter().filter_map(|(_, read)| read.state()) {
            let height = FenceHeight::from(&state.fence());
            let scope = state.scope.clone();
            scan.add(state.cluster, Ahead::Fence { scope, height });
        }
    }
    Ok(scan)
}

/// Reads a scope's notice and pointer, each with its path. A notice refuses writes too.
async fn fences_in(store: &dyn Store, folder: String) -> ObjectResult<[(String, ReadPointer); 2]> {
    let notice = ReadPointer::notice(store, &folder).await?;
    let pointer = ReadPointer::of(store, &folder).await?;
    Ok([
        (format!("{folder}/{NOTICE}"), notice),
        (format!("{folder}/{POINTER}"), pointer),
    ])
}

pub(super) async fn replace(
    location: &Location,
    found: &Ahead,
    fresh: &Certificate,
) -> ObjectResult<bool> {
    let store = location.store();
    location.probe(RETENTION_FOLDER).await?;
    let (scope, height) = match found {
        Ahead::Fence { scope, height } => (scope, *height),
        Ahead::Floor { prefix, .. } => {
            retention::update(store, |retention| retention.lower_floor(prefix, fresh)).await?;
            return Ok(true);
        }
    };
    let mut is_replaced = false;
    for (path, read) in fences_in(store, stored_name(scope)).await? {
        let is_unchanged = |listing: &Listing| FenceHeight::from(&listing.state.fence()) == height;
        if let Some(listing) = read.listing.filter(is_unchanged)
            && let Some(state) = listing.state.replaced_by(fresh)
        {
            let next = Listing::new(state, listing.write_ids(), listing.objects).to_bytes()?;
            is_replaced = store.swap(&path, read.stored.as_ref(), next).await?;
            if !is_replaced {
                break;
            }
        }
    }
    Ok(is_replaced)
}
