//! What a scope stores, and where.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use epoch_core::{Certificate, ClusterId, Epoch, Incarnation, PayloadDigest, Scope};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::error::{ObjectError, ObjectResult};
use super::key::Key;
use super::store::Versioned;
use crate::document::{self, FenceDocument, stored_name};

/// The pointer, within a scope's folder.
pub(super) const POINTER: &str = "pointer.json";
/// Early releases stored this text instead of a [placeholder](Listing::placeholder).
const EMPTY_POINTER: &str = "{}";
/// The scope's [notice](crate::document), as a pointer without objects.
pub(super) const NOTICE: &str = "notice/fence.json";
/// The subfolder for contents, which never change.
pub(super) const DATA: &str = "data";
/// The subfolder with an empty marker for each content that a write has replaced, or has tried to
/// replace. The marker's date says when.
pub(super) const REPLACED: &str = "replaced";
/// The subfolder for the objects of running probes.
pub(super) const PROBE: &str = "probe";

const UUID_VERSION_8: u64 = 0x8000;
const UUID_VARIANT: u64 = 1 << 63;

/// The name of one upload. Its epoch tells a sweep whether its writer can still commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct DataName {
    pub(super) incarnation: Incarnation,
    pub(super) epoch: Epoch,
    id: Uuid,
}

impl DataName {
    pub(super) fn new(certificate: &Certificate) -> Self {
        Self {
            incarnation: certificate.incarnation(),
            epoch: certificate.epoch(),
            id: Uuid::new_v4(),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        Some(Self {
            incarnation: parts.next()?.parse().ok()?,
            epoch: parts.next()?.parse().ok()?,
            id: parts.next()?.parse().ok()?,
        })
    }

    /// Returns the upload's path in the subfolder `kind`, which is [`DATA`] or [`REPLACED`].
    pub(super) fn path(&self, scope: &Scope, kind: &str) -> String {
        format!("{}/{kind}/{self}", stored_name(scope))
    }
}

impl fmt::Display for DataName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.incarnation, self.epoch, self.id)
    }
}

/// One object of a scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredObject {
    pub(super) data: DataName,
    /// The object's length, in bytes.
    pub size: u64,
    /// The digest of its content.
    #[serde(with = "hex")]
    pub sha256: [u8; 32],
    /// The scope's revision after the write that stored it.
    pub revision: u64,
}

impl StoredObject {
    /// The epoch of its writer.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.data.epoch
    }
}

pub(super) type Objects = BTreeMap<Key, StoredObject>;

/// A scope's pointer: its fence and its objects at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// The scope's fence and revision. Each write changes at least one of the two, so no two
    /// pointers share an ETag.
    pub state: FenceDocument,
    /// Random ids of the latest writes, the newest last. A writer that got no answer from the store
    /// looks for its id here. The list begins with the dates of intents, encoded as UUIDs.
    pub(super) writes: Vec<Uuid>,
    /// The objects.
    pub objects: BTreeMap<Key, StoredObject>,
    /// The digest of the three other fields, as a compact JSON array.
    #[serde(with = "hex")]
    sha256: [u8; 32],
}

impl Versioned {
    pub(super) fn has_listing(&self) -> bool {
        self.bytes != EMPTY_POINTER
    }
}

impl Listing {
    pub(super) fn new(state: FenceDocument, write_ids: Vec<Uuid>, objects: Objects) -> Self {
        let stamps = state
            .intent_dates()
            .iter()
            .map(|(revision, date_s)| encode_stamp(*revision, *date_s));
        let writes = stamps.chain(write_ids).collect();
        let mut listing = Self {
            state,
            writes,
            objects,
            sha256: [0; 32],
        };
        listing.sha256 = listing.checksum();
        listing
    }

    /// Makes a pointer without a fence, for a scope that must hold contents before it has a fence.
    /// So if a scope has contents but no pointer, its pointer must have been lost. Each placeholder
    /// is unique, so a write that expects to replace a placeholder cannot succeed after a prune.
    pub(super) fn placeholder(scope: &Scope, cluster: ClusterId) -> ObjectResult<Bytes> {
        let state = FenceDocument::placeholder(scope, cluster);
        Self::new(state, vec![Uuid::new_v4()], BTreeMap::new()).to_bytes()
    }

    pub(super) fn object(&self, key: &Key) -> ObjectResult<&StoredObject> {
        self.objects.get(key).ok_or_else(|| ObjectError::NotFound {
            scope: self.state.scope.clone(),
            key: key.clone(),
        })
    }

    pub(super) fn write_ids(&self) -> Vec<Uuid> {
        self.writes
            .iter()
            .copied()
            .filter(|id| decode_stamp(id).is_none())
            .collect()
    }

    pub(super) fn to_bytes(&self) -> ObjectResult<Bytes> {
        serde_json::to_vec(self)
            .map(Bytes::from)
            .map_err(|error| ObjectError::damaged(POINTER, error))
    }

    fn checksum(&self) -> [u8; 32] {
        let json = serde_json::to_vec(&(&self.state, &self.writes, &self.objects));
        PayloadDigest::of(&json.unwrap_or_default()).0
    }

    /// Parses the pointer of a scope's folder.
    pub(super) fn parse(folder: &str, bytes: &[u8]) -> ObjectResult<Self> {
        let damaged = |detail| ObjectError::damaged(&format!("{folder}/{POINTER}"), detail);
        let mut pointer: Self =
            document::parse(bytes).map_err(|error| damaged(error.to_string()))?;
        let dates = pointer.writes.iter().filter_map(decode_stamp).collect();
        pointer.state.set_intent_dates(&dates);
        match &pointer.state.scope {
            _ if pointer.sha256 != pointer.checksum() => {
                Err(damaged("its checksum is wrong".to_owned()))
            }
            scope if stored_name(scope) == folder => Ok(pointer),
            scope => Err(damaged(format!("it belongs to the scope {scope:?}"))),
        }
    }
}

/// Encodes an intent's revision and date as a UUID of version 8. The stored format has no field for
/// the dates, so they stand in the list of writes, whose own ids have version 4.
fn encode_stamp(revision: u64, date_s: u64) -> Uuid {
    Uuid::from_u64_pair(date_s << 16 | UUID_VERSION_8, UUID_VARIANT | revision)
}

/// Decodes an intent's revision and date from `id`. Returns `None` if `id` is the id of a write.
fn decode_stamp(id: &Uuid) -> Option<(u64, u64)> {
    let (high, low) = id.as_u64_pair();
    (id.get_version_num() == 8).then_some((low & !UUID_VARIANT, high >> 16))
}
