//! What an upstream's answer says about a call's effect.
//!
//! **Invariant:** by default, only a success counts as "done". An error counts as "not done" only
//! if servers return it before they act, or if it is a 4xx that asks for a retry. A wrong "done"
//! loses an action, and a wrong "not done" repeats one. So an unknown error counts as "failed",
//! which claims neither.
//!
//! A rule overrides the defaults by its lists `done`, `failed`, `not_done` and `in_doubt`.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::http::response::Parts;

use crate::settings::RuleSettings;

/// The code of a tool's result that reports a failure.
pub(crate) const IS_ERROR: &str = "isError";
/// In a rule's list, this word stands for all the codes that are [`Effect::Failed`] by default.
const FAILED: &str = "failed";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Effect {
    /// The call succeeded, so its intent counts as used. A retry gets the stored answer as a
    /// replay.
    Done,
    /// The call ended without success, but the upstream may have acted. The answer is replayed only
    /// to an equal call whose intent id was named explicitly, not guessed.
    Failed,
    /// The upstream has not acted. A retry is forwarded.
    NotDone,
    /// The upstream may have acted, or may still act. The call stays open.
    InDoubt,
}

/// What is wrong with a rule's list `name`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EffectListError {
    #[error("{name} has {code:?}; list HTTP statuses, JSON-RPC errors, isError or failed")]
    UnknownCode { name: &'static str, code: String },
    #[error("{name} cannot have the success {code}")]
    SuccessAsError { name: &'static str, code: String },
    #[error("{code} is in {name} and in another list")]
    ListedTwice { name: &'static str, code: String },
}

/// A rule's exceptions from the defaults. A code is an HTTP status, a JSON-RPC error or [`IS_ERROR`].
#[derive(Clone, Default)]
pub(crate) struct EffectTable(Arc<BTreeMap<String, Effect>>);

impl EffectTable {
    pub(crate) fn new(settings: &RuleSettings) -> Result<Self, EffectListError> {
        let mut listed = BTreeMap::new();
        for (name, codes, effect) in [
            ("done", &settings.done, Effect::Done),
            ("failed", &settings.failed, Effect::Failed),
            ("not_done", &settings.not_done, Effect::NotDone),
            ("in_doubt", &settings.in_doubt, Effect::InDoubt),
        ] {
            for code in codes.iter().flat_map(|words| &words.0).cloned() {
                let is_code = [IS_ERROR, FAILED].contains(&code.as_str())
                    || matches!(code.parse::<i32>(), Ok(..0 | 200..600));
                if !is_code {
                    return Err(EffectListError::UnknownCode { name, code });
                }
                if matches!(effect, Effect::Failed | Effect::NotDone) && code.starts_with('2') {
                    return Err(EffectListError::SuccessAsError { name, code });
                }
                let before = listed.insert(code.clone(), effect);
                if before.is_some_and(|other| other != effect) {
                    return Err(EffectListError::ListedTwice { name, code });
                }
            }
        }
        if settings.idempotent_for().is_some() {
            // An upstream that honours idempotency keys answers 409 while another request with the
            // same key is running. Sending a call to such an upstream again is harmless.
            listed.entry("409".to_owned()).or_insert(Effect::NotDone);
        }
        Ok(Self(Arc::new(listed)))
    }

    /// Returns the effect of a code, if the rule overrides its default.
    pub(crate) fn listed(&self, code: &str) -> Option<Effect> {
        self.0.get(code).copied()
    }

    /// Returns the effect of an HTTP answer to a call's first try. An error that asks for a retry
    /// is never stored, because it would then be replayed to each retry for days.
    pub(crate) fn of_answer(&self, head: &Parts) -> Effect {
        let effect = self.of(head.status.as_str());
        #[cfg(feature = "planted-bugs")]
        if epoch_lab::planted::Bug::RetryStoredAsDone.is_planted() {
            return effect;
        }
        match (effect, head.status.as_u16()) {
            (Effect::Done | Effect::Failed, 400..500) if asks_for_retry(head) => Effect::NotDone,
            (Effect::Done | Effect::Failed, 500..) if asks_for_retry(head) => Effect::InDoubt,
            _ => effect,
        }
    }

    /// The effect of an HTTP answer to a call that was sent again.
    ///
    /// A redirect or a 4xx ends the call only if it is the upstream's result for the idempotency
    /// key. Any other redirect or 4xx may come from a proxy, or may be sent before the upstream has
    /// looked the key up, so it says nothing about the effect of the first try. A 402 (a declined
    /// payment) counts as the key's result, because it is sent after that look-up.
    pub(crate) fn of_repetition(&self, head: &Parts) -> Effect {
        if !(head.status.is_client_error() || head.status.is_redirection()) {
            return self.of_answer(head);
        }
        let code = head.status.as_str();
        let is_keys_result = is_replayed(head)
            || head.status == 402
            || matches!(self.listed(code), Some(Effect::Done | Effect::Failed));
        match self.of(code) {
            _ if !is_keys_result || asks_for_retry(head) => Effect::InDoubt,
            Effect::Done => Effect::Done,
            _ => Effect::Failed,
        }
    }

    /// Returns the effect of a code: the one that the rule lists, or else the default. A tool's
    /// success has an empty code.
    pub(crate) fn of(&self, code: &str) -> Effect {
        let effect = self
            .listed(code)
            .unwrap_or_else(|| match default_effect(code) {
                Effect::Failed => self.listed(FAILED).unwrap_or(Effect::Failed),
                effect => effect,
            });
        #[cfg(feature = "planted-bugs")]
        let effect = crate::gate::planted::misjudge(code, effect);
        effect
    }
}

fn default_effect(code: &str) -> Effect {
    if code.is_empty() {
        return Effect::Done;
    }
    match code.parse::<i32>().unwrap_or(0) {
        200..=299 => Effect::Done,
        // Servers send these statuses before they act. The list omits 400, 402 and 409, which some
        // servers send after doing part of the work. It also omits 302 and 303, which can redirect
        // either to a result or to a login.
        301 | 307 | 308 | 401 | 403..=408 | 411..=417 | 421..=423 | 425 | 426 | 428 | 429 | 431 => {
            Effect::NotDone
        }
        // These are MCP's errors about headers, capabilities, the version and elicitation. A client
        // repeats the call after them. JSON-RPC's own errors are not listed, because a tool can
        // raise those after it has acted.
        -32022..=-32020 | -32042 => Effect::NotDone,
        // The SDKs use these three JSON-RPC codes for a closed connection, a time-out and a
        // cancellation.
        500..600 | -32000 | -32001 | -32800 => Effect::InDoubt,
        _ => Effect::Failed,
    }
}

/// Whether an upstream that honours idempotency keys may keep this error as the key's answer. An
/// error that means "try again" or "the key is in use" is assumed not to be kept, unless the
/// upstream marks it as replayed.
pub(crate) fn may_be_kept(head: &Parts) -> bool {
    let is_passing = matches!(head.status.as_u16(), 408 | 409 | 425 | 429) || asks_for_retry(head);
    head.status.is_client_error() && (!is_passing || is_replayed(head))
}

fn is_replayed(head: &Parts) -> bool {
    head.headers
        .get("idempotent-replayed")
        .is_some_and(|value| value == "true")
}

/// Whether the answer asks for a retry. `Stripe-Should-Retry` and `X-Should-Retry` take precedence,
/// as they do in the SDKs of Stripe and OpenAI.
fn asks_for_retry(head: &Parts) -> bool {
    let mut headers = head.headers.iter();
    match headers.find(|(name, _)| name.as_str().ends_with("should-retry")) {
        Some((_, value)) => value.as_bytes().eq_ignore_ascii_case(b"true"),
        None => ["retry-after", "retry-after-ms"]
            .iter()
            .any(|name| head.headers.contains_key(*name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn an_answer_that_asks_for_a_retry_is_not_done() {
        for case @ (rule, status, (name, value), effect) in [
            ("", 409, ("retry-after", "1"), Effect::NotDone),
            ("", 400, ("stripe-should-retry", "true"), Effect::NotDone),
            ("", 409, ("x-should-retry", "false"), Effect::Failed),
            ("", 202, ("retry-after", "1"), Effect::Done),
            ("done = [503]", 503, ("retry-after", "1"), Effect::InDoubt),
            (
                "idempotent_for = '1h'",
                409,
                ("server", "a"),
                Effect::NotDone,
            ),
        ] {
            let effects = EffectTable::new(&Settings::parse(rule).unwrap().rule).unwrap();
            let answer = hyper::Response::builder()
                .status(status)
                .header(name, value);
            let (head, ()) = answer.body(()).unwrap().into_parts();
            assert_eq!(effects.of_answer(&head), effect, "{case:?}");
        }
    }

    #[test]
    fn an_error_ends_a_repeated_call_only_if_it_is_the_keys_result() {
        for case @ (status, is_replayed, effect) in [
            (400, "false", Effect::InDoubt),
            (302, "false", Effect::InDoubt),
            (404, "true", Effect::Failed),
            (402, "false", Effect::Failed),
            (500, "true", Effect::InDoubt),
        ] {
            let answer = hyper::Response::builder()
                .status(status)
                .header("idempotent-replayed", is_replayed);
            let (head, ()) = answer.body(()).unwrap().into_parts();
            assert_eq!(
                EffectTable::default().of_repetition(&head),
                effect,
                "{case:?}"
            );
        }
    }

    #[test]
    fn a_status_has_its_default_meaning_unless_the_rule_lists_it() {
        let lists = "done = [500]\nnot_done = [400, 503]";
        for (rule, statuses, effect) in [
            ("", "200 201 204", Effect::Done),
            (
                "",
                "302 303 400 402 409 isError -32600 -32601 -32603",
                Effect::Failed,
            ),
            (
                "done = 'failed'",
                "200 302 400 isError -32603",
                Effect::Done,
            ),
            ("done = 'failed'", "404", Effect::NotDone),
            ("failed = [500, 404]", "500 404", Effect::Failed),
            (
                "",
                "307 308 401 403 404 408 413 422 425 429",
                Effect::NotDone,
            ),
            ("", "500 502 503 504", Effect::InDoubt),
            (lists, "500 200", Effect::Done),
            (lists, "400 503 429", Effect::NotDone),
        ] {
            let effects = EffectTable::new(&Settings::parse(rule).unwrap().rule).unwrap();
            for status in statuses.split(' ') {
                assert_eq!(effects.of(status), effect, "{status} under {rule:?}");
            }
        }
    }
}
