//! `guard git`: installs the hook in a repository on the server, and changes its settings.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use epoch_core::{Pin, Scope, Trust};
use serde_json::json;

use super::program::Git;
use super::settings::{GUARD_REF, HookSettings};
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{note, table};
use crate::{escape, files};

/// The setting that lists the refs which git gives to the hook. Without the hook, it refuses them.
const ROUTES: &str = "receive.procreceiverefs";
/// The hook needs all refs: of a refused push that is not atomic, git still moves those that the hook
/// does not get. Older versions set only the first two, and know an installed guard by the first.
const ROUTED: [&str; 3] = ["refs/x-epoch", "refs/heads", "refs"];
const SCRIPT_HEAD: &str = "#!/bin/sh\n# Written by `epochctl guard git`.\n";

#[derive(Debug, clap::Args)]
pub(crate) struct GitGuardArgs {
    /// The repository's folder. Run this as the user who owns it.
    repository: PathBuf,
    /// The cluster to trust, as `key pin` prints it. Needed the first time only.
    #[arg(long)]
    pin: Option<Pin>,
    /// Replace a different pin. The fences stay.
    #[arg(long, requires = "pin")]
    replace_pin: bool,
    /// The trust bundles, as `key bundle` printed them: a file, or `-`. Default, with --pin: fetched
    /// from the endpoints.
    #[arg(long, value_name = "FILE")]
    bundle: Option<String>,
    /// Protect a branch with a scope, as in `main=code/main` or `agent/*=code/*`. Repeat it for more.
    /// Earlier rules stay.
    #[arg(long, value_name = "BRANCH=SCOPE", value_parser = rule, allow_hyphen_values = true)]
    branch: Vec<(String, String)>,
    /// Drop the rule for this branch or pattern.
    #[arg(long, value_name = "BRANCH", allow_hyphen_values = true)]
    unprotect: Vec<String>,
    /// The audience that certificates must name. An empty one requires none again.
    #[arg(long, value_name = "NAME")]
    audience: Option<String>,
    /// How many different nodes must have signed. At first: 1.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=9))]
    signatures: Option<u8>,
    /// Remove the guard. The fences stay, and still bind `epochctl git push`.
    #[arg(long, conflicts_with_all = ["pin", "bundle", "branch", "unprotect", "audience", "signatures"])]
    remove: bool,
}

fn branch_name(text: &str) -> &str {
    epoch_core::trimmed(text).trim_start_matches("refs/heads/")
}

fn rule(text: &str) -> Result<(String, String), String> {
    let (branch, scope) = text.split_once('=').ok_or("write it as BRANCH=SCOPE")?;
    let (branch, scope) = (branch_name(branch), epoch_core::trimmed(scope));
    Scope::parse(scope).map_err(|error| error.to_string())?;
    let fault = if branch.strip_suffix('*').unwrap_or(branch).contains('*') {
        "a * can stand only at the end of the branch"
    } else if branch.starts_with("refs/") {
        "only branches can be protected"
    } else if branch.contains(',')
        || scope
            .split_once(',')
            .is_some_and(|(_, rest)| rest.contains('='))
    {
        "give --branch once for each rule"
    } else {
        return Ok((branch.to_owned(), scope.to_owned()));
    };
    Err(fault.to_owned())
}

