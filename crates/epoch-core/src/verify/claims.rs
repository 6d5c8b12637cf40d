//! Reads and checks the claims of a token whose signatures have been verified.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Verifier;
use super::error::VerifyError;
use crate::claims::Claims;
use crate::epoch_time;
use crate::fence::{Fence, Grant};
use crate::fields::{self, bytes32, number, number32, object, only_members, text};
use crate::id::{ClusterId, Epoch, Position};
use crate::json::{self, JsonObject};
use crate::keys::KeySet;
use crate::name::{Holder, Scope};
use crate::session_id::GrantHash;
use crate::thumbprint::Thumbprint;
use crate::validity::Validity;

/// The members of the claim `fence`. Others are refused, because they could change the fence's
/// meaning.
const FENCE_MEMBERS: [&str; 9] = [
    "scope",
    "incarnation",
    "epoch",
    "group",
    "term",
    "leader",
    "index",
    "offset",
    "grant",
];

impl Verifier {
    pub(super) fn claims(&self, map: &JsonObject, now_ms: u64) -> Result<Claims, VerifyError> {
        let claims = self.read(map)?;
        self.check_times(&claims, now_ms)?;
        if map.contains_key("nbf") {
            let not_before_s = number(map, "nbf")?;
            if self.is_ahead(not_before_s, now_ms) {
                return Err(VerifyError::NotYetValid {
                    not_before_s,
                    now_ms,
                });
            }
        }
        Ok(claims)
    }

    /// Runs the checks that do not depend on the time.
    fn read(&self, map: &JsonObject) -> Result<Claims, VerifyError> {
        let found = text(map, "iss")?;
        if found != self.issuer {
            let found = json::excerpt(found);
            let expected = self.issuer.clone();
            return Err(VerifyError::Issuer { found, expected });
        }
        let audiences = self.audiences(map)?;
        let validity = Validity::read(map)?;
        let (scope, fence) = fence(map)?;
        let mut claims = Claims::new(self.cluster, scope, fence, validity)
            .and_then(|claims| claims.with_audiences(audiences))
            .map_err(VerifyError::ClaimBounds)?;
        if map.contains_key("cnf") {
            // Refuse any other kind of confirmation, because it could not be checked.
            let confirmation = object(map, "cnf")?;
            only_members(confirmation, "the claim cnf", &["jkt"])?;
            let key = Thumbprint::from_bytes(bytes32(confirmation, "cnf.jkt")?);
            claims = claims.with_confirmation(key);
        }
        Ok(claims)
    }

    fn audiences(&self, map: &JsonObject) -> Result<Vec<String>, VerifyError> {
        let malformed = || fields::malformed("aud", "text or a list of text, none twice");
        let audiences = match map.get("aud") {
            None => Vec::new(),
            // A single audience need not be in a list: RFC 7519, section 4.1.3.
            Some(Value::String(one)) => vec![one.clone()],
            Some(other) => {
                let list = other.as_array().filter(|list| !list.is_empty());
                let items = list.ok_or_else(malformed)?.iter();
                let texts = items.map(|item| item.as_str().map(str::to_owned));
                texts.collect::<Option<Vec<_>>>().ok_or_else(malformed)?
            }
        };
        if audiences.iter().collect::<BTreeSet<_>>().len() != audiences.len() {
            return Err(malformed().into());
        }
        match &self.audience {
            Some(expected) if audiences.is_empty() => Err(VerifyError::AudienceMissing {
                expected: expected.clone(),
            }),
            Some(expected) if !audiences.contains(expected) => Err(VerifyError::Audience),
            // The certificate is restricted to certain audiences. A verifier that has no audience
            // is not one of them.
            None if !audiences.is_empty() && !self.any_audience => Err(VerifyError::Audience),
            Some(_) | None => Ok(audiences),
        }
    }

    /// Runs the checks that depend on the time, except that of `nbf`.
    pub(super) fn check_times(&self, claims: &Claims, now_ms: u64) -> Result<(), VerifyError> {
        let validity = claims.validity();
        let issued_at_s = validity.issued_at_s;
        let expires_at_s = validity.expires_at_s;
        if self.is_past(expires_at_s, now_ms) {
            return Err(VerifyError::Expired {
                expires_at_s,
                now_ms,
            });
        }
        if self.is_ahead(issued_at_s, now_ms) {
            return Err(VerifyError::IssuedInFuture {
                issued_at_s,
                now_ms,
            });
        }
        let stated_ms = self.trust().and_then(|trust| trust.max_future_ms(now_ms));
        let max_future_ms = self.max_future_ms.max(stated_ms.unwrap_or(0));
        let newest_ms = now_ms.saturating_add(max_future_ms);
        let epoch = claims.epoch();
        if epoch.get() > epoch_time::floor_at(newest_ms) {
            return Err(VerifyError::EpochTooFar { epoch, now_ms });
        }
        Ok(())
    }

    /// Whether a date is in the future, allowing for the skew.
    fn is_ahead(&self, at_s: u64, now_ms: u64) -> bool {
        at_s.saturating_mul(1_000) > now_ms.saturating_add(self.skew_ms)
    }
}

impl Claims {
    /// Parses the payload of a certificate that is yet to be signed. It does not compare the dates
    /// with the time, or check that the payload equals the output of [`to_json`](Self::to_json).
    ///
    /// # Errors
    /// The error's variant names the check that failed.
    pub fn from_json(cluster: ClusterId, payload: &str) -> Result<Self, VerifyError> {
        let map =
            json::object(payload.as_bytes()).map_err(|error| VerifyError::ClaimsMalformed {
                detail: error.to_string(),
            })?;
        let verifier = Verifier::new(cluster, KeySet::default()).with_any_audience();
        verifier.read(&map)
    }
}

/// Reads the scope and the fence from the claims `fence` and `sub`.
fn fence(claims: &JsonObject) -> Result<(Scope, Fence), VerifyError> {
    let map = object(claims, "fence")?;
    only_members(map, "the claim fence", &FENCE_MEMBERS)?;
    let scope = Scope::parse(text(map, "fence.scope")?).map_err(VerifyError::Scope)?;
    let found = fields::value(map, "fence.epoch")?;
    let epoch = found.as_u64().and_then(|number| Epoch::new(number).ok());
    let epoch = epoch.ok_or_else(|| VerifyError::Epoch {
        found: json::shown(Some(found)),
    })?;
    let fence = Fence {
        incarnation: fields::uuid(map, "fence.incarnation")?,
        epoch,
        position: Position {
            group: number32(map, "fence.group")?,
            term: number(map, "fence.term")?,
            leader: number(map, "fence.leader")?,
            index: number(map, "fence.index")?,
            offset: number32(map, "fence.offset")?,
        },
        grant: match (claims.contains_key("sub"), map.contains_key("grant")) {
            (false, false) => None,
            (true, true) => Some(Grant {
                holder: Holder::parse(text(claims, "sub")?).map_err(VerifyError::Holder)?,
                hash: GrantHash(bytes32(map, "fence.grant")?),
            }),
            (true, false) | (false, true) => return Err(VerifyError::GrantIncomplete),
        },
    };
    Ok((scope, fence))
}
