//! Installs the hook in a repository on the server, changes its settings, and removes it.
//!
//! Git is configured to pass refs to the hook only after its script and settings exist, and that
//! configuration is removed before the settings are. In another order, an interrupted change would
//! leave a server that refuses every push.

mod error;
mod rule;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use epoch_core::{Pin, Pins, Trust};

pub(crate) use self::error::InstallError;
pub(crate) use self::rule::BranchRule;
use self::rule::branch_name;
use crate::git::remark::Remark;
use crate::git::repository::Git;
use crate::git::script;
use crate::git::settings::{GUARD_REF, HookSettings, PINS_SETTING, listed_pins};

/// The setting that lists the refs that git passes to the hook. If the hook is missing, git refuses
/// those refs.
const ROUTES: &str = "receive.procreceiverefs";
/// The prefixes of the refs that git passes to the hook. The hook must get all refs: if it refuses
/// a push that is not atomic, git still moves the refs that it did not pass to the hook. The first
/// prefix marks a guarded repository. One that an early release has guarded lists only the first two.
const ROUTED: [&str; 3] = ["refs/x-epoch", "refs/heads", "refs"];
const SCRIPT_HEAD: &str = "#!/bin/sh\n# Written by `epochctl guard git`.\n";

/// The changes to the hook's settings. Everything else stays. A first installation needs a pin and
/// a rule.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The cluster to trust.
    pub(crate) pins: Option<Pins>,
    /// Whether `pins` replace the installed ones, even if they have none in common.
    pub(crate) replace_pin: bool,
    /// Rules to add.
    pub(crate) protect: Vec<BranchRule>,
    /// The branches or patterns whose rules are dropped.
    pub(crate) unprotect: Vec<String>,
    /// The audience that certificates must name. An empty text removes that requirement.
    pub(crate) audience: Option<String>,
    /// How many different nodes must have signed. A first installation defaults to 1.
    pub(crate) signatures: Option<u8>,
}

/// An installation or a change that is prepared, but not yet written.
#[derive(Debug)]
pub(crate) struct Installation {
    git: Git,
    changes: Changes,
    /// The commit of [`GUARD_REF`].
    tip: Option<String>,
    installed: HookSettings,
    trust: Trust,
}

impl Installation {
    /// Checks that the repository can be guarded, and reads its present settings.
    pub(crate) async fn prepare(repository: &Path, changes: Changes) -> Result<Self, InstallError> {
        let git = open(repository).await?;
        check_guardable(&git)?;
        let format = "--format=%(objectname) %(contents)";
        let stored = git.text(&["for-each-ref", format, GUARD_REF], "").await?;
        let (tip, message) = stored.split_once(' ').unzip();
        let installed = match message {
            // Trust the stored settings only if the hook already guards their ref. Before that, any
            // pusher could write it.
            Some(message) if is_routed(&git, ROUTED[0]) => HookSettings::parse(message)?,
            _ => HookSettings::default(),
        };
        let trust = starting_trust(&git, &installed, &changes)?;
        Ok(Self {
            git,
            changes,
            tip: tip.map(str::to_owned),
            installed,
            trust,
        })
    }

    /// Returns the trust state that the hook will use. If the pin is new, that state has no trust
    /// bundles until the caller adds some.
    pub(crate) fn trust_mut(&mut self) -> &mut Trust {
        &mut self.trust
    }

    /// Writes the hook and its settings, and returns the settings. `hook_command` is the shell
    /// command that answers git with the result of [`check`](crate::git::hook::check).
    pub(crate) async fn apply(
        self,
        hook_command: &str,
        on_remark: fn(Remark),
    ) -> Result<HookSettings, InstallError> {
        let git = &self.git;
        let settings = self.changed_settings(on_remark).await?;
        let text = format!("{SCRIPT_HEAD}exec {hook_command}\n");
        script::replace(&hook_path(git), &text)?;
        git.text(&["config", "receive.advertisePushOptions", "true"], "")
            .await?;
        let pins = with_former_pins(git, &self.installed, self.trust.pins()).to_string();
        if pins != git.value(PINS_SETTING).unwrap_or(&settings.pin) {
            git.text(&["config", PINS_SETTING, &pins], "").await?;
        }
        if settings != self.installed {
            settings.store(git, self.tip.as_deref()).await?;
        }
        for prefix in ROUTED {
            if !is_routed(git, prefix) {
                git.text(&["config", "--add", ROUTES, prefix], "").await?;
            }
        }
        Ok(settings)
    }

