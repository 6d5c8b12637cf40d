//! What a route or a tool demands, and the action that this makes of a request.

use anyhow::{bail, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use epoch_core::{IntentId, PayloadDigest, Scope};
use epoch_guard::ledger::{Call, Matching};
use uuid::Uuid;

use crate::check::CheckRule;
use crate::gate::{Action, Credentials, SETTLED_BY_RESENDING, Target};
use crate::meaning::Meanings;
use crate::refusal::{Refusal, Result};
use crate::settings::RuleSettings;
use crate::template::{Template, Values};

/// Different actions would share such an id.
const UNSET: &[&str] = &[
    "null",
    "None",
    "undefined",
    "00000000-0000-0000-0000-000000000000",
];

pub(crate) struct Rule {
    settings: RuleSettings,
    pub(crate) meanings: Meanings,
    target: Target<Template>,
    intent: Option<Template>,
    check: Option<CheckRule>,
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
        if let Some(kept_for) = settings.idempotent_for() {
            ensure!(
                kept_for > settings.timeout(),
                "idempotent_for must be above timeout"
            );
            ensure!(
                settings.check.is_none(),
                "give either idempotent_for or a check"
            );
        }
        let check = settings.check.as_ref().map(|check| {
            CheckRule::new(check, upstream, |text| {
                template(text, &["digest", "intent"])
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
        let addressee = write.credentials.addressee;
        let idempotent_for = self.settings.idempotent_for();
        let check = match &self.check {
            Some(check) => Some(check.render(&values, intent.as_ref(), addressee)?),
            None => idempotent_for.map(|_| SETTLED_BY_RESENDING.to_owned()),
        };
        let mut matching = Matching::default();
        // Without an intent nothing is replayed, and gateways of format 3 can compare the digest.
        matching.addressee = addressee.digest.filter(|_| intent.is_some());
        matching.is_guessed = self.guesses_intent();
        let caller_key = write.intent.filter(|key| !UNSET.contains(key));
        matching.caller_key = caller_key.and_then(|key| IntentId::parse(key).ok());
        #[cfg(feature = "planted-bugs")]
        crate::planted::widen(&mut matching);
        let revision = write.credentials.expected_revision.as_ref();
        let revision = revision.map(|it| it.trim().parse()).transpose();
        let wrong = |_| Refusal::invalid("the expected revision must be a whole number");
        let call = Call {
            id: Uuid::now_v7(),
            check,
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
            matching,
            idempotent_for,
            wait: self.settings.wait(),
            timeout: self.settings.timeout(),
        })
    }

    /// Equal payloads may be two actions, unless the caller's key is part of the intent too.
    fn guesses_intent(&self) -> bool {
        let uses = |wanted: &str| {
            let mut variables = self.intent.iter().flat_map(|template| &template.variables);
            variables.any(|(name, _)| name.eq_ignore_ascii_case(wanted))
        };
        uses("digest") && !uses("header.idempotency-key")
    }

    /// Whether the upstream must get the intent's key in place of the caller's, which an SDK draws
    /// anew for each call.
    pub(crate) fn replaces_key(&self) -> bool {
        self.intent.is_some() && self.settings.idempotent_for().is_some()
    }
}

/// The SHA-256, in base64url.
pub(crate) fn hash(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(PayloadDigest::of(text.as_bytes()).0)
}
