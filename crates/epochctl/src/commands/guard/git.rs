//! `guard git`: installs the hook in a repository on the server, and changes its settings.

use std::path::PathBuf;

use crate::git::HookSettings;
use crate::git::install::{self, BranchRule, Changes, Installation};
use epoch_core::Pins;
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
    /// The cluster to trust, as `key pin` prints it. Needed the first time only. To prepare for a
    /// new root key, give OLD,NEW. Afterwards, NEW alone drops the old pin.
    #[arg(long)]
    pin: Option<Pins>,
    /// Replace the pins, even if --pin has none of them. The fences stay.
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
        let given = self.pin.clone();
        let changes = Changes {
            pins: self.pin,
            replace_pin: self.replace_pin,
            protect: self.branch,
            unprotect: self.unprotect,
            audience: self.audience,
            signatures: self.signatures,
        };
        let mut installation = Installation::prepare(&self.repository, changes).await?;
        if let Some(file) = &self.bundle {
            SuppliedChain::read(file)?.extend(installation.trust_mut())?;
        } else if given.is_some() {
            let chain = SuppliedChain::fetch_for_verifying(cli).await?;
            chain.extend(installation.trust_mut())?;
        }
        let pins = installation.trust_mut().pins().clone();
        if let Some(given) = given {
            super::remark_on_ignored_pins(&given, &pins);
        }
        let hook_command = git_hook::shell_command()?;
        let settings = installation.apply(&hook_command, remark).await?;
        print(cli, &settings, &pins)
    }
}

fn print(cli: &Globals, settings: &HookSettings, pins: &Pins) -> CliResult {
    let json = json!({
        "pin": settings.pin,
        "pins": pins.to_string(),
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
