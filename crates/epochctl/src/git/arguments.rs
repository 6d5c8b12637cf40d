//! The arguments of `git push`, rewritten so that the fence ref can go with them.
//!
//! Only known options pass, because `--force` and `--mirror` would override the lease on the fence.
//! Once it has one refspec, git no longer works out its default, so that is done here.

use clap::{Arg, ArgAction, ArgMatches};
use epoch_core::PayloadDigest;

use super::program::Git;
use super::remote::{branch_setting, upstream_remote};
use super::targets::{self, sides, upstream_target};
use crate::exit::{CliError, CliResult};

/// Options as `git push -h` writes them. Each also has a form with `no-`.
const PASSED: &str = "v,verbose q,quiet n,dry-run u,set-upstream 4,ipv4 6,ipv6 porcelain progress \
    thin prune verify follow-tags force-if-includes force-with-lease[=] signed[=] \
    recurse-submodules= receive-pack= exec=";
const REWRITTEN: &str = "f,force d,delete all branches tags mirror atomic repo= o,push-option=";

/// Each option's letter, name, and the mark of its value.
fn options(list: &'static str) -> impl Iterator<Item = (Option<char>, &'static str, &'static str)> {
    list.split(' ').map(|option| {
        let (letter, option) = option.split_once(',').unwrap_or(("", option));
        let (name, mark) = option.split_at(option.find(['[', '=']).unwrap_or(option.len()));
        (letter.chars().next(), name, mark)
    })
}

#[derive(Debug)]
pub(crate) struct GitPushArgs(ArgMatches);

impl clap::Args for GitPushArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let remote = Arg::new("REMOTE").help("A remote's name or URL");
        let refspecs = Arg::new("REFSPEC")
            .action(ArgAction::Append)
            .help("What to push");
        let command = command.args([remote, refspecs]).after_help(
            "It takes the options of `git push`, such as -u, --force, --force-with-lease, --delete and \
             --tags, except --mirror and --no-atomic.",
        );
        options(PASSED)
            .chain(options(REWRITTEN))
            .fold(command, |command, (letter, name, mark)| {
                let flag = |name: String| {
                    let flag = Arg::new(name.clone()).long(name).hide(true);
                    flag.action(ArgAction::Append)
                        .num_args(0)
                        .default_missing_value("")
                };
                let option = flag(name.to_owned()).short(letter);
                let option = match mark {
                    "=" => option.num_args(1),
                    "[=]" => option.num_args(0..=1).require_equals(true),
                    _ => option,
                };
                command.args([option, flag(format!("no-{name}")).overrides_with(name)])
            })
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for GitPushArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

/// What goes to `git push` beside the fence.
#[derive(Debug, Default)]
pub(super) struct PushPlan {
    pub(super) options: Vec<String>,
    /// The values of `-o`.
    pub(super) for_server: Vec<String>,
    pub(super) refspecs: Vec<String>,
}

