//! The JSON payload of a trust bundle.

use serde::Serialize;
use serde_json::Value;

use super::{BUNDLE_BYTES_MAX, Bundle, BundleError, BundleKey, BundleTerms};
use crate::claims::issuer;
use crate::fields::{self, FieldError, bytes32, malformed, number, only_members};
use crate::id::{Incarnation, NodeId};
use crate::json;
use crate::keys::VerifyingKey;

pub(super) const MEMBERS: [&str; 9] = [
    "iss",
    "incarnation",
    "sequence",
    "root",
    "iat",
    "exp",
    "lifetime",
    "max_age",
    "keys",
];

#[derive(Serialize)]
struct WireBundle {
    iss: String,
    incarnation: Incarnation,
    sequence: u64,
    root: String,
    iat: u64,
    exp: u64,
    lifetime: u64,
    max_age: u64,
    keys: Vec<WireKey>,
}

#[derive(Serialize)]
struct WireKey {
    node: NodeId,
    x: String,
    since: u64,
}

impl Bundle {
    /// The JSON payload. Every signer produces the same bytes.
    #[must_use]
    pub fn to_json(&self) -> String {
        let key = |BundleKey { node, key, since_s }: &BundleKey| WireKey {
            node: *node,
            x: key.to_base64url(),
            since: *since_s,
        };
        json::to_text(&WireBundle {
            iss: issuer(self.terms.cluster),
            incarnation: self.terms.incarnation,
            sequence: self.terms.sequence,
            root: self.terms.root.to_base64url(),
            iat: self.terms.issued_at_s,
            exp: self.terms.expires_at_s,
            lifetime: self.terms.lifetime_s,
            max_age: self.terms.max_age_s,
            keys: self.keys.iter().map(key).collect(),
        })
    }

    /// Parses a payload.
    ///
    /// # Errors
    /// The payload is too long or not strict JSON; a member is missing, malformed or unknown; the
    /// keys are out of order; or [`new`](Self::new) refuses the content.
    pub fn from_json(payload: &[u8]) -> Result<Self, BundleError> {
        if payload.len() > BUNDLE_BYTES_MAX {
            return Err(BundleError::TooLarge { len: payload.len() });
        }
        let map = json::object(payload).map_err(|error| BundleError::Malformed {
            detail: error.to_string(),
        })?;
        only_members(&map, "the bundle", &MEMBERS)?;
        let terms = BundleTerms {
            cluster: fields::cluster(&map)?,
            incarnation: fields::uuid(&map, "incarnation")?,
            sequence: number(&map, "sequence")?,
            root: VerifyingKey::new(bytes32(&map, "root")?),
            issued_at_s: number(&map, "iat")?,
            expires_at_s: number(&map, "exp")?,
            lifetime_s: number(&map, "lifetime")?,
            max_age_s: number(&map, "max_age")?,
        };
        let list = fields::value(&map, "keys")?.as_array();
        let list = list.ok_or(malformed("keys", "a list"))?;
        let keys: Vec<_> = list.iter().map(read_key).collect::<Result<_, _>>()?;
        let bundle = Self::new(terms, keys.clone())?;
        if bundle.keys != keys {
            return Err(BundleError::KeyOrder);
        }
        Ok(bundle)
    }
}

fn read_key(item: &Value) -> Result<BundleKey, FieldError> {
    let map = item.as_object();
    let map = map.ok_or(malformed("keys", "a list of objects"))?;
    only_members(map, "a key of the bundle", &["node", "x", "since"])?;
    Ok(BundleKey {
        node: number(map, "keys.node")?,
        key: VerifyingKey::new(bytes32(map, "keys.x")?),
        since_s: number(map, "keys.since")?,
    })
}
