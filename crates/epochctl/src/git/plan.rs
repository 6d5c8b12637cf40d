//! The arguments of `git push`, rewritten so that the fence ref can go with them.
//!
//! Only known options are accepted, because `--force` and `--mirror` would override the lease on
//! the fence. Once git has the fence's refspec, it no longer works out its default refspecs, so
//! this module does that.

mod error;
mod options;
mod payload;
mod targets;

use std::collections::BTreeMap;

pub(crate) use self::error::PlanError;
pub(crate) use self::options::{KnownOption, OptionValue};
pub(crate) use self::payload::PushDetails;
use self::targets::{sides, upstream_target};
use crate::git::repository::Git;

/// What the user would give to `git push`.
#[derive(Debug, Default)]
pub(crate) struct PushArguments {
    /// A remote's name or URL.
    pub(crate) remote: Option<String>,
    /// The words after the remote.
    pub(crate) refspecs: Vec<String>,
    /// The values of each given option, by its [name](KnownOption::names). An option without a
    /// value has the empty string as its value. If both an option and its negation were given, only
    /// the later of the two is included.
    pub(crate) options: BTreeMap<String, Vec<String>>,
}

/// What goes to `git push` beside the fence.
#[derive(Debug, Default)]
pub(crate) struct PushPlan {
    pub(crate) options: Vec<String>,
    /// The values of `-o`.
    pub(crate) for_server: Vec<String>,
    pub(crate) refspecs: Vec<String>,
}

impl PushArguments {
    fn values(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.options
            .get(name)
            .into_iter()
            .flatten()
            .map(String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.options.contains_key(name)
    }

    pub(crate) fn remote(&self) -> Option<&str> {
        self.remote.as_deref().or(self.values("repo").last())
    }

    pub(crate) fn plan(&self, git: &Git, remote: &str) -> Result<PushPlan, PlanError> {
        if self.has("mirror") || git.is_true(&format!("remote.{remote}.mirror")) {
            return Err(PlanError::Mirror);
        }
        if self.has("no-atomic") {
            return Err(PlanError::NotAtomic);
        }
        let mut plan = PushPlan::default();
        plan.for_server
            .extend(self.values("push-option").map(str::to_owned));
        // Never push submodules, because a submodule's remote has its own fence. At most, let git
        // check that their commits are already pushed.
        if matches!(
            self.values("recurse-submodules").last(),
            Some("on-demand" | "only")
        ) {
            return Err(PlanError::Submodules);
        }
        let recurses = ["push.recursesubmodules", "submodule.recurse"]
            .into_iter()
            .find(|name| git.value(name).is_some());
        if recurses.is_some_and(|name| git.is_true(name)) {
            plan.options.push("--recurse-submodules=check".to_owned());
        }
        for name in KnownOption::passed().flat_map(KnownOption::names) {
            plan.options
                .extend(self.values(&name).map(|value| match value {
                    "" => format!("--{name}"),
                    value => format!("--{name}={value}"),
                }));
        }
        // Drop `--no-force-with-lease`, because it would also cancel the lease on the fence. The
        // user's own leases, which it is meant to cancel, are already removed.
        plan.options
            .retain(|option| option != "--no-force-with-lease");
        plan.refspecs = self.expanded_refspecs(git, remote)?;
        if plan.refspecs.is_empty() {
            plan.add_default(git, remote)?;
        }
        for refspec in &mut plan.refspecs {
            targets::check(git, remote, refspec)?;
            if self.has("force") && !refspec.starts_with(['+', '^']) {
                refspec.insert(0, '+');
            }
        }
        Ok(plan)
    }

    fn expanded_refspecs(&self, git: &Git, remote: &str) -> Result<Vec<String>, PlanError> {
        let mut given = self.refspecs.iter().map(String::as_str);
        let mut refspecs = Vec::new();
        let is_all = self.has("all") || self.has("branches");
        let deletes = self.has("delete");
        let is_name = |word: &String| !word.is_empty() && !word.contains(':');
        let has_only_names = !self.refspecs.is_empty() && self.refspecs.iter().all(is_name);
        if deletes && (is_all || self.has("tags") || !has_only_names) {
            return Err(PlanError::DeleteWithoutNames);
        }
        if is_all && (!self.refspecs.is_empty() || self.has("tags")) {
            return Err(PlanError::AllWithRefspecs);
        }
        while let Some(word) = given.next() {
            let refspec = match word {
                "tag" => format!("refs/tags/{}", given.next().unwrap_or_default()),
                // Resolve the branch's name now, because a second try may find another branch
                // checked out.
                "HEAD" | "@" if !deletes && let Some(branch) = &git.branch => {
                    format!("refs/heads/{branch}:refs/heads/{branch}")
                }
                word => word.to_owned(),
            };
            refspecs.push(match refspec.contains(':') {
                false if deletes => format!(":{refspec}"),
                false if self.has("force") => mapped(git, remote, refspec)?,
                _ => refspec,
            });
        }
        refspecs.extend(is_all.then(|| "refs/heads/*".to_owned()));
        refspecs.extend(self.has("tags").then(|| "refs/tags/*".to_owned()));
        Ok(refspecs)
    }
}

/// Adds an explicit target to a refspec that will be forced and has only a source. Git looks up the
/// target for `BRANCH` in its settings, but does not do so for `+BRANCH`.
fn mapped(git: &Git, remote: &str, source: String) -> Result<String, PlanError> {
    if git.value(&format!("remote.{remote}.push")).is_some() {
        return Err(PlanError::ForceWithoutTarget {
            remote: remote.to_owned(),
            refspec: source,
        });
    }
    Ok(match upstream_target(git, &source) {
        Some(upstream) => format!("{source}:{upstream}"),
        None => source,
    })
}

impl PushPlan {
    pub(crate) fn has(&self, option: &str) -> bool {
        self.options.iter().any(|given| given == option)
    }

