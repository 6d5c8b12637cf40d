//! `guard git`: installs the hook in a repository on the server, and changes its settings.

use std::path::PathBuf;

use epoch_core::Pin;
use epochctl_git::HookSettings;
use epochctl_git::install::{self, BranchRule, Changes, Installation};
use serde_json::json;

use super::git_hook;
use crate::args::Globals;
use crate::chain::SuppliedChain;
use crate::exit::CliResult;
use crate::output::{remark, table};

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
    #[arg(long, value_name = "BRANCH=SCOPE", value_parser = BranchRule::parse, allow_hyphen_values = true)]
    branch: Vec<BranchRule>,
    /// Drop the rule for this branch or pattern.
    #[arg(long, value_name = "BRANCH", allow_hyphen_values = true)]
    unprotect: Vec<String>,
    /// The audience that certificates must name. An empty name removes that requirement.
    #[arg(long, value_name = "NAME")]
    audience: Option<String>,
    /// How many different nodes must have signed a certificate. A new guard requires 1.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=9))]
    signatures: Option<u8>,
    /// Remove the guard. The fences stay, and `epochctl git push` still obeys them.
    #[arg(long, conflicts_with_all = ["pin", "bundle", "branch", "unprotect", "audience", "signatures"])]
    remove: bool,
}

impl GitGuardArgs {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        if self.remove {
            install::remove(&self.repository).await?;
            return cli.printer.result(&json!({"removed": true}), || "removed");
        }
        let has_pin = self.pin.is_some();
        let changes = Changes {
            pin: self.pin,
            replace_pin: self.replace_pin,
            protect: self.branch,
            unprotect: self.unprotect,
            audience: self.audience,
            signatures: self.signatures,
        };
        let mut installation = Installation::prepare(&self.repository, changes).await?;
        if let Some(file) = &self.bundle {
            SuppliedChain::read(file)?.extend(installation.trust_mut())?;
        } else if has_pin {
            let chain = SuppliedChain::fetch_for_verifying(cli).await?;
            chain.extend(installation.trust_mut())?;
        }
        let hook_command = git_hook::shell_command()?;
        let settings = installation.apply(&hook_command, remark).await?;
        print(cli, &settings)
    }
}

fn print(cli: &Globals, settings: &HookSettings) -> CliResult {
    let json = json!({
        "pin": settings.pin,
        "branches": settings.branches,
        "audience": settings.audience,
        "signatures": settings.signatures,
    });
    let rules: Vec<_> = settings.branches.iter().collect();
    cli.printer.result(&json, || {
        table(
            &rules,
            &[
                ("BRANCH", &|&(branch, _)| branch.clone()),
                ("SCOPE", &|&(_, scope)| scope.clone()),
            ],
        )
    })
}
