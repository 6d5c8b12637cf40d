//! A rule as an operator writes it: `BRANCH=SCOPE`.

use epoch_core::{NameError, Scope};

/// Protects a branch with a scope, as in `main=code/main` or `agent/*=code/*`.
#[derive(Debug, Clone)]
pub(crate) struct BranchRule {
    pub(super) branch: String,
    pub(super) scope: String,
}

/// The reason why a text cannot be parsed as a rule.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("write it as BRANCH=SCOPE")]
    NoScope,
    #[error(transparent)]
    InvalidScope(#[from] NameError),
    #[error("a * can stand only at the end of the branch")]
    MisplacedStar,
    #[error("only branches can be protected")]
    NotABranch,
    #[error("give --branch once for each rule")]
    SeveralRules,
}

impl BranchRule {
    /// Parses one rule. Git checks the branch's name when the rule is installed.
    pub(crate) fn parse(text: &str) -> Result<Self, RuleError> {
        let (branch, scope) = text.split_once('=').ok_or(RuleError::NoScope)?;
        let branch = branch_name(branch);
        let scope = epoch_core::trimmed(scope);
        Scope::parse(scope)?;
        if branch.trim_suffix('*').contains('*') {
            return Err(RuleError::MisplacedStar);
        }
        if branch.starts_with("refs/") {
            return Err(RuleError::NotABranch);
        }
        let has_second_rule = scope
            .split_once(',')
            .is_some_and(|(_, rest)| rest.contains('='));
        if branch.contains(',') || has_second_rule {
            return Err(RuleError::SeveralRules);
        }
        Ok(Self {
            branch: branch.to_owned(),
            scope: scope.to_owned(),
        })
    }
}

pub(super) fn branch_name(text: &str) -> &str {
    epoch_core::trimmed(text).trim_start_matches("refs/heads/")
}
