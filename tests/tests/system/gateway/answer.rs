//! Sending a request to a gateway, and asserting on its answer.

use anyhow::Result;
use epoch_tests::wait;
use reqwest::RequestBuilder;
use reqwest::header::HeaderMap;
use serde_json::Value;
use tokio::task::JoinHandle;

pub(super) const SUPERSEDED: (u16, &str) = (412, "EPOCH_SUPERSEDED");
pub(super) const IN_FLIGHT: (u16, &str) = (409, "CALL_IN_FLIGHT");
pub(super) const IN_DOUBT: (u16, &str) = (409, "CALL_IN_DOUBT");
pub(super) const REUSED: (u16, &str) = (422, "INTENT_REUSED");
pub(super) const NOT_FORWARDED: (u16, &str) = (503, "NOT_FORWARDED");
pub(super) const UNCERTIFIED: (u16, &str) = (401, "CERTIFICATE_INVALID");

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) text: String,
    headers: HeaderMap,
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn reason(&self) -> Option<&str> {
        self.header("epoch-reason")
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }

    /// Asserts that this is neither a refusal nor a replay.
    #[track_caller]
    pub(super) fn is(self, status: u16) -> Self {
        let found = (
            self.status,
            self.reason(),
            self.header("idempotent-replayed"),
        );
        assert_eq!(found, (status, None, None), "{self:?}");
        self
    }

    #[track_caller]
    pub(super) fn replays(self, status: u16, text: &str) -> Self {
        let found = (self.status, &*self.text, self.header("idempotent-replayed"));
        assert_eq!(found, (status, text, Some("true")), "{self:?}");
        self
    }

    /// Asserts that this is the stored error of an earlier call, and that the answer says how to
    /// send the call again.
    #[track_caller]
    pub(super) fn replays_failure(self, status: u16) -> Self {
        let marks = ["idempotent-replayed", "epoch-outcome"].map(|name| self.header(name));
        assert_eq!(
            (self.status, marks),
            (status, [Some("true"), Some("failed")]),
            "{self:?}"
        );
        assert!(
            self.header("epoch-detail")
                .is_some_and(|text| text.contains("reopen")),
            "{self:?}"
        );
        self
    }

    #[track_caller]
    pub(super) fn replays_without_outcome(self) {
        let found = ["idempotent-replayed", "epoch-outcome"].map(|name| self.header(name));
        assert_eq!(found, [Some("true"), Some("omitted")], "{self:?}");
        assert_eq!(self.status / 100, 2, "{self:?}");
    }

    #[track_caller]
    pub(super) fn refuses(self, refusal: (u16, &str)) -> Self {
        let ((status, reason), problem) = (refusal, self.json());
        assert_eq!(
            (self.status, self.reason()),
            (status, Some(reason)),
            "{self:?}"
        );
        let is_complete = self.header("content-type") == Some("application/problem+json")
            && problem["status"] == status
            && problem["reason"] == reason
            && problem["detail"].is_string()
            && self.header("retry-after").is_some()
                == [IN_FLIGHT, NOT_FORWARDED].contains(&refusal);
        assert!(is_complete, "{self:?}");
        self
    }
}

pub(super) trait Call {
    async fn answer(self) -> Result<Answer>;

    /// Sends in the background.
    fn start(self) -> JoinHandle<Result<Answer>>;

    /// Repeats the request as long as it gets this refusal.
    async fn answer_after(self, refusal: (u16, &str)) -> Result<Answer>;
}

impl Call for RequestBuilder {
    async fn answer(self) -> Result<Answer> {
        let response = self.send().await?;
        Ok(Answer {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            text: response.text().await?,
        })
    }

    fn start(self) -> JoinHandle<Result<Answer>> {
        tokio::spawn(self.answer())
    }

    async fn answer_after(self, (_, reason): (u16, &str)) -> Result<Answer> {
        wait::until(&format!("{reason} ends"), async || {
            let answer = self.try_clone().expect("no stream").answer().await?;
            anyhow::ensure!(answer.reason() != Some(reason), "{answer:?}");
            Ok(answer)
        })
        .await
    }
}
