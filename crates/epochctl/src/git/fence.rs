//! Stores a scope's fence in git, as a ref. Each version of the fence is a [record](crate::git::records),
//! whose message has a subject, the [`FencePast`], a line of dates, and a line of JSON.

mod past;

use epoch_core::Scope;
use epoch_guard::document::{self, FenceDocument, IntentDates, stored_name};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(crate) use self::past::{DETAILS, FencePast, VERSIONS_MAX, height_text, parse_height};
use crate::git::error::RepositoryError;
use crate::git::records::{Record, write_tag};
use crate::git::repository::Git;

/// The prefix of all refs of the guard.
///
/// The prefix sorts after `refs/heads` and `refs/tags` on purpose. A server updates a push's
/// existing refs in sorted order, and unlocks each ref once it is updated. So the fence stays
/// locked until the branches have moved, and no barrier can get in before them.
pub(crate) const FENCE_REFS: &str = "refs/x-epoch/";
const NOTICE_SUFFIX: &str = "-notice";
/// The last line of a probe's message. A probe is pushed as the first version of a fence ref, to
/// test that the server accepts the ref, and holds no fence.
const NO_FENCE: &str = "no fence yet";
/// The prefix of the line with the [`VersionDates`].
const DATES: &str = "dates ";
/// The start of a line that follows the message in a tag. Pushers of 0.2.0 cannot extend a
/// tag. They parse this line as the fence, and their error quotes its unknown field.
const FOR_OLD_PUSHERS: &str = "{\"this fence needs epochctl ";

/// Writes a version of a fence, or a probe, as a tag. Returns its id.
pub(crate) async fn write_fence(git: &Git, message: &str) -> Result<String, RepositoryError> {
    let step = r#"(upgrade step \"Convert the git fences\" in the changelog of 0.3.0)"#;
    let text = format!("{message}{FOR_OLD_PUSHERS}0.3.0 or later {step}\":0}}\n");
    write_tag(git, &text).await
}

/// Returns a message without the line that [`write_fence`] adds.
fn own_part(message: &str) -> &str {
    let message = message.trim_end();
    match message.rsplit_once('\n') {
        Some((own, last)) if last.starts_with(FOR_OLD_PUSHERS) => own,
        _ => message,
    }
}

/// Builds the message of a probe. Each message is unique, so a probe that is created after a prune
/// differs from the earlier probe. A push that was decided on the earlier probe then fails.
pub(crate) fn probe_message() -> String {
    format!("{NO_FENCE}\n\n{}\n{NO_FENCE}\n", Uuid::new_v4())
}

pub(crate) fn is_probe(message: &str) -> bool {
    own_part(message).lines().next_back() == Some(NO_FENCE)
}

pub(crate) fn fence_ref(scope: &Scope) -> String {
    format!("{FENCE_REFS}{}", stored_name(scope))
}

/// Returns the name of the scope's [notice](document). The notice is a second fence ref, which only
/// barriers move.
pub(crate) fn notice_ref(scope: &Scope) -> String {
    format!("{}{NOTICE_SUFFIX}", fence_ref(scope))
}

/// One version of a fence. It never contains the certificate, because any reader could then use
/// the certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FenceVersion {
    pub(crate) state: FenceDocument,
    /// The pushed refs, as the pusher states them. The list is empty for a barrier.
    pub(crate) refs: Vec<String>,
    /// A random id that makes each version unique. This matters because git skips the
    /// `--force-with-lease` check if the ref already has the pushed value.
    id: Uuid,
    /// The pusher's clock when it decided, so that the hook can repeat the decision. A fence that was
    /// stored in format 3 may lack this time.
    #[serde(skip)]
    pub(crate) decided_s: Option<u64>,
}

/// The time of the decision, and the dates of the latest intents.
type VersionDates = (Option<u64>, IntentDates);

impl FenceVersion {
    pub(crate) fn new(state: FenceDocument, refs: Vec<String>, decided_s: u64) -> Self {
        Self {
            state,
            refs,
            id: Uuid::new_v4(),
            decided_s: Some(decided_s),
        }
    }