impl GitPushArgs {
    fn values(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.0
            .get_many::<String>(name)
            .into_iter()
            .flatten()
            .map(String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_id(name)
    }

    pub(super) fn remote(&self) -> Option<&str> {
        self.values("repo").chain(self.values("REMOTE")).last()
    }

    pub(super) fn plan(&self, git: &Git, remote: &str) -> CliResult<PushPlan> {
        if self.has("mirror") || git.is_true(&format!("remote.{remote}.mirror")) {
            return Err(CliError::usage(
                "a mirror push would overwrite the fences",
                "name the branches, and push to a remote that is no mirror",
            ));
        }
        if self.has("no-atomic") {
            return Err(CliError::usage(
                "only an atomic push is fenced",
                "leave --no-atomic out",
            ));
        }
        let mut plan = PushPlan::default();
        plan.for_server
            .extend(self.values("push-option").map(str::to_owned));
        // A submodule's remote has a fence of its own, so it is checked and never pushed to.
        if matches!(
            self.values("recurse-submodules").last(),
            Some("on-demand" | "only")
        ) {
            return Err(CliError::usage(
                "a submodule's push would not be fenced",
                "run `epochctl git push` in each submodule first",
            ));
        }
        let recurses = ["push.recursesubmodules", "submodule.recurse"]
            .into_iter()
            .find(|it| git.value(it).is_some());
        if recurses.is_some_and(|name| git.is_true(name)) {
            plan.options.push("--recurse-submodules=check".to_owned());
        }
        for name in options(PASSED).flat_map(|(_, name, _)| [name.to_owned(), format!("no-{name}")])
        {
            plan.options
                .extend(self.values(&name).map(|value| match value {
                    "" => format!("--{name}"),
                    value => format!("--{name}={value}"),
                }));
        }
        // It would cancel the lease on the fence too. The user's own are gone already.
        plan.options.retain(|it| it != "--no-force-with-lease");
        plan.refspecs = self.refspecs(git, remote)?;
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

    fn refspecs(&self, git: &Git, remote: &str) -> CliResult<Vec<String>> {
        let (mut given, mut refspecs) = (self.values("REFSPEC"), Vec::new());
        let (is_all, deletes) = (self.has("all") || self.has("branches"), self.has("delete"));
        if deletes
            && (is_all
                || self.has("tags")
                || !self.has("REFSPEC")
                || self
                    .values("REFSPEC")
                    .any(|it| it.is_empty() || it.contains(':')))
        {
            return Err(CliError::usage(
                "--delete takes only names of refs",
                "write --delete REMOTE BRANCH",
            ));
        }
        if is_all && (self.has("REFSPEC") || self.has("tags")) {
            return Err(CliError::usage(
                "--all takes no refspecs and no --tags",
                "give one or the other",
            ));
        }
        while let Some(word) = given.next() {
            let refspec = match word {
                "tag" => format!("refs/tags/{}", given.next().unwrap_or_default()),
                // By name, because a second attempt may find another branch checked out.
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

/// Git finds the target of `BRANCH` in its settings, but not that of `+BRANCH`.
fn mapped(git: &Git, remote: &str, source: String) -> CliResult<String> {
    if git.value(&format!("remote.{remote}.push")).is_some() {
        let message = format!("remote.{remote}.push is set, so --force needs the target");
        return Err(CliError::usage(message, format!("write {source}:BRANCH")));
    }
    Ok(match upstream_target(git, &source) {
        Some(upstream) => format!("{source}:{upstream}"),
        None => source,
    })
}

impl PushPlan {
    pub(super) fn has(&self, option: &str) -> bool {
        self.options.iter().any(|it| it == option)
    }

    /// For a push that is not the user's own: the same connection, and no extras.
    pub(super) fn bare_options(&self) -> impl Iterator<Item = &str> {
        let connects = |it: &&str| {
            ["--ipv", "--receive-pack", "--exec", "--signed"]
                .iter()
                .any(|name| it.starts_with(name))
        };
        let own = self.options.iter().map(String::as_str).filter(connects);
        own.chain(["--no-verify", "--no-follow-tags", "--recurse-submodules=no"])
    }

    /// As `push.default` in git-config(1) describes it.
    fn add_default(&mut self, git: &Git, remote: &str) -> CliResult {
        let (configured, mode) = (
            git.values(&format!("remote.{remote}.push")),
            git.value("push.default"),
        );
        self.refspecs
            .extend(configured.into_iter().map(str::to_owned));
        if self.refspecs.is_empty() && mode == Some("matching") {
            self.refspecs.push(":".to_owned());
        }
        if !self.refspecs.is_empty() {
            return Ok(());
        }
        let unclear = |why| {
            CliError::usage(
                why,
                "name what to push, as in: epochctl git push -u origin BRANCH",
            )
        };
        let branch = git
            .branch
            .as_ref()
            .ok_or(unclear("no branch with a commit is checked out"))?;
        let own = format!("refs/heads/{branch}");
        let mut upstream = branch_setting(git, "merge");
        if upstream.is_none() && git.is_true("push.autosetupremote") {
            self.options.push("--set-upstream".to_owned());
            upstream = Some(&own);
        }
        let target = match (
            mode.unwrap_or("simple"),
            remote == upstream_remote(git),
            upstream,
        ) {
            ("current", ..) | ("simple", false, _) => &own,
            ("simple", true, Some(upstream)) if upstream == own => upstream,
            ("upstream" | "tracking", true, Some(upstream)) => upstream,
            ("nothing", ..) => return Err(unclear("push.default is `nothing`")),
            _ => {
                return Err(unclear(
                    "the current branch has no upstream of its name on this remote",
                ));
            }
        };
        self.refspecs.push(format!("{own}:{target}"));
        Ok(())
    }

    /// The refs that change, for the fence's history.
    pub(super) fn targets(&self) -> Vec<String> {
        Vec::from_iter(self.refspecs.iter().map(|refspec| match sides(refspec) {
            ("", _) => refspec.clone(),
            (_, target) => target.trim_start_matches("refs/heads/").to_owned(),
        }))
    }

    /// The payload is each target with its commit, so a retry may come from another clone.
    pub(super) async fn payload(&self, git: &Git) -> CliResult<PayloadDigest> {
        let mut payload = String::new();
        for refspec in &self.refspecs {
            let (source, target) = match sides(refspec) {
                ("", "") => ("refs/heads/*", ""),
                (source, "HEAD" | "@") => (source, git.branch.as_deref().unwrap_or_default()),
                (source, target) => (source, target.trim_start_matches("refs/heads/")),
            };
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
}
