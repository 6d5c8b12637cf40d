//! Which remote a push goes to, and what its fence is.

use epoch_core::{PayloadDigest, Scope};
use epoch_guard::document::{FenceDocument, Retention};

use super::error::PushError;
use crate::git::fence::{FENCE_REFS, FencePast, FenceVersion, fence_ref, notice_ref};
use crate::git::plan::PlanError;
use crate::git::program;
use crate::git::records::{Form, Record, read_record};
use crate::git::repository::Git;
use crate::git::retention::{self, RETENTION_REF};
use crate::git::settings::{GUARD_REF, HookSettings};

/// A fetch that changes only the given refs, whatever the user's settings.
const FETCH: &str = "fetch --quiet --prune --no-prune-tags --no-tags --refmap= --no-write-fetch-head \
                     --no-recurse-submodules --no-auto-gc --no-write-commit-graph --";

#[derive(Debug)]
pub(super) struct GitRemote<'a> {
    pub(super) git: &'a Git,
    /// The remote's name or URL, for `git push`.
    pub(super) name: String,
    /// The remote's name or URL, for `git fetch`.
    source: String,
    /// The prefix of the local copies of the remote's refs.
    copies: String,
    scope: Scope,
}

/// A remote's refs at one moment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RemoteFence {
    pub(super) tip: FenceTip,
    pub(super) notice: FenceTip,
    /// The hook's settings, if the server has the hook.
    pub(super) hook: Option<HookSettings>,
    pub(super) retention: Retention,
}

/// A ref's latest version.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FenceTip {
    pub(super) id: Option<String>,
    pub(super) state: Option<FenceDocument>,
    /// The past of the next version, which includes this one.
    pub(super) past: FencePast,
    /// Whether this is a fence that only its owner may turn into a tag. A probe holds no fence, so
    /// any pusher may replace it.
    pub(super) is_unconverted: bool,
}

impl RemoteFence {
    pub(super) fn id(&self) -> Option<&str> {
        self.tip.id.as_deref()
    }

    pub(super) fn state(&self) -> Option<&FenceDocument> {
        self.tip.state.as_ref()
    }
}

/// The names of one server.
#[derive(Debug)]
pub(crate) struct RemoteAddress {
    /// The name or URL for `git push`.
    pub(crate) name: String,
    /// The name or URL for `git fetch`.
    pub(crate) source: String,
    url: String,
}

impl RemoteAddress {
    /// Resolves the given remote. The default is the one that `git push` would use.
    pub(crate) fn new(git: &Git, given: Option<&str>) -> Result<Self, PlanError> {
        let name = given
            .or(git.branch_setting("pushremote"))
            .or(git.value("remote.pushdefault"));
        let name = name.unwrap_or(git.upstream_remote());
        let urls = |kind| git.values(&format!("remote.{name}.{kind}"));
        let (url, push_url) = match (&urls("pushurl")[..], &urls("url")[..]) {
            (&[url], _) => (url, Some(url.to_owned())),
            ([], &[url]) => (url, rewritten_for_push(git, url)),
            ([], []) => (name, rewritten_for_push(git, name)),
            _ => {
                let remote = name.to_owned();
                return Err(PlanError::SeveralUrls { remote });
            }
        };
        Ok(Self {
            name: name.to_owned(),
            url: push_url.clone().unwrap_or(url.to_owned()),
            source: push_url.unwrap_or(name.to_owned()),
        })
    }
}

impl<'a> GitRemote<'a> {
    pub(super) fn new(git: &'a Git, given: Option<&str>, scope: &Scope) -> Result<Self, PlanError> {
        let RemoteAddress { name, source, url } = RemoteAddress::new(git, given)?;
        let server = PayloadDigest::of(url.as_bytes());
        Ok(Self {
            git,
            name,
            source,
            copies: format!("refs/epoch-seen/{}/", hex::encode(&server.0[..6])),
            scope: scope.clone(),
        })
    }

    fn names(&self) -> [String; 4] {
        [
            fence_ref(&self.scope),
            notice_ref(&self.scope),
            GUARD_REF.to_owned(),
            RETENTION_REF.to_owned(),
        ]
    }

    fn copy_of(&self, name: &str) -> String {
        name.replacen(FENCE_REFS, &self.copies, 1)
    }

    /// The remote's fence as this clone last saw it.
    pub(super) async fn last_seen(&self) -> Result<RemoteFence, PushError> {
        let [fence, notice, guard, retention] = self.names().map(|name| self.copy_of(&name));
        let format =
            "--format=%(refname)%00%(objectname)%00%(objecttype)%00%(type)%00%(contents)%00";
        let found = self
            .git
            .text(
                &["for-each-ref", format, &fence, &notice, &guard, &retention],
                "",
            )
            .await?;
        let mut seen = RemoteFence::default();
        let fields: Vec<_> = found.split('\0').collect();
        for [name, id, kind, target, message] in fields.as_chunks().0 {
            self.add(&mut seen, name, &Record::new(id, kind, target, message))?;
        }
        Ok(seen)
    }

