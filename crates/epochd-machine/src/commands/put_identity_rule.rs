//! Adding or replacing an identity rule.

use std::collections::BTreeSet;

use epoch_core::Principal;

use crate::quoted::Quoted;
use crate::{
    Applying, AuditAction, CommandError, CommandKind, CommandResult, Format, ISSUERS_MAX,
    IdentityRule, IssuerKeys, IssuerSource, Outcome, RULES_MAX, Rule, State, TokenIssuer,
    stored_struct,
};

/// Stores an identity rule, replacing any rule with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutIdentityRule {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The rule. Boxed, so that other commands stay small.
    pub rule: Box<IdentityRule>,
    /// The new source of the issuer's keys. `None` keeps the current source and keys.
    pub source: Option<IssuerSource>,
    /// The keys from the new source.
    pub keys: IssuerKeys,
}

stored_struct!(PutIdentityRule as PutIdentityRule { by, rule, source, keys });

impl PutIdentityRule {
    fn check(&self, state: &State) -> Result<(), CommandError> {
        let rule = &self.rule;
        let all = state.rows.identity_rules.values();
        let others: Vec<_> = all.filter(|other| other.name != rule.name).collect();
        let issuers = others.iter().map(|other| &other.issuer);
        let issuers: BTreeSet<_> = issuers.chain([&rule.issuer]).collect();
        if others.len() >= RULES_MAX || issuers.len() > ISSUERS_MAX {
            return Err(CommandError::RuleLimit);
        }
        let overlaps = |other: &&IdentityRule| {
            other.reserves(rule.principal.as_str()) || rule.reserves(other.principal.as_str())
        };
        match others.iter().any(overlaps) {
            true => Err(CommandError::RuleOverlap),
            false => Ok(()),
        }
    }

    fn audit_target(&self) -> String {
        let IdentityRule {
            name,
            issuer,
            audience,
            subject,
            claims,
            principal,
        } = &*self.rule;
        let subject = Quoted(subject.as_str());
        let mut target = format!("{name}: {subject} of {issuer} for {audience} as {principal}");
        if let Some(source) = &self.source {
            let how = if source.is_fixed { "fixed" } else { "fetched" };
            target += &format!(", {how} keys: {}", self.keys.len());
        }
        for one in claims.iter() {
            target += &format!(", {}={}", one.claim, Quoted(one.value.as_str()));
        }
        target
    }
}

impl CommandKind for PutIdentityRule {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        cx.operate(
            &self.by,
            AuditAction::IdentityPut,
            &self.audit_target(),
            |cx| {
                let state = &mut *cx.state;
                let rule = IdentityRule::clone(&self.rule);
                self.check(state)?;
                if self.source.is_some() || !state.rows.issuers.contains_key(&rule.issuer) {
                    let name = rule.issuer.clone();
                    let source = self.source.clone().unwrap_or_default();
                    state.replace_issuer_keys(&name, &self.keys);
                    state
                        .rows
                        .issuers
                        .put(name.clone(), TokenIssuer { name, source });
                }
                if let Some(old) = state.rows.identity_rules.put(rule.name.clone(), rule) {
                    state.drop_unused_issuer(&old.issuer);
                }
                Ok(Outcome::Done { changed: true })
            },
        )
    }

    fn format(&self) -> Format {
        Rule::IDENTITY_RULES.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{identity_rule, issuer, issuer_key};
    use crate::tests::golden::{assert_command_since, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = PutIdentityRule {
            by: Some(principal("root")),
            rule: identity_rule::tests::rule().into(),
            source: Some(issuer::tests::issuer("i", 1).source),
            keys: IssuerKeys::new(vec![issuer_key::tests::key("k")]).unwrap(),
        };
        assert_command_since(
            Format::THIRD,
            command,
            "2241d2013e0a04726f6f7412180a0263691201691a01612201732a060a01631201763201701a0508\
             0112010722150a016b12035253411a0552533235362201092a0103",
        );
    }
}