    /// Returns the active options that make git choose further refs by itself.
    pub(crate) fn widening_options(&self, git: &Git) -> Vec<&'static str> {
        let follows_tags = self.has("--follow-tags")
            || git.is_true("push.followtags") && !self.has("--no-follow-tags");
        let options = [
            (follows_tags, "--follow-tags"),
            (self.has("--prune"), "--prune"),
        ];
        let in_force = options.into_iter().filter(|&(is_in_force, _)| is_in_force);
        in_force.map(|(_, option)| option).collect()
    }

    /// Returns the options for a push of only the guard's refs. They include the user's connection
    /// options, and switch off the `pre-push` hook, tags and submodules.
    pub(crate) fn bare_options(&self) -> impl Iterator<Item = &str> {
        let connects = |option: &&str| {
            ["--ipv", "--receive-pack", "--exec", "--signed"]
                .iter()
                .any(|name| option.starts_with(name))
        };
        let own = self.options.iter().map(String::as_str).filter(connects);
        own.chain(["--no-verify", "--no-follow-tags", "--recurse-submodules=no"])
    }

    /// Adds the default refspecs, as `push.default` in git-config(1) describes them.
    fn add_default(&mut self, git: &Git, remote: &str) -> Result<(), PlanError> {
        let configured = git.values(&format!("remote.{remote}.push"));
        let mode = git.value("push.default");
        self.refspecs
            .extend(configured.into_iter().map(str::to_owned));
        if self.refspecs.is_empty() && mode == Some("matching") {
            self.refspecs.push(":".to_owned());
        }
        if !self.refspecs.is_empty() {
            return Ok(());
        }

        let branch = git.branch.as_ref().ok_or(PlanError::NoBranch)?;
        let own = format!("refs/heads/{branch}");
        let mut upstream = git.branch_setting("merge");
        if upstream.is_none() && git.is_true("push.autosetupremote") {
            self.options.push("--set-upstream".to_owned());
            upstream = Some(&own);
        }
        let target = match (
            mode.unwrap_or("simple"),
            remote == git.upstream_remote(),
            upstream,
        ) {
            ("current", ..) | ("simple", false, _) => &own,
            ("simple", true, Some(upstream)) if upstream == own => upstream,
            ("upstream" | "tracking", true, Some(upstream)) => upstream,
            ("nothing", ..) => return Err(PlanError::DefaultIsNothing),
            _ => return Err(PlanError::NoUpstream),
        };
        self.refspecs.push(format!("{own}:{target}"));
        Ok(())
    }

    /// Returns the refs that the push changes, so that the fence's commit can list them.
    pub(crate) fn targets(&self) -> Vec<String> {
        self.refspecs
            .iter()
            .map(|refspec| match sides(refspec) {
                ("", _) => refspec.clone(),
                (_, target) => target.trim_start_matches("refs/heads/").to_owned(),
            })
            .collect()
    }
}
