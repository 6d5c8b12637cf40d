//! What an upstream's answer says about a call's effect.
//!
//! **Invariant:** by default, only a success or a redirect to a result counts as "done". An error
//! counts as "not done" only if servers return it before they act, or if it is a 4xx that asks for
//! a retry. A wrong "done" loses an action, and a wrong "not done" repeats one. So an unknown error
//! counts as "failed", which claims neither.
//!
//! A 302 or 303 can lead to a result or to a login. Its retry gets the same redirect, so the caller
//! learns nothing false. As a failure, it would let a retry with other content act a second time.
//!
//! What a rule lists under `done`, `failed`, `not_done` or `in_doubt` always wins.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::http::response::Parts;

use crate::json::{Object, text_at};
use crate::settings::RuleSettings;

/// The code of a tool's result that reports a failure.
pub(crate) const IS_ERROR: &str = "isError";
/// In a rule's list, this word stands for all the codes of which [`known_effect`] knows nothing.
const FAILED: &str = "failed";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Effect {
    /// The call succeeded, so its intent counts as used. A retry gets the stored answer as a
    /// replay.
    Done,
    /// The call ended without success, but the upstream may have acted. The answer is replayed only
    /// to an equal call with the same intent id.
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
    /// is not stored unless the rule lists it, because each retry would get it again for days.
    pub(crate) fn of_answer(&self, head: &Parts) -> Effect {
        let effect = self.of(head.status.as_str());
        #[cfg(feature = "planted-bugs")]
        if epoch_lab::planted::Bug::RetryStoredAsDone.is_planted() {
            return effect;
        }
        let is_listed = self.listed(head.status.as_str()).is_some();
        let is_passing = head.status.is_client_error() && asks_for_retry(head) && !is_listed;
        match effect {
            Effect::Done | Effect::Failed if is_passing => Effect::NotDone,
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
        let is_keys_result = (is_replayed(head) || head.status == 402) && !asks_for_retry(head);
        match (self.listed(code), self.of(code)) {
            (Some(Effect::NotDone), _) | (None, Effect::NotDone) if is_keys_result => {
                Effect::Failed
            }
            (Some(Effect::NotDone), _) => Effect::InDoubt,
            (None, _) if !is_keys_result => Effect::InDoubt,
            (_, effect) => effect,
        }
    }

    /// Returns the effect of a code: the one that the rule lists, or else the default. A tool's
    /// success has an empty code.
    pub(crate) fn of(&self, code: &str) -> Effect {
        let is_redirect = matches!(code.parse(), Ok(300..400));
        let unknown = if is_redirect {
            Effect::Done
        } else {
            Effect::Failed
        };
        let effect = self.listed(code).or_else(|| known_effect(code));
        let effect = effect.or(self.listed(FAILED)).unwrap_or(unknown);
        #[cfg(feature = "planted-bugs")]
        let effect = misjudge(code, effect);
        effect
    }
}

/// Returns the effect that a planted bug gives a code.
#[cfg(feature = "planted-bugs")]
fn misjudge(code: &str, effect: Effect) -> Effect {
    use epoch_lab::planted::Bug;
    match effect {
        Effect::Failed if Bug::ErrorAsDone.is_planted() => Effect::Done,
        _ if code == "-32600" && Bug::InnerErrorAsNotRun.is_planted() => Effect::NotDone,
        _ => effect,
    }
}

/// Returns the code of a tool call's response, for the [`EffectTable`]. It is empty for a success.
/// A server's own positive code becomes `error`, because it could pass for an HTTP status.
pub(crate) fn failure_code(response: &[u8]) -> String {
    if text_at(response, "result.isError").as_deref() == Some("true") {
        return IS_ERROR.to_owned();
    }
    let envelope = Object::parse(response).unwrap_or_default();
    if matches!(envelope.member("error"), Ok(None)) {
        return String::new();
    }
    let code =
        text_at(response, "error.code").filter(|code| code.parse().is_ok_and(i32::is_negative));
    code.unwrap_or_else(|| "error".to_owned())
}

/// Returns the effect that a code has by its definition, if that says whether the server has acted.
fn known_effect(code: &str) -> Option<Effect> {
    if code.is_empty() {
        return Some(Effect::Done);
    }
    Some(match code.parse::<i32>().unwrap_or(0) {
        200..=299 => Effect::Done,
        // Servers send these statuses before they act. The list omits 400, 402 and 409, which some
        // servers send after doing part of the work.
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
        _ => return None,
    })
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
    fn an_answer_that_asks_for_a_retry_is_not_done_unless_the_rule_lists_it() {
        for case @ (rule, status, (name, value), effect) in [
            ("", 409, ("retry-after", "1"), Effect::NotDone),
            ("", 400, ("stripe-should-retry", "true"), Effect::NotDone),
            ("", 409, ("x-should-retry", "false"), Effect::Failed),
            ("", 202, ("retry-after", "1"), Effect::Done),
            ("done = [503]", 503, ("retry-after", "1"), Effect::Done),
            ("failed = [429]", 429, ("retry-after", "1"), Effect::Failed),
            (
                "done = 'failed'",
                409,
                ("retry-after", "1"),
                Effect::NotDone,
            ),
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
        for case @ (rule, status, is_replayed, effect) in [
            ("", 400, "false", Effect::InDoubt),
            ("", 302, "false", Effect::InDoubt),
            ("", 303, "true", Effect::Done),
            ("", 404, "true", Effect::Failed),
            ("", 402, "false", Effect::Failed),
            ("", 500, "true", Effect::InDoubt),
            ("failed = [429]", 429, "false", Effect::Failed),
            ("in_doubt = [402]", 402, "true", Effect::InDoubt),
            ("not_done = [400]", 400, "false", Effect::InDoubt),
        ] {
            let effects = EffectTable::new(&Settings::parse(rule).unwrap().rule).unwrap();
            let answer = hyper::Response::builder()
                .status(status)
                .header("idempotent-replayed", is_replayed);
            let (head, ()) = answer.body(()).unwrap().into_parts();
            assert_eq!(effects.of_repetition(&head), effect, "{case:?}");
        }
    }

    #[test]
    fn a_status_has_its_default_meaning_unless_the_rule_lists_it() {
        let lists = "done = [500]\nnot_done = [400, 503]";
        for (rule, statuses, effect) in [
            ("", "200 201 204 300 302 303 304", Effect::Done),
            (
                "",
                "400 402 409 isError -32600 -32601 -32603",
                Effect::Failed,
            ),
            (
                "done = 'failed'",
                "200 302 400 isError -32603",
                Effect::Done,
            ),
            ("done = 'failed'", "404", Effect::NotDone),
            ("in_doubt = 'failed'", "302 303 400", Effect::InDoubt),
            ("failed = [500, 404]", "500 404", Effect::Failed),
            (
                "",
                "301 307 308 401 403 404 408 413 422 425 429",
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
