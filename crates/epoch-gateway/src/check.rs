//! A check: a GET that tells whether a call in doubt took effect.
//!
//! **Invariant:** a check is built completely when its call begins, and is stored with the call.
//! The ledger does not keep the request, so after a crash no gateway could build the check. A
//! caller's values are escaped, so that they cannot point the check at another resource, whose
//! answer would resolve the doubt wrongly.
//!
//! `http/checks.rs` sends checks, and `check/evidence.rs` judges their answers.

mod evidence;

use epoch_core::IntentId;
use epoch_proto::duration::ceil_ms;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) use self::evidence::Evidence;
use crate::addressee::Addressee;
use crate::refusal::{Refusal, Result};
use crate::settings::CheckSettings;
use crate::template::{Template, TemplateError, Values};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// The longest check, in bytes. Common servers refuse a URL that is longer.
const CHECK_BYTES_MAX: usize = 8 * 1024;

/// One call's check. The ledger stores it as JSON, whose first fields are its [subject](Self::subject).
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Check {
    /// The call's upstream. Only gateways in front of this upstream send the check.
    pub(crate) upstream: String,
    pub(crate) path: String,
    /// The text whose presence in the answer proves that the call took effect. If this is `None`,
    /// the answer must contain the path's last segment as a JSON value.
    pub(crate) contains: Option<String>,
    /// How long the call must have been in doubt before a check that finds nothing resolves it as
    /// "not done". With `None`, such a check never resolves the call.
    pub(crate) absent_after_ms: Option<u64>,
    /// The call's [`Addressee::login`]. Checks of format 3 lack this field and `intent`.
    pub(crate) login: Option<[u8; 32]>,
    /// The intent id that the route built. A gateway of version 0.2.0 stored a call under another
    /// id if an equal call came before.
    pub(crate) intent: Option<String>,
    /// The caller's idempotency key, if the gateway sent the upstream a different key instead.
    pub(crate) replaced_key: Option<String>,
}

impl Check {
    /// Returns the start of this check's JSON. All checks that look for the same effect start with
    /// the same text.
    pub(crate) fn subject(&self) -> String {
        let [upstream, path] = [&self.upstream, &self.path].map(|text| json!(text));
        let contains = json!(self.contains);
        format!(r#"{{"upstream":{upstream},"path":{path},"contains":{contains},"#)
    }

    /// Returns this check with the caller's idempotency key replaced by `sent`, the key that the
    /// upstream got. Returns `None` if the gateway did not replace the caller's key.
    pub(crate) fn for_key(&self, sent: &str) -> Option<Self> {
        let key = self.replaced_key.as_deref()?;
        let encoded = utf8_percent_encode(key, RESERVED).to_string();
        let path = self.path.replace(&encoded, sent);
        let contains = self.contains.as_ref().map(|text| text.replace(key, sent));
        (path != self.path || contains != self.contains).then(|| Self {
            path,
            contains,
            ..self.clone()
        })
    }
}

/// The template of a route's check. Each call's values are filled into it.
pub(crate) struct CheckRule {
    upstream: String,
    path: Template,
    contains: Option<Template>,
    absent_after_ms: Option<u64>,
}

/// What is wrong with a rule's `check`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckRuleError {
    #[error("a check needs an HTTP upstream")]
    NoHttpUpstream,
    #[error("a check's path begins with /")]
    RelativePath,
    #[error("this check needs `contains`, because a list or a search answers 200 without a hit")]
    NeedsContains,
    #[error("`contains` is empty, which every answer contains; give text that proves the effect")]
    EmptyContains,
    #[error(transparent)]
    Template(#[from] TemplateError),
}

impl CheckRule {
    pub(crate) fn new(
        settings: &CheckSettings,
        upstream: Option<&str>,
        variables: &[&str],
    ) -> Result<Self, CheckRuleError> {
        let upstream = upstream.ok_or(CheckRuleError::NoHttpUpstream)?;
        let path = &settings.path;
        if !path.starts_with('/') {
            return Err(CheckRuleError::RelativePath);
        }
        let names_one_thing = path.contains('{') && !path.contains('?');
        match &settings.contains {
            None if !names_one_thing => return Err(CheckRuleError::NeedsContains),
            Some(text) if text.trim().is_empty() => return Err(CheckRuleError::EmptyContains),
            _ => {}
        }
        let variables = [variables, &["intent"]].concat();
        let template = |text: &str| Template::parse_using(text, &variables);
        Ok(Self {
            upstream: upstream.to_owned(),
            path: template(path)?,
            contains: settings.contains.as_deref().map(template).transpose()?,
            absent_after_ms: settings.absent_after.map(|span| ceil_ms(span.0)),
        })
    }

    /// Builds the [`Check`] of one call, as JSON. `task_key` is the caller's idempotency key, if
    /// that key is a task's intent id.
    pub(crate) fn render(
        &self,
        values: Values<'_>,
        intent: Option<&IntentId>,
        task_key: Option<&str>,
        addressee: Addressee,
    ) -> Result<String> {
        let intent = intent.map(|id| id.as_str().to_owned());
        let values = |name: &str| {
            let value = if name == "intent" {
                intent.clone()
            } else {
                values(name)?
            };
            // Refuse a value that is empty or consists only of dots, because the check's path would
            // then lead to another resource.
            Ok(value.filter(|text| !text.trim_matches('.').is_empty()))
        };
        let encoded = |name: &str| {
            Ok(values(name)?.map(|text| utf8_percent_encode(&text, RESERVED).collect()))
        };
        let contains = self
            .contains
            .as_ref()
            .map(|text| text.render(&values, false));
        let check = Check {
            upstream: self.upstream.clone(),
            path: self.path.render(&encoded, false)?,
            contains: contains.transpose()?,
            absent_after_ms: self.absent_after_ms,
            login: addressee.login.map(|digest| digest.0),
            intent,
            replaced_key: task_key.map(Into::into),
        };
        let json = serde_json::to_string(&check).ok();
        let json = json.filter(|json| json.len() <= CHECK_BYTES_MAX);
        json.ok_or_else(|| Refusal::invalid("a value is too long for the route's check"))
    }
}
