//! Parsing request fields into types that are always valid. Every error names its field.

use std::fmt::Display;

use epoch_core::{
    AUDIENCE_BYTES_MAX, AUDIENCES_MAX, Epoch, Holder, IntentId, Principal, RequestId, Scope,
    SessionId, is_placeholder,
};
use epoch_proto::{duration, v1};
use epochd_machine::{
    GrantTerms, LockDelay, Metadata, Prefix, RecordTtl, RecordTtlError, SCOPES_MAX, Scopes,
    ScopesError, Ttl, Verb, Verbs, VerbsError, Wait, Wanted,
};
use prost_types::Duration;
use uuid::Uuid;

use crate::error::{ApiError, Result};

/// The size limit of one request's audiences, encoded as JSON. It ensures that the audiences always fit
/// into a certificate.
const AUDIENCES_JSON_BYTES_MAX: usize = 2 << 10;
const TOKEN_TTL_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// The number of rows in a page if the request gives no limit.
const PAGE_ROWS_DEFAULT: usize = 100;
const PAGE_ROWS_MAX: u32 = 1_000;
/// The most sessions in one JSON request. This many keepalives fit into a body, even with every
/// field at its longest.
pub(crate) const SESSIONS_MAX: usize = 400;
/// The next step for a caller that has no session.
pub(crate) const OPEN_A_SESSION: &str = "open a session with POST /v1/sessions or \
    SessionService.Open, and send the session_id of that answer";

/// Converts an error into an `InvalidArgument` that names a field of the request.
pub(crate) trait InField<T> {
    fn in_field(self, name: &str) -> Result<T>;
}

impl<T, E: Display> InField<T> for std::result::Result<T, E> {
    fn in_field(self, name: &str) -> Result<T> {
        self.map_err(|error| ApiError::field(name, error))
    }
}

/// Parses a field that may be absent.
pub fn optional<T>(name: &str, text: Option<&str>) -> Result<Option<T>>
where
    T: std::str::FromStr<Err: Display>,
{
    text.map(str::parse).transpose().in_field(name)
}

pub(crate) fn scope(text: &str) -> Result<Scope> {
    Scope::parse(text).in_field("scope")
}

/// Parses what an acquire asks for. `has_options_of_one` says that it has `reissue` or `seen`.
pub(crate) fn wanted(
    text: &str,
    any_of: Option<&v1::ScopeSet>,
    has_options_of_one: bool,
) -> Result<Wanted> {
    let Some(set) = any_of else {
        return scope(text).map(Wanted::One);
    };
    if !text.is_empty() || has_options_of_one {
        let why = "it excludes scope, reissue and seen; leave them out";
        return Err(ApiError::field("any_of", why));
    }
    super::sets::parse(set).map(Wanted::Any).in_field("any_of")
}

pub(crate) fn scopes(names: &[String]) -> Result<Scopes> {
    if names.len() > SCOPES_MAX {
        return Err(ScopesError::Count(names.len())).in_field("scopes");
    }
    let parse = |name: &String| Scope::parse(name).in_field("scopes");
    Scopes::new(names.iter().map(parse).collect::<Result<_>>()?).in_field("scopes")
}

/// Checks that a prefix is empty or is the beginning of a valid scope.
pub fn prefix(text: &str) -> Result<&str> {
    if !text.is_empty() {
        Scope::parse(text).in_field("prefix")?;
    }
    Ok(text)
}

/// Parses a list's holder filter. An empty field gives `None`, which matches every holder.
pub(crate) fn holder_filter(text: &str) -> Result<Option<Holder>> {
    optional("holder", Some(text).filter(|text| !text.is_empty()))
}

/// Checks the length of a list that has an item for each session.
pub(crate) fn session_count(name: &str, count: usize) -> Result<()> {
    if (1..=SESSIONS_MAX).contains(&count) {
        return Ok(());
    }
    let why = format!("it has {count} items; give 1 to {SESSIONS_MAX} in each request");
    Err(ApiError::field(name, why))
}

pub(crate) fn session_id(text: &str) -> Result<SessionId> {
    if text.is_empty() {
        let why = format_args!("it is missing; {OPEN_A_SESSION}");
        return Err(ApiError::field("session_id", why));
    }
    // A session id is a secret, so the error does not quote even a malformed one.
    let form = format_args!("not of the form <open id>.<index>.<offset>; {OPEN_A_SESSION}");
    text.parse().ok().ok_or(form).in_field("session_id")
}

pub(crate) fn epoch(value: u64) -> Result<Epoch> {
    Epoch::new(value).in_field("epoch")
}

pub(crate) fn request_id(value: u64) -> Result<RequestId> {
    RequestId::new(value).in_field("request_id")
}

/// Parses an intent id. A placeholder UUID is refused, because two actions that used it would count
/// as one.
pub(crate) fn intent_id(text: &str) -> Result<IntentId> {
    if Uuid::try_parse(text).is_ok_and(|id| is_placeholder(&id)) {
        let why = format!(
            "{text:?} is a placeholder: two actions that use it would count as one; make a new id \
             for each action"
        );
        return Err(ApiError::field("intent_id", why));
    }
    IntentId::parse(text).in_field("intent_id")
}