impl GitGuardArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let (git, hook) = self.open().await?;
        if self.remove {
            for prefix in ROUTED
                .into_iter()
                .filter(|it| git.values(ROUTES).contains(it))
            {
                git.text(
                    &["config", "--fixed-value", "--unset-all", ROUTES, prefix],
                    "",
                )
                .await?;
            }
            // The script stays, unused: other repositories may share its folder.
            git.text(&["update-ref", "-d", GUARD_REF], "").await?;
            return cli.printer.result(&json!({"removed": true}), || "removed");
        }
        let stored = git
            .text(
                &[
                    "for-each-ref",
                    "--format=%(objectname) %(contents)",
                    GUARD_REF,
                ],
                "",
            )
            .await?;
        let (tip, message) = stored.split_once(' ').unzip();
        // Before the hook guarded that ref, any pusher could write it.
        let message = message.filter(|_| git.values(ROUTES).contains(&ROUTED[0]));
        let before = message
            .map(HookSettings::parse)
            .transpose()?
            .unwrap_or_default();
        let settings = self.changed(cli, &git, before.clone()).await?;

        let program =
            std::env::current_exe().map_err(|error| CliError::local(error, "try again"))?;
        let program = escape::shell_word(&program.to_string_lossy());
        files::replace_script(
            &hook,
            &format!("{SCRIPT_HEAD}exec {program} guard git-hook\n"),
        )?;
        git.text(&["config", "receive.advertisePushOptions", "true"], "")
            .await?;
        if settings != before {
            settings.store(&git, tip).await?;
        }
        for prefix in ROUTED
            .into_iter()
            .filter(|it| !git.values(ROUTES).contains(it))
        {
            git.text(&["config", "--add", ROUTES, prefix], "").await?;
        }
        let HookSettings {
            pin,
            branches,
            audience,
            signatures,
            ..
        } = settings;
        let json = json!({"pin": pin, "branches": branches, "audience": audience, "signatures": signatures});
        let rules = Vec::from_iter(branches);
        cli.printer.result(&json, || {
            table(
                &rules,
                &[
                    ("BRANCH", &|it| it.0.clone()),
                    ("SCOPE", &|it| it.1.clone()),
                ],
            )
        })
    }

    /// The repository, and the path of its hook.
    async fn open(&self) -> CliResult<(Git, PathBuf)> {
        let inner = Some(self.repository.join(".git")).filter(|it| it.is_dir());
        let git = Git::open(Some(inner.as_ref().unwrap_or(&self.repository))).await?;
        let owner = git.common.metadata().map_or(0, |it| it.uid());
        if rustix::process::geteuid().is_root() && owner != 0 {
            let message = "root would leave files that the repository's owner cannot change";
            return Err(CliError::usage(
                message,
                format!("run this with sudo -u '#{owner}'"),
            ));
        }
        // A server's hooks run in the repository, and a relative path counts from there.
        let relative = git
            .value("core.hookspath")
            .filter(|it| !it.starts_with(['~', '%']));
        let hook = relative
            .map_or(git.hooks.clone(), |it| git.common.join(it))
            .join("proc-receive");
        if !self.remove
            && std::fs::read(&hook).is_ok_and(|it| !it.starts_with(SCRIPT_HEAD.as_bytes()))
        {
            let message = format!(
                "{} belongs to another program, and git runs only one",
                hook.display()
            );
            return Err(CliError::local(
                message,
                "use `epochctl git push` without the hook",
            ));
        }
        let on_current_branch = git.value("receive.denycurrentbranch").unwrap_or_default();
        if !self.remove && on_current_branch.eq_ignore_ascii_case("updateInstead") {
            let message = "with receive.denyCurrentBranch=updateInstead, git changes the files before it checks the fence";
            return Err(CliError::local(
                message,
                "check them out in a post-receive hook instead",
            ));
        }
        Ok((git, hook))
    }

    async fn changed(
        &self,
        cli: &Globals,
        git: &Git,
        mut settings: HookSettings,
    ) -> CliResult<HookSettings> {
        let is_new = settings.pin.is_empty();
        let mut trust = match &self.pin {
            _ if is_new && (self.pin.is_none() || self.branch.is_empty()) => {
                let next_step =
                    "give --pin, as `epochctl key pin` prints it, and --branch BRANCH=SCOPE";
                return Err(CliError::usage("the guard is not installed yet", next_step));
            }
            Some(pin) if pin.to_string() != settings.pin => {
                if !is_new && !self.replace_pin {
                    let message = format!("the guard has another pin, {}", settings.pin);
                    return Err(CliError::usage(
                        message,
                        "check yours, or add --replace-pin",
                    ));
                }
                Trust::new(pin.clone())
            }
            _ => settings.trust()?,
        };
        match (&self.bundle, &self.pin) {
            (Some(file), _) => SuppliedChain::read(file)?.extend(&mut trust)?,
            (None, Some(_)) => SuppliedChain::fetch_for_verifying(cli)
                .await?
                .extend(&mut trust)?,
            (None, None) => {}
        }
        (settings.pin, settings.trust) = (trust.pin().to_string(), trust.to_json());
        for branch in &self.unprotect {
            settings
                .branches
                .remove(branch_name(branch))
                .ok_or_else(|| {
                    CliError::usage(
                        format!("no rule is for {branch:?}"),
                        "list the rules with `epochctl guard git REPOSITORY`",
                    )
                })?;
        }
        for (branch, scope) in &self.branch {
            let pattern = format!("refs/heads/{branch}");
            if git
                .text(&["check-ref-format", "--refspec-pattern", &pattern], "")
                .await
                .is_err()
            {
                return Err(CliError::usage(
                    format!("no branch can be named {branch:?}"),
                    "give a name, or its beginning and a *",
                ));
            }
            settings.branches.insert(branch.clone(), scope.clone());
        }
        // The hook gets the name that was pushed to, not the ref that it stands for.
        let aliases = git
            .text(
                &[
                    "for-each-ref",
                    "--format=%(refname) %(symref)",
                    "refs/heads",
                ],
                "",
            )
            .await?;
        for (branch, _) in self.branch.iter().filter(|(it, _)| !it.ends_with('*')) {
            if !aliases.contains(&format!("refs/heads/{branch} ")) {
                note(format!("there is no branch {branch:?} yet; check its name"));
            }
        }
        for (alias, target) in aliases.lines().filter_map(|it| it.split_once(' ')) {
            let scope = settings.scope_of(target)?;
            settings
                .branches
                .extend(scope.map(|it| (branch_name(alias).to_owned(), it.into())));
        }
        settings.audience = self
            .audience
            .clone()
            .or(settings.audience)
            .filter(|it| !it.is_empty());
        settings.signatures = self.signatures.unwrap_or(settings.signatures.max(1));
        Ok(settings)
    }
}
