//! Who has access after a restore: which of the backup's tokens stay, and a new operator by the
//! authority of the root key.
//!
//! Invariant: the backup's tokens are never kept or dropped by default. It cannot show which of them
//! were removed after it was taken, or that an open cluster was closed since.

use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use epoch_core::Principal;
use epochd_enrolment::secrets::new_token;
use epochd_machine::{DroppedTokens, NewOperator, NewOperatorError, State};
use epochd_net::tls::write_private;
use epochd_node::login::token_hash::hash_of_token;

use super::access::{list, quoted, token_name};
use crate::offline::first_trust::OPERATOR_TOKEN_FILE;

const CHOICES: &str =
    "  --drop-tokens none                        keep everything: nothing was removed
  --operator NAME --drop-tokens operators   replace the operators' tokens, and keep the workers'
  --operator NAME --drop-tokens all         drop every token, and keep rules and permissions
  --operator NAME --drop-access             drop every token, rule and permission";
const UPGRADE_STEP: &str =
    r#"(upgrade step "Choose the tokens of a restore" in the changelog of 0.3.0)"#;

/// The flags that change the backup's access.
#[derive(Debug, Clone, Args)]
pub(super) struct OperatorArgs {
    /// Let this principal operate, read and revoke, and write a new token for it to operator.token
    /// in --out. This closes an open cluster.
    #[arg(long, value_name = "PRINCIPAL")]
    operator: Option<Principal>,
    /// Which of the backup's tokens to remove. Required, because a token that was removed after the
    /// backup works again otherwise. `none` also keeps an open cluster open. The others need --operator.
    #[arg(long, value_name = "WHOSE", ignore_case = true)]
    drop_tokens: Option<Whose>,
    /// Remove all of the backup's tokens, identity rules and permissions, so that JWTs and client
    /// certificates give no access either. Only --operator has access then.
    #[arg(long, requires = "operator", conflicts_with = "drop_tokens")]
    drop_access: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Whose {
    /// Those of every principal that may operate. Workers keep theirs.
    Operators,
    /// Every token. Workers need new ones.
    All,
    /// Keep them all.
    None,
}

/// A new operator that has been checked against the backup's state. Nothing is written yet.
pub(super) struct PlannedOperator {
    operator: NewOperator,
    token: String,
    file: PathBuf,
}

impl OperatorArgs {
    /// Returns the operator's choice. It may be missing only if `--operator` alone will have access.
    fn dropped(&self, backup: &State) -> anyhow::Result<DroppedTokens> {
        let tokens = backup.all_tokens().count();
        let rules = backup.identity().rules().count();
        Ok(match self.drop_tokens {
            Some(Whose::Operators) => DroppedTokens::Operators,
            Some(Whose::All) => DroppedTokens::All,
            Some(Whose::None) => DroppedTokens::None,
            None if self.drop_access => DroppedTokens::AllAccess,
            None if tokens + rules == 0 && backup.is_open() => {
                ensure!(
                    self.operator.is_some(),
                    "nothing was restored: the backup is open to anyone, even if you have closed the \
                     cluster since. Add --operator NAME to close it, or --drop-tokens none to keep \
                     it open {UPGRADE_STEP}"
                );
                DroppedTokens::None
            }
            None => bail!(
                "nothing was restored: the backup has {tokens} token(s) and {rules} identity rule(s). \
                 Any that you removed after the backup would work again, and so would permissions. \
                 Choose what to keep:\n{CHOICES}\n{UPGRADE_STEP}"
            ),
        })
    }

    /// Checks the flags against the backup, so that a mistake does not use up an incarnation.
    pub(super) fn plan(
        &self,
        backup: &State,
        out: &Path,
    ) -> anyhow::Result<Option<PlannedOperator>> {
        let dropped = self.dropped(backup)?;
        let Some(principal) = &self.operator else {
            ensure!(
                dropped == DroppedTokens::None,
                "nothing was restored: nobody could operate the cluster without the dropped tokens. \
                 Add --operator NAME"
            );
            return Ok(None);
        };
        let file = out.join(OPERATOR_TOKEN_FILE);
        ensure!(
            !file.exists() && !file.is_symlink(),
            "nothing was restored: {} exists already, and is never overwritten: choose another --out",
            file.display()
        );
        let token = new_token()?;
        let operator = NewOperator {
            principal: principal.clone(),
            token: hash_of_token(&token),
            dropped,
        };
        backup.with_operator(&operator, 0).map_err(|why| {
            let next = match why {
                NewOperatorError::Reserved(_) => "Choose another name",
                NewOperatorError::PermissionLimit => "Give the name of one of its operators",
                NewOperatorError::TokenLimit => "Remove more tokens, with --drop-tokens",
            };
            let name = quoted(principal.as_str());
            anyhow!("nothing was restored: --operator {name}: {why}. {next}")
        })?;
        Ok(Some(PlannedOperator {
            operator,
            token,
            file,
        }))
    }
}

impl PlannedOperator {
    /// Adds the operator to the restored state, and writes its token. Returns the lines to print.
    pub(super) fn add(&self, restored: &mut State, index: u64) -> anyhow::Result<Vec<String>> {
        let was_open = restored.is_open();
        let (changed, dropped) = restored.with_operator(&self.operator, index)?;
        *restored = changed;
        write_private(&self.file, &format!("{}\n", self.token))?;
        let mut lines = vec![format!(
            "The new token of the operator {} is in {}. Give it to epochctl with --token-file, also \
             for `cluster form`.",
            quoted(self.operator.principal.as_str()),
            self.file.display()
        )];
        if was_open {
            lines.push(
                "The backup was open to anyone. Now every worker needs a permission: `epochctl \
                 permission grant`. Without TLS, clients send tokens to loopback only."
                    .to_owned(),
            );
        }
        lines.extend(list("Tokens removed", dropped.iter().map(token_name)));
        Ok(lines)
    }
}
