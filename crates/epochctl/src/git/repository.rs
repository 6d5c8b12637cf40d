//! A repository: its folders, its settings, and commands in it.

use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::git::error::RepositoryError;
use crate::git::program::run;

/// A git repository. The default value stands for the current repository, with no settings read
/// yet.
#[derive(Debug, Default)]
pub(crate) struct Git {
    git_dir: Option<PathBuf>,
    config: Vec<(String, String)>,
    /// The folder that all worktrees share.
    pub(crate) common: PathBuf,
    pub(crate) hooks: PathBuf,
    /// The branch that is checked out, if it has a commit.
    pub(crate) branch: Option<String>,
}

impl Git {
    /// Reads the settings of the repository in `git_dir`, or else of the current one.
    pub(crate) async fn open(git_dir: Option<&Path>) -> Result<Self, RepositoryError> {
        let mut git = Self {
            git_dir: git_dir.map(Path::to_owned),
            ..Self::default()
        };
        let facts = "rev-parse --path-format=absolute --git-common-dir --git-path hooks \
                     --symbolic-full-name --revs-only HEAD";
        let facts: Vec<_> = facts.split(' ').collect();
        let (config, facts) = tokio::try_join!(
            git.text(&["config", "--list", "-z"], ""),
            git.text(&facts, "")
        )?;
        let settings = config
            .split_terminator('\0')
            .map(|setting| setting.split_once('\n').unwrap_or((setting, "true")));
        git.config = settings
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let mut lines = facts.lines();
        let mut next = || lines.next().unwrap_or_default();
        git.common = next().into();
        git.hooks = next().into();
        git.branch = next().strip_prefix("refs/heads/").map(str::to_owned);
        match git.common.is_absolute() {
            true => Ok(git),
            false => Err(RepositoryError::GitTooOld),
        }
    }

    /// Creates a bare repository. `hash` is `sha1` or `sha256`.
    pub(crate) async fn create(folder: &Path, hash: &str) -> Result<Self, RepositoryError> {
        let git = Self {
            git_dir: Some(folder.to_owned()),
            ..Self::default()
        };
        git.text(
            &[
                "init",
                "--bare",
                "--quiet",
                "--template=",
                "--object-format",
                hash,
            ],
            "",
        )
        .await?;
        Self::open(Some(folder)).await
    }

    /// All settings. The first and last parts of their names are in lower case.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&str, &str)> {
        self.config.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(crate) fn values(&self, name: &str) -> Vec<&str> {
        self.settings()
            .filter_map(|(found, value)| (found == name).then_some(value))
            .collect()
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.values(name).pop()
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        let value = self.value(name).unwrap_or_default().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "false" | "no" | "off" | "0")
    }

    /// A setting of the current branch.
    pub(crate) fn branch_setting(&self, name: &str) -> Option<&str> {
        self.value(&format!("branch.{}.{name}", self.branch.as_ref()?))
    }

    /// The remote that the current branch pulls from.
    pub(crate) fn upstream_remote(&self) -> &str {
        let names = self
            .settings()
            .filter_map(|(name, _)| name.strip_circumfix("remote.", ".url"));
        self.branch_setting("remote")
            .unwrap_or(match names.into_iter().collect::<Vec<_>>()[..] {
                [only] => only,
                _ => "origin",
            })
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("git");
        // Force English, because git's messages are matched. Ignore refs/replace, which could make
        // a fence read as an earlier one.
        command
            .env("LANGUAGE", "en")
            .env("GIT_NO_REPLACE_OBJECTS", "1");
        command.envs(self.git_dir.iter().map(|folder| ("GIT_DIR", folder)));
        command.args(arguments);
        command
    }

    /// The output of a command that must succeed.
    pub(crate) async fn text(
        &self,
        arguments: &[&str],
        input: &str,
    ) -> Result<String, RepositoryError> {
        run(self.command(arguments), input, None).await?.text()
    }
}

/// Whether this message from git says that there is no repository, or that the remote uses another
/// hash function. A barrier can then be raised from an [empty repository](Git::create).
pub(crate) fn needs_other_repository(message: &str) -> bool {
    let causes = [
        "git failed: fatal: not a git repository",
        "mismatched algorithms",
        "hash algorithm",
    ];
    causes.iter().any(|cause| message.contains(cause))
}
