//! What a scope stores, and where.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use epoch_core::{Certificate, Epoch, Incarnation, PayloadDigest, Scope};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::error::{ObjectError, ObjectResult};
use crate::document::{self, FenceDocument, stored_name};

/// The pointer, within a scope's folder.
pub(super) const POINTER: &str = "pointer.json";
/// The pointer while a scope's first content is uploaded, so that a missing one means a lost one.
pub(super) const EMPTY_POINTER: &str = "{}";
/// The scope's [notice](crate::document), as a pointer without objects.
pub(super) const NOTICE: &str = "notice/fence.json";
/// Contents, which never change.
pub(super) const DATA: &str = "data";
/// An empty marker for each content that a write has replaced, or has tried to. Its date says when.
pub(super) const REPLACED: &str = "replaced";
/// The objects of running probes.
pub(super) const PROBE: &str = "probe";

/// Room for about 100,000 objects. Every write reads and stores the whole pointer.
pub(super) const LISTING_BYTES_MAX: u64 = 32 << 20;
/// The older intents have their own room, so that they never crowd out an object or a barrier.
pub(super) const POINTER_BYTES_MAX: u64 = LISTING_BYTES_MAX + (16 << 20);
/// As in S3.
const KEY_BYTES_MAX: usize = 1_024;

/// An object's name within its scope: 1 to 1,024 bytes without control characters. It is stored only
/// inside the pointer, and never becomes a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Key(String);

impl Key {
    /// The key as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Key {
    type Error = ObjectError;

    fn try_from(text: String) -> ObjectResult<Self> {
        let fault = match text.chars().find(|c| c.is_control()) {
            Some(control) => format!("the control character {control:?}; remove it"),
            None if (1..=KEY_BYTES_MAX).contains(&text.len()) => return Ok(Self(text)),
            None => format!("{} bytes; give it 1 to {KEY_BYTES_MAX}", text.len()),
        };
        Err(ObjectError::Invalid(format!("the key has {fault}")))
    }
}

impl FromStr for Key {
    type Err = ObjectError;

    fn from_str(text: &str) -> ObjectResult<Self> {
        text.to_owned().try_into()
    }
}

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

    /// Its path in [`DATA`] or [`REPLACED`].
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
    /// Its length, in bytes.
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

/// A scope's pointer: its fence and its objects at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// Fence and revision. One of them changes with each write, so no two pointers share an ETag.
    pub state: FenceDocument,
    /// Random ids of the latest writes, the newest last. A writer whose answer was lost finds its own.
    pub(super) writes: Vec<Uuid>,
    /// The objects.
    pub objects: BTreeMap<Key, StoredObject>,
    /// The digest of the three other fields, as a compact JSON array.
    #[serde(with = "hex")]
    sha256: [u8; 32],
}

impl Listing {
    pub(super) fn new(
        state: FenceDocument,
        writes: Vec<Uuid>,
        objects: BTreeMap<Key, StoredObject>,
    ) -> Self {
        let json = serde_json::to_vec(&(&state, &writes, &objects)).unwrap_or_default();
        Self {
            state,
            writes,
            objects,
            sha256: PayloadDigest::of(&json).0,
        }
    }

    /// Parses the pointer of a scope's folder.
    pub(super) fn parse(folder: &str, bytes: &[u8]) -> ObjectResult<Self> {
        let damaged = |detail| ObjectError::damaged(&format!("{folder}/{POINTER}"), detail);
        let stored: Self = document::parse(bytes).map_err(|error| damaged(error.to_string()))?;
        let pointer = Self::new(stored.state, stored.writes, stored.objects);
        match &pointer.state.scope {
            _ if pointer.sha256 != stored.sha256 => {
                Err(damaged("its checksum is wrong".to_owned()))
            }
            scope if stored_name(scope) == folder => Ok(pointer),
            scope => Err(damaged(format!("it belongs to the scope {scope:?}"))),
        }
    }
}
