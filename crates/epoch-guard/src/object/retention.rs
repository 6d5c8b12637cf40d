//! The store's [`Retention`], as one object beside the scopes' folders.

use epoch_core::PayloadDigest;
use serde::{Deserialize, Serialize};

use super::error::{ObjectError, ObjectResult};
use super::store::{Store, Versioned, twice};
use crate::document::{self, Action, FenceDocument, Retention, backoff};

/// The retention is stored in a folder of its own. In a file-system store, replacing a file
/// requires a listing of the file's whole folder.
pub(super) const RETENTION_FOLDER: &str = "epoch-retention";
const PATH: &str = "epoch-retention/retention.json";
/// The most tries of an update. A few tries are enough, because only operators' commands compete
/// for this object.
const TRIES_MAX: u64 = 10;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredRetention {
    retention: Retention,
    #[serde(with = "hex")]
    sha256: [u8; 32],
}

fn checksum(retention: &Retention) -> [u8; 32] {
    PayloadDigest::of(&serde_json::to_vec(retention).unwrap_or_default()).0
}

fn parse(stored: Option<&Versioned>) -> ObjectResult<Retention> {
    let Some(stored) = stored else {
        return Ok(Retention::default());
    };
    let StoredRetention { retention, sha256 } =
        document::parse(&stored.bytes).map_err(|error| ObjectError::damaged(PATH, error))?;
    match checksum(&retention) == sha256 {
        true => Ok(retention),
        false => Err(ObjectError::damaged(PATH, "its checksum is wrong")),
    }
}

pub(super) async fn read(store: &dyn Store) -> ObjectResult<Retention> {
    parse(twice(|| store.read(PATH)).await?.as_ref())
}

/// Reads the retention, but skips the request if the decision on `action` does not depend on it.
pub(super) async fn read_for(
    store: &dyn Store,
    action: &Action,
    current: Option<&FenceDocument>,
) -> ObjectResult<Retention> {
    match action.needs_retention(current) {
        true => read(store).await,
        false => Ok(Retention::default()),
    }
}

/// Applies `change` to the stored retention. A retry may apply `change` to its own result.
pub(super) async fn update(store: &dyn Store, change: impl Fn(&mut Retention)) -> ObjectResult<()> {
    for try_number in 1..=TRIES_MAX {
        let old = store.read(PATH).await?;
        let mut retention = parse(old.as_ref())?;
        change(&mut retention);
        let sha256 = checksum(&retention);
        let bytes = serde_json::to_vec(&StoredRetention { retention, sha256 });
        let bytes = bytes.map_err(|error| ObjectError::damaged(PATH, error))?;
        if store.swap(PATH, old.as_ref(), bytes.into()).await? {
            return Ok(());
        }
        tokio::time::sleep(backoff(try_number)).await;
    }
    Err(ObjectError::Unavailable(format!("cannot replace {PATH}")))
}
