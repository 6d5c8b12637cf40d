//! The hook's settings and trust state are stored as a commit of [`GUARD_REF`], so git replaces
//! them atomically. By fetching that ref, a pusher also learns that the server wants a certificate,
//! and which trust bundles the server lacks.

use std::collections::BTreeMap;

use epoch_core::{Pin, Pins, Scope, Trust, Verifier};
use serde::{Deserialize, Serialize};

use crate::git::error::RepositoryError;
use crate::git::fence::{parse_message, record_message};
use crate::git::records::write_commit;
use crate::git::repository::Git;

pub(crate) const GUARD_REF: &str = "refs/x-epoch/guard";
/// The repository's setting that lists the dropped pins, the pin in use, and the next ones. The list
/// is not in [`GUARD_REF`], because pushers of 0.2.0 refuse settings that they do not know.
pub(crate) const PINS_SETTING: &str = "epoch.pins";

/// Which branches the hook protects, and whose certificates it accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HookSettings {
    /// The trusted cluster and its root key, as the text of a [`Pin`].
    pub(crate) pin: String,
    /// The scope for each protected branch. A `*` at the end of the branch matches any text, and
    /// that text replaces a `*` in the scope.
    pub(crate) branches: BTreeMap<String, String>,
    /// The audience that certificates must name.
    pub(crate) audience: Option<String>,
    /// How many different nodes must have signed a certificate.
    pub(crate) signatures: u8,
    /// The stored form of [`Trust`].
    pub(crate) trust: String,
}

pub(crate) fn listed_pins(git: &Git) -> Option<Pins> {
    git.value(PINS_SETTING)?.parse().ok()
}

impl HookSettings {
    pub(crate) fn parse(message: &str) -> Result<Self, RepositoryError> {
        parse_message(GUARD_REF, message)
    }

    /// Stores the settings, if the ref is still at `parent`.
    pub(crate) async fn store(
        &self,
        git: &Git,
        parent: Option<&str>,
    ) -> Result<(), RepositoryError> {
        let commit =
            write_commit(git, parent, &record_message("settings of the guard", self)).await?;
        git.text(
            &["update-ref", GUARD_REF, &commit, parent.unwrap_or_default()],
            "",
        )
        .await
        .map(drop)
    }

    pub(crate) fn trust(&self) -> Result<Trust, RepositoryError> {
        let name = GUARD_REF;
        let pin = self
            .pin
            .parse::<Pin>()
            .map_err(|source| RepositoryError::DamagedPin { name, source })?;
        Trust::from_json(pin, self.trust.as_bytes())
            .map_err(|source| RepositoryError::DamagedTrust { name, source })
    }

    /// Like [`trust`](Self::trust), with the pins that the server's repository lists after the one
    /// in use.
    pub(crate) fn trust_with_next_pins(&self, git: &Git) -> Result<Trust, RepositoryError> {
        let trust = self.trust()?;
        let next = listed_pins(git).and_then(|listed| trust.pins().updated_by(&listed));
        Ok(next.into_iter().fold(trust, Trust::repinned))
    }

    /// Stores `trust`, and the pin that it uses.
    pub(crate) fn set_trust(&mut self, trust: &Trust) {
        self.pin = trust.pin().to_string();
        self.trust = trust.to_json();
    }

    pub(crate) fn verifier(&self, trust: Trust) -> Verifier {
        let verifier = Verifier::pinned(trust).with_signatures(self.signatures.into());
        self.audience.iter().fold(verifier, Verifier::with_audience)
    }

    /// Returns the scope that protects a ref. A rule for the exact branch name takes precedence.
    /// Otherwise the longest matching pattern applies.
    pub(crate) fn scope_of(&self, name: &str) -> Result<Option<Scope>, RepositoryError> {
        let Some(branch) = name.strip_prefix("refs/heads/") else {
            return Ok(None);
        };
        let patterns = self.branches.iter().filter_map(|(pattern, scope)| {
            Some((branch.strip_prefix(pattern.strip_suffix('*')?)?, scope))
        });
        let longest = patterns
            .min_by_key(|(rest, _)| rest.len())
            .map(|(rest, scope)| scope.replacen('*', rest, 1));
        let scope = self.branches.get(branch).cloned().or(longest);
        scope
            .map(Scope::try_from)
            .transpose()
            .map_err(|source| RepositoryError::InvalidScope {
                name: name.to_owned(),
                source,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exact_rule_wins_and_then_the_longest() {
        let rules = [("a/*", "any/*"), ("a/b*", "one"), ("a/b", "exact")];
        let branches = rules
            .map(|(branch, scope)| (branch.to_owned(), scope.to_owned()))
            .into();
        let settings = HookSettings {
            branches,
            ..HookSettings::default()
        };
        let scope = |name: &str| settings.scope_of(name).map(|scope| scope.map(String::from));
        for (name, expected) in [
            ("refs/heads/a/b", Some("exact")),
            ("refs/heads/a/bc", Some("one")),
            ("refs/heads/a/x/y", Some("any/x/y")),
            ("refs/heads/ab", None),
            ("refs/tags/a/b", None),
        ] {
            assert_eq!(scope(name).unwrap().as_deref(), expected, "{name}");
        }
        assert!(scope(&format!("refs/heads/a/{}", "x".repeat(512))).is_err());
    }
}
