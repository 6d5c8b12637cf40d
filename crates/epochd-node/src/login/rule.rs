//! Decides which identity rules are safe to store, and which rule applies to a verified token.

use std::cmp::Reverse;

use epoch_core::Principal;
use epochd_machine::{ClaimMatch, IdentityRule, IdentityText, TokenLabel};
use serde_json::Value;

use crate::login::claims::{claim, claim_text, shown};
use crate::login::pattern;
use crate::login::refusal::LoginRefusal;
use crate::login::template::{PrincipalTemplate, PrincipalTemplateError, UnfitPrincipal};

/// Why a rule is not stored.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum IdentityRuleError {
    #[error("give 1 to 64 of A-Z, a-z, 0-9, '.', '_' and '-'")]
    Name,
    #[error("it is not a pattern; give the exact audience that names this cluster")]
    AudiencePattern,
    #[error(
        "{subject} could match anyone's workload; give an exact subject, or a kind and a whole \
         owner before the first *, as in repo:acme/* or system:serviceaccount:agents:*, or an \
         exact claim: GitHub's repository_owner_id or repository_id, or a Keycloak role that \
         is no default, in /realm_access/roles or /resource_access/CLIENT/roles"
    )]
    OpenSubject { subject: IdentityText },
    #[error(transparent)]
    Template(#[from] PrincipalTemplateError),
    #[error(
        "a workload could take another principal's name; begin with the rule's name and a \
         colon, as in {name}:{principal}"
    )]
    UnreservedPrincipal {
        name: IdentityText,
        principal: IdentityText,
    },
}

impl IdentityRuleError {
    /// The field of the rule that must change.
    pub fn field(&self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::AudiencePattern => "audience",
            Self::OpenSubject { .. } => "subject",
            Self::Template(_) | Self::UnreservedPrincipal { .. } => "principal",
        }
    }
}

/// Refuses a rule that would admit strangers, or let a workload choose another workload's principal.
pub fn check(rule: &IdentityRule) -> Result<(), IdentityRuleError> {
    let IdentityRule {
        name,
        subject,
        principal,
        ..
    } = rule;
    if TokenLabel::parse(name.as_str()).is_err() {
        return Err(IdentityRuleError::Name);
    }
    if rule.audience.as_str().contains('*') {
        return Err(IdentityRuleError::AudiencePattern);
    }
    if !pattern::names_owner(subject.as_str()) && !rule.claims.iter().any(excludes_strangers) {
        return Err(IdentityRuleError::OpenSubject {
            subject: subject.clone(),
        });
    }
    PrincipalTemplate::parse(principal.as_str())?;
    if rule.builds_principals() && !rule.reserves(principal.as_str()) {
        return Err(IdentityRuleError::UnreservedPrincipal {
            name: name.clone(),
            principal: principal.clone(),
        });
    }
    Ok(())
}

/// Whether only an owner or an administrator can give a workload this claim. Most claims are not like
/// that: anyone's repository can have `ref=refs/heads/main`. So this returns false for any claim that
/// it does not know.
fn excludes_strangers(wanted: &ClaimMatch) -> bool {
    let value = wanted.value.as_str();
    let path: Vec<_> = wanted.claim.as_str().split('/').collect();
    let is_assigned = match path[..] {
        ["repository_owner_id" | "repository_id"] => true,
        // Keycloak gives the roles excluded here to every user, including anyone who has just
        // registered.
        ["", "realm_access", "roles"] => {
            !matches!(value, "offline_access" | "uma_authorization")
                && !value.starts_with("default-roles-")
        }
        ["", "resource_access", client, "roles"] => client != "account",
        _ => false,
    };
    is_assigned && !value.contains('*')
}

/// Returns the most specific of an issuer's rules that the claims match, and the principal that this
/// rule gives for these claims.
pub(crate) fn choose<'a>(
    mut rules: Vec<&'a IdentityRule>,
    claims: &Value,
) -> Result<(&'a IdentityRule, Principal), LoginRefusal> {
    let audience = &claims["aud"];
    let subject = &claims["sub"];
    rules.retain(|rule| each(audience).any(|one| one == rule.audience.as_str()));
    if rules.is_empty() {
        return Err(LoginRefusal::Audience(shown(audience)));
    }
    let text = subject.as_str().unwrap_or_default();
    rules.retain(|rule| !text.is_empty() && pattern::matches(rule.subject.as_str(), text));
    rules.sort_by_key(|rule| precedence(rule));
    let mut first_mismatch = None;
    for rule in rules {
        let Some(unmet) = rule.claims.iter().find(|wanted| !is_met(wanted, claims)) else {
            let principal = principal_for(rule, claims).map_err(LoginRefusal::Principal)?;
            return Ok((rule, principal));
        };
        first_mismatch.get_or_insert_with(|| LoginRefusal::Claim {
            claim: unmet.claim.to_string(),
            value: shown(claim(claims, unmet.claim.as_str())),
        });
    }
    Err(first_mismatch.unwrap_or_else(|| LoginRefusal::Subject(shown(subject))))
}

fn principal_for(rule: &IdentityRule, claims: &Value) -> Result<Principal, UnfitPrincipal> {
    PrincipalTemplate::parse(rule.principal.as_str())?.fill(claims)
}

/// Returns a rule's sort key; the rule with the lowest key wins. More specific rules come first, so
/// adding a wider rule changes no running workload's principal.
fn precedence(rule: &IdentityRule) -> impl Ord + use<> {
    let subject = rule.subject.as_str();
    let fixed_bytes = subject.bytes().filter(|byte| *byte != b'*').count();
    let narrowness = (!subject.contains('*'), fixed_bytes, rule.claims.len());
    (Reverse(narrowness), rule.name.clone())
}

fn is_met(wanted: &ClaimMatch, claims: &Value) -> bool {
    let mut values = each(claim(claims, wanted.claim.as_str())).filter_map(claim_text);
    values.any(|value| pattern::matches(wanted.value.as_str(), &value))
}

/// Returns the items of a list, or else the value itself.
fn each(value: &Value) -> impl Iterator<Item = &Value> {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
}
