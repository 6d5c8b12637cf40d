//! What a route or a tool demands, and the action that this makes of a request.

use anyhow::{bail, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use epoch_core::{IntentId, PayloadDigest, Scope};
use epoch_guard::ledger::Call;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::gate::{Action, Credentials, Target};
use crate::meaning::Meanings;
use crate::refusal::{Refusal, Result};
use crate::settings::RuleSettings;
use crate::template::{Template, Values};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// Different actions would share such an id.
const UNSET: &[&str] = &[
    "null",
    "None",
    "undefined",
    "00000000-0000-0000-0000-000000000000",
];
/// Common servers take no longer URL.
const CHECK_BYTES_MAX: usize = 8 * 1024;

pub(crate) struct Rule {
    settings: RuleSettings,
    pub(crate) meanings: Meanings,
    target: Target<Template>,
    intent: Option<Template>,
    check: Option<Check<Template>>,
}

/// A GET that tells whether a call took effect. The ledger stores it as JSON, with its values.
#[derive(Serialize, Deserialize)]
pub(crate) struct Check<T = String> {
    /// Only gateways in front of this upstream send it.
    pub(crate) upstream: String,
    pub(crate) path: T,
    pub(crate) contains: Option<T>,
    pub(crate) absent_after_ms: Option<u64>,
}

/// A write, as any protocol presents it.
pub(crate) struct Write<'a> {
    pub(crate) credentials: Credentials,
    pub(crate) intent: Option<&'a str>,
    /// What is called, such as `POST /mail?to=a`.
    pub(crate) operation: &'a str,
    pub(crate) content: PayloadDigest,
    pub(crate) summary: String,
    pub(crate) values: Values<'a>,
}

impl Rule {
    /// `None` if it is read-only. In `variables`, a final dot stands for any further name.
    pub(crate) fn new(
        settings: RuleSettings,
        variables: &[&str],
        upstream: Option<&str>,
    ) -> anyhow::Result<Option<Self>> {
        if settings.read_only == Some(true) {
            return Ok(None);
        }
        let template = |text: &str, more: &[&str]| {
            let (template, known) = (Template::parse(text)?, [variables, more].concat());
            for (name, _) in &template.variables {
                let kind = name.split_inclusive('.').next().unwrap_or_default();
                ensure!(
                    known.contains(&kind) && !name.ends_with('.'),
                    "{text:?} uses {{{name}}}; here it can use {{{}}}",
                    known.join("}, {").replace('.', ".NAME")
                );
            }
            Ok(template)
        };
        let target = match (
            &settings.scope,
            settings.scope_prefix.as_deref().map(str::trim),
        ) {
            (Some(scope), None) if !scope.trim().is_empty() => {
                Target::Exactly(template(scope, &[])?)
            }
            (None, Some(prefix)) if prefix.contains(['{', '*']) => {
                bail!("scope_prefix is plain text, as in jobs/")
            }
            (None, Some(prefix)) if !prefix.is_empty() => Target::Under(prefix.to_owned()),
            _ => bail!("give either a scope or a scope_prefix"),
        };
        ensure!(!settings.timeout().is_zero(), "timeout must be above 0");
        let check = settings.check.as_ref().map(|check| {
            let Some(upstream) = upstream else {
                bail!("a check needs an HTTP upstream")
            };
            ensure!(check.path.starts_with('/'), "a check's path begins with /");
            let template = |text| template(text, &["digest", "intent"]);
            ensure!(
                check.contains.is_some() || check.path.contains('{') && !check.path.contains('?'),
                "this check needs `contains`, because a list or a search answers 200 without a hit"
            );
            Ok(Check {
                upstream: upstream.to_owned(),
                path: template(&check.path)?,
                contains: check.contains.as_deref().map(template).transpose()?,
                absent_after_ms: check
                    .absent_after
                    .map(|it| epoch_proto::duration::ceil_ms(it.0)),
            })
        });
        let intent = settings.intent.as_ref().map(|it| template(it, &["digest"]));
        Ok(Some(Self {
            target,
            intent: intent.transpose()?,
            check: check.transpose()?,
            meanings: Meanings::new(&settings)?,
            settings,
        }))
    }

    pub(crate) fn action(&self, write: Write<'_>) -> Result<Action> {
        let payload = PayloadDigest::of(&[&write.content.0, write.operation.as_bytes()].concat());
        let values = |name: &str| match name {
            "digest" => Ok(Some(BASE64_URL_SAFE_NO_PAD.encode(payload.0))),
            _ => (write.values)(name),
        };
        let target = match &self.target {
            Target::Under(prefix) => Target::Under(prefix.clone()),
            Target::Exactly(template) => {
                let scope = Scope::parse(&template.render(write.values, true)?);
                Target::Exactly(scope.map_err(Refusal::invalid)?)
            }
        };
        let intent = match &self.intent {
            Some(template) => {
                // A request's text may be too long for an id, or have line breaks.
                let text = template.render(&values, false)?;
                let hashed = |error| {
                    if text.is_empty() {
                        Err(error)
                    } else {
                        IntentId::parse(&hash(&text))
                    }
                };
                Some(IntentId::parse(&text).or_else(hashed))
            }
            None if write.intent.is_some_and(|it| UNSET.contains(&it)) => {
                let detail = "the intent id looks like an unset variable; give each action its own";
                return Err(Refusal::invalid(detail));
            }
            None => write.intent.map(IntentId::parse),
        };
        let intent = intent.transpose().map_err(Refusal::invalid)?;
        let values = |name: &str| match name {
            "intent" => Ok(intent.as_ref().map(|id| id.as_str().to_owned())),
            _ => values(name),
        };
        let revision = write.credentials.expected_revision.as_ref();
        let revision = revision.map(|it| it.trim().parse()).transpose();
        let wrong = |_| Refusal::invalid("the expected revision must be a whole number");
        let call = Call {
            id: Uuid::now_v7(),
            check: self
                .check
                .as_ref()
                .map(|it| it.render(&values))
                .transpose()?,
            intent,
            payload,
            expected_revision: revision.map_err(wrong)?,
            proof: None,
            summary: write.summary,
        };
        Ok(Action {
            target,
            credentials: write.credentials,
            demands_proof: self.settings.proof == Some(true),
            call: Some(call),
            wait: self.settings.wait(),
            timeout: self.settings.timeout(),
        })
    }
}

impl Check<Template> {
    fn render(&self, values: Values<'_>) -> Result<String> {
        // With an empty value or `..`, the check would find something else.
        let values = |name: &str| Ok(values(name)?.filter(|it| !it.trim_matches('.').is_empty()));
        let encoded =
            |name: &str| Ok(values(name)?.map(|it| utf8_percent_encode(&it, RESERVED).collect()));
        let check = Check {
            upstream: self.upstream.clone(),
            path: self.path.render(&encoded, false)?,
            contains: self
                .contains
                .as_ref()
                .map(|it| it.render(&values, false))
                .transpose()?,
            absent_after_ms: self.absent_after_ms,
        };
        let json = serde_json::to_string(&check)
            .ok()
            .filter(|it| it.len() <= CHECK_BYTES_MAX);
        json.ok_or_else(|| Refusal::invalid("a value is too long for the route's check"))
    }
}

/// The SHA-256, in base64url.
pub(crate) fn hash(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(PayloadDigest::of(text.as_bytes()).0)
}
