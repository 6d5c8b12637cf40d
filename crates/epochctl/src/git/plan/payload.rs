//! Defines when two pushes count as the same action.
//!
//! Invariant: the payload's text never changes, or stored intents would no longer replay, and
//! pushers of 0.2.0 would not replay new ones. Everything else that affects what a push does is in its
//! [`PushDetails`].

use std::collections::BTreeSet;

use epoch_core::PayloadDigest;
use serde::{Deserialize, Serialize};

use super::PushPlan;
use super::targets::{configured_targets, is_configured_forced, sides};
use crate::git::error::RepositoryError;
use crate::git::repository::Git;

/// Digests of the effects of a push that its payload does not cover. A field is `None` if the push
/// has no effect of that kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PushDetails {
    /// A digest that covers which refs are forced, and what is sent to the server besides the refs.
    pub(crate) manner: Option<String>,
    /// The digest of the refs that the payload does not name. These are the refs that a pattern, a
    /// setting or a tag's short name expands to.
    pub(crate) names: Option<String>,
    /// The digest of the [options with which git adds refs](PushPlan::widening_options), and of the
    /// tags that it chooses from. Another clone can have other tags, and still push the same refs.
    pub(crate) widening: Option<String>,
}

impl PushPlan {
    /// Returns the digest of the push's payload. The payload lists each target ref with its commit.
    /// It does not depend on local ref names, so a retry from another clone has the same digest.
    pub(crate) async fn payload(&self, git: &Git) -> Result<PayloadDigest, RepositoryError> {
        let mut payload = String::new();
        for refspec in &self.refspecs {
            let (source, target) = payload_sides(git, refspec);
            let commits = match source {
                source if source.is_empty() || source.starts_with('^') => String::new(),
                source if source.contains('*') => {
                    git.text(&["rev-parse", &format!("--glob={source}")], "")
                        .await?
                }
                source => {
                    git.text(&["cat-file", "--batch-check=%(objectname)"], source)
                        .await?
                }
            };
            payload += &format!("{commits} {target}\n");
        }
        Ok(PayloadDigest::of(payload.as_bytes()))
    }

    pub(crate) async fn details(
        &self,
        git: &Git,
        remote: &str,
    ) -> Result<PushDetails, RepositoryError> {
        let format = "--format=%(objectname) %(refname)";
        let tags = git.text(&["for-each-ref", format, "refs/tags"], "").await?;
        let widening = self.widening_options(git);
        let followed = widening.contains(&"--follow-tags").then_some(&*tags);
        Ok(PushDetails {
            manner: digest(self.manner(git, remote)),
            names: digest(self.names(git, remote, &tags).await?),
            widening: digest(followed.into_iter().chain(widening)),
        })
    }

    /// Describes how the refs are pushed. A lease's expected commit is left out, because a retry
    /// may have fetched since.
    fn manner(&self, git: &Git, remote: &str) -> Vec<String> {
        let mut options = self.options.iter();
        let has_lease = options.any(|option| option.starts_with("--force-with-lease"));
        let mut lines = Vec::new();
        for refspec in &self.refspecs {
            if has_lease
                || refspec.starts_with('+')
                || !refspec.contains(':') && is_configured_forced(git, remote, refspec)
            {
                lines.push(format!("force {}", payload_sides(git, refspec).1));
            }
        }
        // As in git, `-o` replaces the configured options, and an empty one drops those before it.
        let for_server = match self.for_server.is_empty() {
            true => git.values("push.pushoption"),
            false => self.for_server.iter().map(String::as_str).collect(),
        };
        let sent = for_server.rsplit(|option| option.is_empty()).next();
        let sent = sent.unwrap_or_default().iter();
        lines.extend(sent.map(|option| format!("option {option}")));
        lines.extend(self.is_signed(git).then(|| "signed".to_owned()));
        lines
    }

    fn is_signed(&self, git: &Git) -> bool {
        let mut options = self.options.iter();
        match options.rfind(|option| option.starts_with("--signed")) {
            Some(option) => !matches!(
                option.trim_start_matches("--signed"),
                "=false" | "=no" | "=off" | "=0"
            ),
            None => git.is_true("push.gpgsign") && !self.has("--no-signed"),
        }
    }

    async fn names(
        &self,
        git: &Git,
        remote: &str,
        tags: &str,
    ) -> Result<BTreeSet<String>, RepositoryError> {
        let mut lines = BTreeSet::new();
        for refspec in &self.refspecs {
            let (source, target) = payload_sides(git, refspec);
            if source.starts_with('^') {
                continue;
            }
            if source.contains('*') {
                let pattern = format!("--glob={source}");
                let matched = git.text(&["rev-parse", "--symbolic", &pattern], "").await?;
                lines.insert(format!("{source} is {matched}"));
                continue;
            }
            let as_tag = format!(" refs/tags/{target}");
            if source == target && tags.lines().any(|tag| tag.ends_with(&as_tag)) {
                lines.insert(format!("{target} is a tag"));
            }
            if !refspec.contains(':') {
                for mapped in configured_targets(git, remote, refspec) {
                    if mapped.trim_start_matches("refs/heads/") != target {
                        lines.insert(format!("{target} goes to {mapped}"));
                    }
                }
            }
        }
        Ok(lines)
    }
}

/// A refspec's source, and its target without `refs/heads/`.
fn payload_sides<'a>(git: &'a Git, refspec: &'a str) -> (&'a str, &'a str) {
    match sides(refspec) {
        ("", "") => ("refs/heads/*", ""),
        (source, "HEAD" | "@") => (source, git.branch.as_deref().unwrap_or_default()),
        (source, target) => (source, target.trim_start_matches("refs/heads/")),
    }
}

/// Returns the digest of the items. They are separated by NUL, because no setting or argument can
/// contain that character.
fn digest(items: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
    let mut text = String::new();
    for item in items {
        text.extend([item.as_ref(), "\0"]);
    }
    (!text.is_empty()).then(|| hex::encode(PayloadDigest::of(text.as_bytes()).0))
}