pub(crate) fn principal(text: &str) -> Result<Principal> {
    Principal::parse(text).in_field("principal")
}

/// Parses a permission's prefix. The field is required, so that omitting it cannot grant all scopes
/// by accident.
pub(crate) fn permission_prefix(text: Option<&str>) -> Result<Prefix> {
    let missing = "say which scopes: \"\" means all of them, and operate requires it";
    Prefix::parse(text.ok_or(missing).in_field("prefix")?).in_field("prefix")
}

pub(crate) fn verbs(names: &[String]) -> Result<Verbs> {
    let parse = |name: &String| {
        let unknown = || format!("{name:?} is not a verb; {VerbsError}");
        Verb::parse(name).ok_or_else(unknown).in_field("verbs")
    };
    Verbs::new(names.iter().map(parse).collect::<Result<Vec<_>>>()?).in_field("verbs")
}

/// Parses a token's lifetime. Returns `None` for a token that never expires.
pub(crate) fn token_ttl_ms(ttl: Option<&Duration>) -> Result<Option<u64>> {
    let Some(ttl) = ttl else { return Ok(None) };
    let ms = duration::to_ms(ttl).filter(|ms| (1_000..=TOKEN_TTL_MS_MAX).contains(ms));
    let ms = ms.ok_or("it must be from 1 s to 366 days");
    ms.map(Some).in_field("ttl")
}

pub(crate) fn ttl(ttl: Option<&Duration>) -> Result<Ttl> {
    let ttl = ttl.ok_or("it is missing; give a duration from 1 s to 24 h");
    let ms = duration::to_ms(ttl.in_field("ttl")?).ok_or("it must be from 1 s to 24 h");
    Ttl::from_ms(ms.in_field("ttl")?).in_field("ttl")
}

pub(crate) fn record_ttl(ttl: &Duration) -> Result<RecordTtl> {
    let ms = duration::to_ms(ttl).ok_or(RecordTtlError);
    ms.and_then(RecordTtl::from_ms).in_field("ttl")
}

pub(crate) fn stall_limit(limit: Option<&Duration>) -> Result<Option<Ttl>> {
    let Some(limit) = limit else { return Ok(None) };
    let ms = duration::to_ms(limit).ok_or("it must be from 1 s to 24 h");
    let ms = ms.in_field("stall_limit")?;
    let limit = Ttl::from_ms(ms).map_err(|_range| format!("it is {ms} ms; from 1 s to 24 h"));
    limit.map(Some).in_field("stall_limit")
}

/// Converts a duration to milliseconds, rounded up. Returns 0 if the field is absent.
fn ms_or_zero(name: &str, duration: Option<&Duration>) -> Result<u64> {
    let ms = duration.map_or(Some(0), duration::to_ms);
    ms.ok_or("it must be from 0 s to 24 h").in_field(name)
}

pub(crate) fn wait(wait: Option<&Duration>) -> Result<Wait> {
    Wait::from_ms(ms_or_zero("wait", wait)?).in_field("wait")
}

pub(crate) fn terms(lock_delay: Option<&Duration>, metadata: &str) -> Result<GrantTerms> {
    let lock_delay_ms = ms_or_zero("lock_delay", lock_delay)?;
    Ok(GrantTerms {
        lock_delay: LockDelay::from_ms(lock_delay_ms).in_field("lock_delay")?,
        metadata: Metadata::new(metadata).in_field("metadata")?,
    })
}

/// Checks that the audiences fit into a certificate.
pub(crate) fn audience(audience: &[String]) -> Result<()> {
    let count = audience.len();
    let mut lengths = audience.iter().map(String::len);
    let json_bytes = || serde_json::to_string(audience).map_or(usize::MAX, |json| json.len());
    let why = if count > AUDIENCES_MAX {
        format!("{count} are given; at most {AUDIENCES_MAX}")
    } else if let Some(bytes) = lengths.find(|bytes| !(1..=AUDIENCE_BYTES_MAX).contains(bytes)) {
        format!("one has {bytes} bytes; 1 to {AUDIENCE_BYTES_MAX}")
    } else if json_bytes() > AUDIENCES_JSON_BYTES_MAX {
        let bytes = json_bytes();
        format!("together {bytes} bytes; at most {AUDIENCES_JSON_BYTES_MAX}")
    } else {
        return Ok(());
    };
    Err(ApiError::field("audience", why))
}

/// Parses a page's row limit, where 0 selects the default.
pub(crate) fn rows(name: &str, limit: u32) -> Result<usize> {
    match limit {
        0 => Ok(PAGE_ROWS_DEFAULT),
        1..=PAGE_ROWS_MAX => usize::try_from(limit).in_field(name),
        _ => Err(format!("it is {limit}; at most {PAGE_ROWS_MAX}")).in_field(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_uuid_is_refused_as_an_intent_id() {
        let refused = intent_id("00000000-0000-0000-0000-000000000000").unwrap_err();
        assert!(refused.message.contains("placeholder"), "{refused:?}");
        intent_id("publish-7").unwrap();
        intent_id("00000000-0000-0000-0000-000000000007").unwrap();
        intent_id("2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11").unwrap();
    }
}
