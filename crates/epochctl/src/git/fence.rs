//! A scope's fence in git: a ref whose commits have no files, and the fence as their message.

use epoch_core::Scope;
use epoch_guard::document::{self, FenceDocument, stored_name};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::escape;
use crate::exit::{CliError, CliResult};

/// It sorts after `refs/heads` and `refs/tags`. A server commits a push's existing refs in that order, and
/// unlocks each as it goes, so no barrier can pass a branch that is still to be moved.
pub(super) const FENCE_REFS: &str = "refs/x-epoch/";
/// The message of a fence ref's first commit, if that only tests the server.
pub(super) const SEED: &str = "no fence yet\n";

pub(super) fn fence_ref(scope: &Scope) -> String {
    format!("{FENCE_REFS}{}", stored_name(scope))
}

/// The scope's [notice](document): a second fence ref, which only barriers move.
pub(super) fn notice_ref(scope: &Scope) -> String {
    format!("{}-notice", fence_ref(scope))
}

/// One commit of a fence ref. It never has the certificate, which any reader could then present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FenceEntry {
    pub(super) state: FenceDocument,
    /// The pushed refs, as the pusher states them. None for a barrier.
    pub(super) refs: Vec<String>,
    /// Makes each commit new. Git checks no lease on a ref that has the pushed value already.
    id: Uuid,
}

impl FenceEntry {
    pub(super) fn new(state: FenceDocument, refs: Vec<String>) -> Self {
        Self {
            state,
            refs,
            id: Uuid::new_v4(),
        }
    }

    pub(super) fn message(&self) -> String {
        let fence = self.state.fence();
        let holder = fence
            .grant
            .as_ref()
            .map_or("a revoke", |it| it.holder.as_str());
        let deed = match self.refs.is_empty() {
            true => "raised the fence".to_owned(),
            false => format!("pushed {}", self.refs.join(" ")),
        };
        let subject = format!(
            "epoch {}, revision {}: {holder} {deed}",
            fence.epoch, self.state.revision
        );
        commit_message(&subject, self)
    }

    /// The fence in a commit of this scope's ref.
    pub(super) fn state(scope: &Scope, message: &str) -> CliResult<Option<FenceDocument>> {
        let is_seed = message.trim_end().lines().next_back() == Some(SEED.trim_end());
        (!is_seed)
            .then(|| Ok(Self::parse(scope, message)?.state))
            .transpose()
    }

    /// Parses a commit of this scope's ref.
    pub(super) fn parse(scope: &Scope, message: &str) -> CliResult<Self> {
        let name = fence_ref(scope);
        let entry: Self = parse_message(&name, message)?;
        match &entry.state.scope {
            found if found == scope => Ok(entry),
            found => Err(damaged(
                &name,
                &format!("it belongs to the scope {found:?}"),
            )),
        }
    }
}

/// A subject for people, and one line of JSON. It is ASCII, because git rewrites some other characters.
pub(super) fn commit_message(subject: &str, value: &impl Serialize) -> String {
    let json = escape::json(&serde_json::to_string(value).unwrap_or_default());
    let units = json.encode_utf16().map(|unit| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    });
    format!(
        "{}\n\n{}\n",
        subject.escape_debug(),
        String::from_iter(units)
    )
}

/// Parses the last line of a commit of the ref `name`.
pub(super) fn parse_message<T: serde::de::DeserializeOwned>(
    name: &str,
    message: &str,
) -> CliResult<T> {
    let line = message.trim_end().lines().next_back().unwrap_or_default();
    document::parse(line.as_bytes()).map_err(|error| damaged(name, &error.to_string()))
}

fn damaged(name: &str, detail: &str) -> CliError {
    let next_step = "restore that ref on the server, or upgrade if a newer epochctl wrote it";
    CliError::local(format!("{name} cannot be used: {detail}"), next_step)
}