    /// Returns a fetch refspec that makes `git push` update the local copies of the fence refs by
    /// itself. Returns `None` unless the remote has only ordinary fetch refspecs, because git uses
    /// only the first refspec that matches.
    pub(super) fn tracking(&self) -> Option<String> {
        let own = self.git.values(&format!("remote.{}.fetch", self.name));
        let is_ordinary = !own.is_empty()
            && own
                .iter()
                .all(|refspec| refspec.starts_with("+refs/heads/"));
        is_ordinary.then(|| format!("+{FENCE_REFS}*:{}*", self.copies))
    }

    /// Updates the local copy of the fence, which saves the next push a fetch.
    pub(super) async fn remember(&self, id: &str) {
        if self.tracking().is_some() {
            return;
        }
        let copy = self.copy_of(&fence_ref(&self.scope));
        drop(self.git.text(&["update-ref", &copy, id], "").await);
    }

    pub(super) async fn fetch(&self) -> Result<RemoteFence, PushError> {
        let fence = fence_ref(&self.scope);
        let mut command = self.git.command(&FETCH.split(' ').collect::<Vec<_>>());
        // Fetch by patterns, because a missing ref is otherwise an error. The two patterns also
        // cover the notice and the retention.
        let refspecs = [&*fence, GUARD_REF].map(|name| format!("+{name}*:{}*", self.copy_of(name)));
        command.arg(&self.source).args(refspecs);
        let fetched = program::run(command, "", None).await?;
        if fetched.succeeded {
            return self.last_seen().await;
        }
        if !fetched.stderr.contains(&self.copies) && !fetched.stderr.contains("cannot lock") {
            return Err(PushError::UnreadableFence {
                stderr: fetched.message(),
                is_final: fetched.is_final(),
            });
        }
        // Another git in this clone has locked the local copy, and may be paused or dead. Fetch
        // without storing the refs.
        let mut seen = RemoteFence::default();
        for name in self.names() {
            if let Some(id) = self.fetch_one(&name).await? {
                self.add(&mut seen, &name, &read_record(self.git, &id).await?)?;
            }
        }
        Ok(seen)
    }

    /// Fetches a ref's object without storing the ref.
    pub(super) async fn fetch_one(&self, name: &str) -> Result<Option<String>, PushError> {
        let listed = self
            .git
            .text(&["ls-remote", "--", &self.source, name], "")
            .await?;
        let id = listed
            .lines()
            .find_map(|line| line.strip_suffix(name)?.strip_suffix('\t'));
        if id.is_some() {
            let fetch: Vec<_> = FETCH.split(' ').chain([&*self.source, name]).collect();
            self.git.text(&fetch, "").await?;
        }
        Ok(id.map(str::to_owned))
    }

    fn add(&self, seen: &mut RemoteFence, name: &str, record: &Record) -> Result<(), PushError> {
        let message = record.message.as_str();
        let tip = match name.rsplit(['/', '-']).next() {
            Some("guard") => {
                seen.hook = Some(HookSettings::parse(message)?);
                return Ok(());
            }
            Some("retention") => {
                seen.retention = retention::parse(Some(message))?;
                return Ok(());
            }
            Some("notice") => &mut seen.notice,
            _ => &mut seen.tip,
        };
        tip.id = Some(record.id.clone());
        tip.state = FenceVersion::state(&self.scope, message)?;
        tip.past = FencePast::including(record);
        tip.is_unconverted = record.form == Form::Commit && tip.state.is_some();
        Ok(())
    }

    /// Whether this commit is `tip` or one of its ancestors.
    pub(super) async fn contains(
        &self,
        tip: Option<&str>,
        commit: &str,
    ) -> Result<bool, PushError> {
        let Some(tip) = tip else {
            return Ok(false);
        };
        let asked = self
            .git
            .command(&["merge-base", "--is-ancestor", "--", commit, tip]);
        Ok(program::run(asked, "", None).await?.succeeded)
    }
}

/// Applies the longest `url.BASE.pushInsteadOf` that matches.
fn rewritten_for_push(git: &Git, url: &str) -> Option<String> {
    let matches = git.settings().filter_map(|(name, prefix)| {
        Some((
            name.strip_circumfix("url.", ".pushinsteadof")?,
            url.strip_prefix(prefix)?,
        ))
    });
    matches
        .min_by_key(|(_, rest)| rest.len())
        .map(|(base, rest)| format!("{base}{rest}"))
}
