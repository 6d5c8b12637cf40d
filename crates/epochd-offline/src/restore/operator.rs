//! `epochd restore --operator`: a new operator, by the authority of the root key.

use std::path::{Path, PathBuf};

use anyhow::{anyhow, ensure};
use clap::{Args, ValueEnum};
use epoch_core::Principal;
use epochd_enrolment::secrets::new_token;
use epochd_login::token_hash::hash_of_token;
use epochd_machine::{DroppedTokens, NewOperator, NewOperatorError, State};
use epochd_net::tls::write_private;

use super::access::{list, quoted, token_name};
use crate::first_trust::OPERATOR_TOKEN_FILE;

/// The flags that change the backup's access.
#[derive(Debug, Clone, Args)]
pub(super) struct OperatorArgs {
    /// Let this principal operate, read and revoke, and write a new token for it to operator.token
    /// in --out. The backup's operator tokens stop working, and an open cluster is closed. Without
    /// this, access is exactly the backup's.
    #[arg(long, value_name = "PRINCIPAL")]
    operator: Option<Principal>,
    /// Which of the backup's tokens to remove. A backup still contains the tokens that were revoked after
    /// it was taken [default: operators].
    #[arg(long, value_name = "WHOSE", requires = "operator", ignore_case = true)]
    drop_tokens: Option<Whose>,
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
    /// Checks the flags against the backup, so that a mistake does not use up an incarnation.
    pub(super) fn plan(
        &self,
        backup: &State,
        out: &Path,
    ) -> anyhow::Result<Option<PlannedOperator>> {
        let Some(principal) = &self.operator else {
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
            dropped: match self.drop_tokens.unwrap_or(Whose::Operators) {
                Whose::Operators => DroppedTokens::Operators,
                Whose::All => DroppedTokens::All,
                Whose::None => DroppedTokens::None,
            },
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