    async fn changed_settings(&self, on_remark: fn(Remark)) -> Result<HookSettings, InstallError> {
        let Self { git, changes, .. } = self;
        let mut settings = self.installed.clone();
        settings.set_trust(&self.trust);
        for branch in &changes.unprotect {
            if settings.branches.remove(branch_name(branch)).is_none() {
                return Err(InstallError::NoSuchRule {
                    branch: branch.clone(),
                });
            }
        }
        for BranchRule { branch, scope } in &changes.protect {
            let pattern = format!("refs/heads/{branch}");
            let check = ["check-ref-format", "--refspec-pattern", &pattern];
            if git.text(&check, "").await.is_err() {
                return Err(InstallError::InvalidBranch {
                    branch: branch.clone(),
                });
            }
            settings.branches.insert(branch.clone(), scope.clone());
        }
        let format = "--format=%(refname) %(symref)";
        let heads = git
            .text(&["for-each-ref", format, "refs/heads"], "")
            .await?;
        for BranchRule { branch, .. } in &changes.protect {
            if !branch.ends_with('*') && !heads.contains(&format!("refs/heads/{branch} ")) {
                on_remark(Remark::MissingBranch(branch.clone()));
            }
        }
        // Also protect symbolic refs that point to a protected branch. The hook sees only the name
        // that was pushed to, not the ref that the name points to.
        for (alias, target) in heads.lines().filter_map(|line| line.split_once(' ')) {
            if let Some(scope) = settings.scope_of(target)? {
                settings
                    .branches
                    .insert(branch_name(alias).to_owned(), scope.into());
            }
        }
        let audience = changes.audience.clone().or(settings.audience);
        settings.audience = audience.filter(|audience| !audience.is_empty());
        settings.signatures = changes.signatures.unwrap_or(settings.signatures.max(1));
        Ok(settings)
    }
}

/// Removes the guard. The fences stay.
pub(crate) async fn remove(repository: &Path) -> Result<(), InstallError> {
    let git = open(repository).await?;
    for prefix in ROUTED {
        if is_routed(&git, prefix) {
            let unset = ["config", "--fixed-value", "--unset-all", ROUTES, prefix];
            git.text(&unset, "").await?;
        }
    }
    // Leave the script in place, unused, because other repositories may share its folder.
    git.text(&["update-ref", "-d", GUARD_REF], "").await?;
    Ok(())
}

/// Opens a repository on the server, to change it.
pub(crate) async fn open(repository: &Path) -> Result<Git, InstallError> {
    let inner = repository.join(".git");
    let git_dir = if inner.is_dir() { &inner } else { repository };
    let git = Git::open(Some(git_dir)).await?;
    let owner = git.common.metadata().map_or(0, |metadata| metadata.uid());
    if rustix::process::geteuid().is_root() && owner != 0 {
        return Err(InstallError::RunByRoot { owner });
    }
    Ok(git)
}

fn is_routed(git: &Git, prefix: &str) -> bool {
    git.values(ROUTES).contains(&prefix)
}

fn hook_path(git: &Git) -> PathBuf {
    let folder = match git.value("core.hookspath") {
        // A server's hooks run in the repository, and a relative path counts from there.
        Some(path) if !path.starts_with(['~', '%']) => git.common.join(path),
        _ => git.hooks.clone(),
    };
    folder.join("proc-receive")
}

fn check_guardable(git: &Git) -> Result<(), InstallError> {
    let path = hook_path(git);
    if std::fs::read(&path).is_ok_and(|script| !script.starts_with(SCRIPT_HEAD.as_bytes())) {
        return Err(InstallError::ForeignHook { path });
    }
    let on_current_branch = git.value("receive.denycurrentbranch").unwrap_or_default();
    if on_current_branch.eq_ignore_ascii_case("updateInstead") {
        return Err(InstallError::UpdatesWorktree);
    }
    Ok(())
}

/// Puts the pins that the guard has dropped before `pins`, so that it can refuse to add them again.
fn with_former_pins(git: &Git, installed: &HookSettings, pins: &Pins) -> Pins {
    let known = listed_pins(git).or_else(|| installed.pin.parse().ok());
    let known = known.iter().flat_map(Pins::iter);
    let mut all = known
        .filter(|pin| pins.starting_at(&pin.root).is_none())
        .chain(pins.iter())
        .cloned();
    let first = Pins::from(all.next().unwrap_or_else(|| pins.first().clone()));
    // Start a new list if the former pins are another cluster's, or too many.
    all.try_fold(first, Pins::followed_by)
        .unwrap_or_else(|_unfit| pins.clone())
}

/// Returns the installed trust state under the changed pins. It is empty if the pin in use changes.
fn starting_trust(
    git: &Git,
    installed: &HookSettings,
    changes: &Changes,
) -> Result<Trust, InstallError> {
    if installed.pin.is_empty() {
        let pins = changes.pins.clone().filter(|_| !changes.protect.is_empty());
        return pins.map(Trust::new).ok_or(InstallError::NotInstalled);
    }
    let trust = installed.trust_with_next_pins(git);
    match (&changes.pins, trust) {
        (None, trust) => Ok(trust?),
        (Some(given), Ok(trust)) if changes.replace_pin => Ok(trust.repinned(given.clone())),
        (Some(given), Err(_damaged)) if changes.replace_pin => Ok(Trust::new(given.clone())),
        (Some(given), trust) => {
            let trust = trust?;
            let installed = installed.pin.clone();
            let pins = trust.pins().updated_by(given);
            let pins = pins.ok_or(InstallError::OtherPin { installed })?;
            let is_added = |pin: &&Pin| trust.pins().starting_at(&pin.root).is_none();
            let is_known = |pin: &Pin| {
                listed_pins(git).is_some_and(|all| all.starting_at(&pin.root).is_some())
            };
            let adds_former = pins.iter().filter(is_added).any(is_known);
            match adds_former {
                true => Err(InstallError::FormerPin),
                false => Ok(trust.repinned(pins)),
            }
        }
    }
}
