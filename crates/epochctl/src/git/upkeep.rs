//! The owner's commands. This file lists and changes the guard's refs: in the server's folder, or by
//! fetch and push.

mod by_push;
mod convert;
mod error;
mod fences;
mod prune;
mod repair;
mod retention;

use std::collections::BTreeMap;
use std::path::Path;

pub(crate) use self::convert::Converted;
pub(crate) use self::error::UpkeepError;
use crate::git::error::RepositoryError;
use crate::git::fence::FENCE_REFS;
use crate::git::install;
use crate::git::push::RemoteAddress;
use crate::git::repository::Git;
use crate::git::settings::GUARD_REF;

/// How many records are in memory at once.
const BATCH_RECORDS: usize = 1_000;
/// The most tries of a change that another command or an old worker keeps overtaking.
const TRIES_MAX: u64 = 10;
/// The most refs in one transaction. Each transaction rewrites the server's list of all refs.
const TRANSACTION_REFS_MAX: usize = 10_000;
/// The most refs in one push. Each ref takes about 250 bytes of the command line.
const PUSH_REFS_MAX: usize = 2_000;
/// A fetch that changes no ref of the clone, whatever the clone's settings.
const FETCH: &str = "fetch --quiet --no-prune --no-tags --refmap= --no-write-fetch-head \
                     --no-recurse-submodules --no-auto-gc --no-write-commit-graph --stdin --";

/// Maps the name of each ref to its object.
type ListedRefs = BTreeMap<String, String>;

/// A change of one ref, which applies only if the ref is still at `old`. `None` stands for a
/// missing ref.
#[derive(Debug, Clone)]
struct RefChange {
    name: String,
    old: Option<String>,
    new: Option<String>,
}

/// The repository that has the fences, opened for an operator's commands.
#[derive(Debug)]
pub(crate) struct FenceRepository {
    git: Git,
    /// The repository's address, or `None` if `git` is that repository itself.
    remote: Option<RemoteAddress>,
}

impl FenceRepository {
    /// Opens the repository. `given` is tried as a remote of the current clone, then as a folder,
    /// then as a URL.
    pub(crate) async fn open(given: Option<&str>) -> Result<Self, UpkeepError> {
        let clone = Git::open(None).await;
        let is_remote = |name| {
            clone
                .as_ref()
                .is_ok_and(|git| git.value(&format!("remote.{name}.url")).is_some())
        };
        if let Some(folder) = given.filter(|name| !is_remote(*name) && Path::new(name).is_dir()) {
            let git = install::open(Path::new(folder)).await?;
            return Ok(Self { git, remote: None });
        }
        let git = clone.map_err(UpkeepError::NoRepository)?;
        let remote = Some(RemoteAddress::new(&git, given)?);
        Ok(Self { git, remote })
    }

    /// Fails early if the change would be pushed to a server whose hook would refuse it. With the
    /// hook installed, such changes must be made directly in the server's folder.
    fn check_writable(&self, refs: &ListedRefs) -> Result<(), UpkeepError> {
        match self.remote.is_some() && refs.contains_key(GUARD_REF) {
            true => Err(UpkeepError::Guarded),
            false => Ok(()),
        }
    }

    async fn list(&self) -> Result<ListedRefs, RepositoryError> {
        let pattern = format!("{FENCE_REFS}*");
        let command: &[&str] = match &self.remote {
            // Without `--refs`, git lists each tag a second time, with the tag's blob.
            Some(remote) => &["ls-remote", "--refs", "--", &remote.source, &pattern],
            None => &[
                "for-each-ref",
                "--format=%(objectname)%09%(refname)",
                "--",
                &pattern,
            ],
        };
        let listed = self.git.text(command, "").await?;
        let refs = listed.lines().filter_map(|line| line.split_once('\t'));
        Ok(refs
            .map(|(id, name)| (name.to_owned(), id.to_owned()))
            .collect())
    }

    /// Makes these records readable.
    async fn fetch(&self, ids: &[&str]) -> Result<(), RepositoryError> {
        if let Some(remote) = self.remote.as_ref().filter(|_| !ids.is_empty()) {
            let command: Vec<_> = FETCH.split(' ').chain([&*remote.source]).collect();
            self.git.text(&command, &ids.join("\n")).await?;
        }
        Ok(())
    }

    /// Makes the changes in order. Returns the names of the refs that were skipped because they had
    /// moved.
    async fn change(&self, changes: &[RefChange]) -> Result<Vec<String>, RepositoryError> {
        let batch_refs = match self.remote {
            Some(_) => PUSH_REFS_MAX,
            None => TRANSACTION_REFS_MAX,
        };
        let mut moved = Vec::new();
        for batch in changes.chunks(batch_refs) {
            let mut due = batch.to_vec();
            // The loop ends, because each round has fewer changes than the one before.
            while !due.is_empty()
                && let Err(error) = self.change_atomically(&due).await
            {
                let now = self.list().await?;
                let count = due.len();
                for change in
                    due.extract_if(.., |change| now.get(&change.name) != change.old.as_ref())
                {
                    // The ref is no longer at its old value. If it is at the new value, this
                    // change succeeded and only its answer was lost. Otherwise someone else has
                    // moved the ref.
                    if now.get(&change.name) != change.new.as_ref() {
                        moved.push(change.name);
                    }
                }
                if due.len() == count {
                    return Err(error);
                }
            }
        }
        Ok(moved)
    }

    async fn change_atomically(&self, changes: &[RefChange]) -> Result<(), RepositoryError> {
        if let Some(remote) = &self.remote {
            self.fetch(
                &changes
                    .iter()
                    .filter_map(|change| change.old.as_deref())
                    .collect::<Vec<_>>(),
            )
            .await?;
            return by_push::change(&self.git, &remote.name, changes).await;
        }
        let lines = changes.iter().map(|RefChange { name, old, new }| {
            // An empty value stands for a missing ref.
            let [old, new] = [old, new].map(|id| id.as_deref().unwrap_or_default());
            format!("update {name} {new} {old}\n")
        });
        // With `start` and `commit`, git ids nothing if the input breaks off.
        let input = format!("start\n{}commit\n", lines.into_iter().collect::<String>());
        self.git
            .text(&["update-ref", "--no-deref", "--stdin"], &input)
            .await
            .map(drop)
    }
}
