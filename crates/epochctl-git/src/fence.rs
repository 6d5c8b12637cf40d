//! Stores a scope's fence in git, as a ref. The ref's commits have no files, and each commit's
//! message contains the fence.

use epoch_core::Scope;
use epoch_guard::document::{self, FenceDocument, IntentDates, stored_name};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::error::RepositoryError;
use crate::plan::PushDetails;
use crate::repository::Git;

/// The prefix of all refs of the guard.
///
/// The prefix sorts after `refs/heads` and `refs/tags` on purpose. A server updates a push's
/// existing refs in sorted order, and unlocks each ref once it is updated. So the fence stays
/// locked until the branches have moved, and no barrier can get in before them.
pub const FENCE_REFS: &str = "refs/x-epoch/";
/// The last line of a probe commit's message. A probe is pushed as the first commit of a fence ref,
/// to test that the server accepts the ref, and holds no fence.
const NO_FENCE: &str = "no fence yet";
/// The prefix of the line with the [`CommitDates`]. Programs that use fence format 3 read only a
/// message's last line.
const DATES: &str = "dates ";
/// The prefix of the line with an intent's revision and [`PushDetails`]. That line comes before the
/// dates, where programs that use fence format 4 ignore it.
const DETAILS: &str = "details ";

/// Builds the message of a probe commit. Each message is unique, so a probe that is created after a
/// prune differs from the earlier probe. A push that was decided on the earlier probe then fails.
pub(crate) fn probe_message() -> String {
    format!("{NO_FENCE}\n\n{}\n{NO_FENCE}\n", Uuid::new_v4())
}

pub(crate) fn is_probe(message: &str) -> bool {
    message.trim_end().lines().next_back() == Some(NO_FENCE)
}

pub(crate) fn fence_ref(scope: &Scope) -> String {
    format!("{FENCE_REFS}{}", stored_name(scope))
}

/// Returns the name of the scope's [notice](document). The notice is a second fence ref, which only
/// barriers move.
pub(crate) fn notice_ref(scope: &Scope) -> String {
    format!("{}-notice", fence_ref(scope))
}

/// One commit of a fence ref. It never contains the certificate, because any reader could then use
/// the certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FenceCommit {
    pub(crate) state: FenceDocument,
    /// The pushed refs, as the pusher states them. The list is empty for a barrier.
    pub(crate) refs: Vec<String>,
    /// A random id that makes each commit unique. This matters because git skips the
    /// `--force-with-lease` check if the ref already has the pushed value.
    id: Uuid,
    /// The pusher's clock when it decided, so that the hook can repeat the decision. A pusher that
    /// uses fence format 3 does not record this time.
    #[serde(skip)]
    pub(crate) decided_s: Option<u64>,
    /// The details of a push with an intent. Only [`recorded_details`] reads them back.
    #[serde(skip)]
    pub(crate) details: Option<PushDetails>,
}

/// The time of the decision, and the dates of the latest intents.
type CommitDates = (Option<u64>, IntentDates);

impl FenceCommit {
    pub(crate) fn new(state: FenceDocument, refs: Vec<String>, decided_s: u64) -> Self {
        Self {
            state,
            refs,
            id: Uuid::new_v4(),
            decided_s: Some(decided_s),
            details: None,
        }
    }

    pub(crate) fn message(&self) -> String {
        let fence = self.state.fence();
        let holder = fence
            .grant
            .as_ref()
            .map_or("a revoke", |grant| grant.holder.as_str());
        let deed = match self.refs.is_empty() {
            true => "raised the fence".to_owned(),
            false => format!("pushed {}", self.refs.join(" ")),
        };
        self.message_about(&format!("{holder} {deed}"))
    }

    pub(crate) fn message_about(&self, event: &str) -> String {
        let state = &self.state;
        let subject = format!(
            "epoch {}, revision {}: {event}",
            state.fence().epoch,
            state.revision
        );
        let dates = serde_json::json!([self.decided_s, state.intent_dates()]);
        let details = self.details.as_ref().map_or_else(String::new, |details| {
            format!(
                "{DETAILS}{} {}\n",
                state.revision,
                serde_json::json!(details)
            )
        });
        let lines = format!("\n\n{details}{DATES}{dates}\n");
        commit_message(&subject, self).replacen("\n\n", &lines, 1)
    }

    /// The fence in a commit of this scope's ref.
    pub(crate) fn state(
        scope: &Scope,
        message: &str,
    ) -> Result<Option<FenceDocument>, RepositoryError> {
        if is_probe(message) {
            return Ok(None);
        }
        Ok(Some(Self::parse(scope, message)?.state))
    }

    /// Parses a commit of this scope's ref.
    pub(crate) fn parse(scope: &Scope, message: &str) -> Result<Self, RepositoryError> {
        Self::parse_in(&fence_ref(scope), message)
    }

    /// Parses a commit of the fence ref `name`.
    pub(crate) fn parse_in(name: &str, message: &str) -> Result<Self, RepositoryError> {
        let mut commit: Self = parse_message(name, message)?;
        if fence_ref(&commit.state.scope) != name {
            return Err(RepositoryError::OtherScope {
                name: name.to_owned(),
                scope: commit.state.scope,
            });
        }
        let line = message.trim_end().lines().nth_back(1);
        if let Some(json) = line.and_then(|line| line.strip_prefix(DATES)) {
            let (decided_s, dates): CommitDates = parse_message(name, json)?;
            commit.decided_s = decided_s;
            commit.state.set_intent_dates(&dates);
        }
        Ok(commit)
    }
}

/// Searches the history of the scope's fence, from the commit `tip`, for the details of the push
/// that made `revision`. Returns `None` if none were recorded, as with a pusher that uses fence
/// format 4.
pub(crate) async fn recorded_details(
    git: &Git,
    scope: &Scope,
    tip: &str,
    revision: u64,
) -> Result<Option<PushDetails>, RepositoryError> {
    let start = format!("{DETAILS}{revision} ");
    let pattern = format!("--grep=^{start}");
    let search = [
        "rev-list",
        "-1",
        "--encoding=UTF-8",
        "--format=%B",
        &pattern,
        tip,
        "--",
    ];
    let message = git.text(&search, "").await?;
    let json = message.lines().find_map(|line| line.strip_prefix(&start));
    json.map(|json| parse_message(&fence_ref(scope), json))
        .transpose()
}

/// Builds a commit message: a subject for people, and one line of JSON. The JSON is printable
/// ASCII, because git rewrites some other characters.
pub(crate) fn commit_message(subject: &str, value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    let units = json.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    });
    format!(
        "{}\n\n{}\n",
        subject.escape_debug(),
        units.into_iter().collect::<String>()
    )
}

/// Parses the last line of a commit of the ref `name`.
pub(crate) fn parse_message<T: serde::de::DeserializeOwned>(
    name: &str,
    message: &str,
) -> Result<T, RepositoryError> {
    let line = message.trim_end().lines().next_back().unwrap_or_default();
    document::parse(line.as_bytes()).map_err(|source| RepositoryError::MalformedCommit {
        name: name.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_of_a_commit_is_printable_ascii_and_keeps_its_value() {
        let text = "a ~\n\u{7f}\u{9b}é\u{202e}😀";
        let message = commit_message("subject", &text);
        let json = r#""a ~\n\u007f\u009b\u00e9\u202e\ud83d\ude00""#;
        assert_eq!(message, format!("subject\n\n{json}\n"));
        assert_eq!(parse_message::<String>("ref", &message).unwrap(), text);
    }
}
