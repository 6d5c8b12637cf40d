//! What an upstream's answer says about the effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use hyper::http::response::Parts;

use crate::settings::RuleSettings;

/// The code of a tool's result that reports a failure.
pub(crate) const IS_ERROR: &str = "isError";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Meaning {
    Done,
    NotDone,
    InDoubt,
}

/// A rule's exceptions from the defaults. A code is an HTTP status, a JSON-RPC error or [`IS_ERROR`].
#[derive(Clone, Default)]
pub(crate) struct Meanings(Arc<BTreeMap<String, Meaning>>);

impl Meanings {
    pub(crate) fn new(settings: &RuleSettings) -> Result<Self> {
        let mut listed = BTreeMap::new();
        for (name, codes, meaning) in [
            ("done", &settings.done, Meaning::Done),
            ("not_done", &settings.not_done, Meaning::NotDone),
            ("in_doubt", &settings.in_doubt, Meaning::InDoubt),
        ] {
            for code in codes.iter().flat_map(|it| &it.0) {
                let is_code = code == IS_ERROR || matches!(code.parse::<i32>(), Ok(..0 | 200..600));
                ensure!(
                    is_code,
                    "{name} has {code:?}; list HTTP statuses, JSON-RPC errors or isError"
                );
                ensure!(
                    meaning != Meaning::NotDone || !code.starts_with('2'),
                    "not_done cannot have the success {code}"
                );
                let before = listed.insert(code.clone(), meaning);
                ensure!(
                    before.is_none_or(|it| it == meaning),
                    "{code} is in {name} and in another list"
                );
            }
        }
        if settings.idempotent_for().is_some() {
            // Such an upstream says this while the key is in use. A repetition is harmless there.
            listed.entry("409".to_owned()).or_insert(Meaning::NotDone);
        }
        Ok(Self(Arc::new(listed)))
    }

    pub(crate) fn listed(&self, code: &str) -> Option<Meaning> {
        self.0.get(code).copied()
    }

    /// An answer that asks for a retry is never done: each retry would get it again, for days.
    pub(crate) fn of_answer(&self, head: &Parts) -> Meaning {
        let meaning = self.of(head.status.as_str());
        #[cfg(feature = "planted-bugs")]
        if epoch_lab::planted::Bug::RetryStoredAsDone.is_planted() {
            return meaning;
        }
        match (meaning, head.status.as_u16()) {
            (Meaning::Done, 400..500) if asks_for_retry(head) => Meaning::NotDone,
            (Meaning::Done, 500..) if asks_for_retry(head) => Meaning::InDoubt,
            _ => meaning,
        }
    }

    /// For a call that was sent again. A 400 may come from a proxy, or from before the upstream has
    /// looked the key up, and would hide the first attempt's effect. A declined payment comes later.
    pub(crate) fn of_repetition(&self, head: &Parts) -> Meaning {
        if !head.status.is_client_error() {
            return self.of_answer(head);
        }
        let is_keys_result = head
            .headers
            .get("idempotent-replayed")
            .is_some_and(|value| value == "true")
            || head.status == 402
            || self.listed(head.status.as_str()) == Some(Meaning::Done);
        match is_keys_result && !asks_for_retry(head) {
            true => Meaning::Done,
            false => Meaning::InDoubt,
        }
    }

    pub(crate) fn of(&self, code: &str) -> Meaning {
        self.listed(code)
            .unwrap_or(match code.parse::<i32>().unwrap_or(0) {
                // Servers send these before they act. Some send 400, 402 or 409 after a first step.
                301
                | 307
                | 308
                | 401
                | 403..=408
                | 411..=417
                | 421..=423
                | 425
                | 426
                | 428
                | 429
                | 431 => Meaning::NotDone,
                // JSON-RPC's errors for the envelope, and MCP's for headers, capabilities, version and
                // elicitation. Not "invalid params": servers also say that of a tool's output.
                -32700 | -32600 | -32601 | -32022..=-32020 | -32042 => Meaning::NotDone,
                // The last three are the SDKs' closed connection, time-out and cancellation.
                500..600 | -32000 | -32001 | -32800 => Meaning::InDoubt,
                _ => Meaning::Done,
            })
    }
}

/// The SDKs of Stripe and OpenAI obey `Stripe-Should-Retry` and `X-Should-Retry` before all else.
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
        for case @ (rule, status, (name, value), meaning) in [
            ("", 409, ("retry-after", "1"), Meaning::NotDone),
            ("", 400, ("stripe-should-retry", "true"), Meaning::NotDone),
            ("", 409, ("x-should-retry", "false"), Meaning::Done),
            ("", 202, ("retry-after", "1"), Meaning::Done),
            ("done = [503]", 503, ("retry-after", "1"), Meaning::InDoubt),
            (
                "idempotent_for = '1h'",
                409,
                ("server", "a"),
                Meaning::NotDone,
            ),
        ] {
            let meanings = Meanings::new(&Settings::parse(rule).unwrap().rule).unwrap();
            let answer = hyper::Response::builder()
                .status(status)
                .header(name, value);
            let (head, ()) = answer.body(()).unwrap().into_parts();
            assert_eq!(meanings.of_answer(&head), meaning, "{case:?}");
        }
    }

    #[test]
    fn an_error_ends_a_repeated_call_only_if_it_is_the_keys_result() {
        for case @ (status, is_replayed, meaning) in [
            (400, "false", Meaning::InDoubt),
            (404, "true", Meaning::Done),
            (402, "false", Meaning::Done),
            (500, "true", Meaning::InDoubt),
        ] {
            let answer = hyper::Response::builder()
                .status(status)
                .header("idempotent-replayed", is_replayed);
            let (head, ()) = answer.body(()).unwrap().into_parts();
            assert_eq!(
                Meanings::default().of_repetition(&head),
                meaning,
                "{case:?}"
            );
        }
    }

    #[test]
    fn a_status_has_its_default_meaning_unless_the_rule_lists_it() {
        let lists = "done = [500]\nnot_done = [400, 503]";
        for (rule, statuses, meaning) in [
            ("", "200 201 303 400 402 409", Meaning::Done),
            (
                "",
                "307 308 401 403 404 408 413 422 425 429",
                Meaning::NotDone,
            ),
            ("", "500 502 503 504", Meaning::InDoubt),
            (lists, "500 200", Meaning::Done),
            (lists, "400 503 429", Meaning::NotDone),
        ] {
            let meanings = Meanings::new(&Settings::parse(rule).unwrap().rule).unwrap();
            for status in statuses.split(' ') {
                assert_eq!(meanings.of(status), meaning, "{status} under {rule:?}");
            }
        }
    }
}
