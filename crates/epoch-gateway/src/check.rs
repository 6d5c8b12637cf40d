//! A GET that tells whether a call took effect. `http/checks.rs` sends it.

mod evidence;

use anyhow::{Context as _, ensure};
use epoch_core::IntentId;
use epoch_proto::duration::ceil_ms;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

pub(crate) use self::evidence::Evidence;
use crate::addressee::Addressee;
use crate::refusal::{Refusal, Result};
use crate::settings::CheckSettings;
use crate::template::{Template, Values};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// Common servers take no longer URL.
const CHECK_BYTES_MAX: usize = 8 * 1024;

/// One call's check. The ledger stores it as JSON.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Check {
    /// Only gateways in front of this upstream send it.
    pub(crate) upstream: String,
    pub(crate) path: String,
    pub(crate) contains: Option<String>,
    pub(crate) absent_after_ms: Option<u64>,
    /// As [`Addressee::login`]. Checks of format 3 lack this and the next.
    pub(crate) login: Option<[u8; 32]>,
    /// The route's intent id. A call that has another is a later occurrence of a guessed intent.
    pub(crate) intent: Option<String>,
}

/// A route's check, before it has a call's values.
pub(crate) struct CheckRule {
    upstream: String,
    path: Template,
    contains: Option<Template>,
    absent_after_ms: Option<u64>,
}

impl CheckRule {
    pub(crate) fn new(
        settings: &CheckSettings,
        upstream: Option<&str>,
        template: impl Fn(&str) -> anyhow::Result<Template>,
    ) -> anyhow::Result<Self> {
        let upstream = upstream.context("a check needs an HTTP upstream")?;
        let path = &settings.path;
        ensure!(path.starts_with('/'), "a check's path begins with /");
        ensure!(
            settings.contains.is_some() || path.contains('{') && !path.contains('?'),
            "this check needs `contains`, because a list or a search answers 200 without a hit"
        );
        ensure!(
            settings
                .contains
                .as_ref()
                .is_none_or(|text| !text.trim().is_empty()),
            "`contains` is empty, which every answer contains; give text that proves the effect"
        );
        Ok(Self {
            upstream: upstream.to_owned(),
            path: template(path)?,
            contains: settings.contains.as_deref().map(template).transpose()?,
            absent_after_ms: settings.absent_after.map(|span| ceil_ms(span.0)),
        })
    }

    /// The [`Check`] of one call, as JSON.
    pub(crate) fn render(
        &self,
        values: Values<'_>,
        intent: Option<&IntentId>,
        addressee: Addressee,
    ) -> Result<String> {
        let intent = intent.map(|id| id.as_str().to_owned());
        let values = |name: &str| {
            let value = if name == "intent" {
                intent.clone()
            } else {
                values(name)?
            };
            // With an empty value or `..`, the check would find something else.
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
        };
        let json = serde_json::to_string(&check).ok();
        let json = json.filter(|json| json.len() <= CHECK_BYTES_MAX);
        json.ok_or_else(|| Refusal::invalid("a value is too long for the route's check"))
    }
}