    pub(crate) fn message(&self, past: &FencePast) -> String {
        let fence = self.state.fence();
        let holder = fence
            .grant
            .as_ref()
            .map_or("a revoke", |grant| grant.holder.as_str());
        let deed = match self.refs.is_empty() {
            true => "raised the fence".to_owned(),
            false => format!("pushed {}", self.refs.join(" ")),
        };
        self.message_about(&format!("{holder} {deed}"), past)
    }

    pub(crate) fn message_about(&self, event: &str, past: &FencePast) -> String {
        let state = &self.state;
        let subject = format!(
            "epoch {}, revision {}: {event}",
            state.fence().epoch,
            state.revision
        );
        let dates = serde_json::json!([self.decided_s, state.intent_dates()]);
        let lines = format!("\n\n{}{DATES}{dates}\n", past.lines(state));
        record_message(&subject, self).replacen("\n\n", &lines, 1)
    }

    /// The fence in a message of this scope's ref.
    pub(crate) fn state(
        scope: &Scope,
        message: &str,
    ) -> Result<Option<FenceDocument>, RepositoryError> {
        if is_probe(message) {
            return Ok(None);
        }
        Ok(Some(Self::parse(scope, message)?.state))
    }

    /// Parses a message of this scope's ref.
    pub(crate) fn parse(scope: &Scope, message: &str) -> Result<Self, RepositoryError> {
        Self::parse_in(&fence_ref(scope), message)
    }

    /// Parses a message of the fence or notice `name`.
    pub(crate) fn parse_in(name: &str, message: &str) -> Result<Self, RepositoryError> {
        let message = own_part(message);
        let mut version: Self = parse_message(name, message)?;
        if fence_ref(&version.state.scope) != name.trim_suffix(NOTICE_SUFFIX) {
            return Err(RepositoryError::OtherScope {
                name: name.to_owned(),
                scope: version.state.scope,
            });
        }
        let line = message.lines().nth_back(1);
        if let Some(json) = line.and_then(|line| line.strip_prefix(DATES)) {
            let (decided_s, dates): VersionDates = parse_message(name, json)?;
            version.decided_s = decided_s;
            version.state.set_intent_dates(&dates);
        }
        Ok(version)
    }
}

/// Builds a record's message: a subject for people, and one line of JSON. The JSON is printable
/// ASCII, because git rewrites some other characters.
pub(crate) fn record_message(subject: &str, value: &impl Serialize) -> String {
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

/// Parses the last line of a message of the ref `name`.
pub(crate) fn parse_message<T: serde::de::DeserializeOwned>(
    name: &str,
    message: &str,
) -> Result<T, RepositoryError> {
    let line = message.trim_end().lines().next_back().unwrap_or_default();
    document::parse(line.as_bytes()).map_err(|source| RepositoryError::MalformedRecord {
        name: name.to_owned(),
        source,
    })
}

/// The fuzz target of a fence's message. Returns whether the message has a fence.
///
/// # Panics
/// Panics if the next version loses the fence or its past.
#[doc(hidden)]
#[must_use]
pub fn fuzz_fence(message: &str) -> bool {
    let past = FencePast::including(&Record::new("id", "tag", "blob", message));
    let Ok(version) = parse_message::<FenceVersion>("ref", own_part(message)) else {
        return false;
    };
    let scope = &version.state.scope;
    let Ok(version) = FenceVersion::parse(scope, message) else {
        return false;
    };
    let next = version.message(&past);
    assert!(FencePast::stated_in(&next).agrees_with(&past));
    assert_eq!(FenceVersion::parse(scope, &next).ok(), Some(version));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_of_a_record_is_printable_ascii_and_keeps_its_value() {
        let text = "a ~\n\u{7f}\u{9b}é\u{202e}😀";
        let message = record_message("subject", &text);
        let json = r#""a ~\n\u007f\u009b\u00e9\u202e\ud83d\ude00""#;
        assert_eq!(message, format!("subject\n\n{json}\n"));
        assert_eq!(parse_message::<String>("ref", &message).unwrap(), text);
    }
}
