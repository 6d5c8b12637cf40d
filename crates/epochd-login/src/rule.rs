//! Which rules are safe to store, and which rule a verified token falls under.

use std::cmp::Reverse;

use epoch_core::Principal;
use epoch_machine::{ClaimMatch, IdentityRule, TokenLabel};
use serde_json::Value;

use crate::jwt::{claim, claim_text};
use crate::pattern;
use crate::refusal::{LoginRefusal, shown};
use crate::template::PrincipalTemplate;

/// Refuses a rule that would admit strangers, or let a workload choose another's principal. The
/// error has the field and the reason.
pub fn check(rule: &IdentityRule) -> Result<(), (&'static str, String)> {
    let IdentityRule {
        name,
        subject,
        principal,
        ..
    } = rule;
    if TokenLabel::parse(name.as_str()).is_err() {
        let why = "give 1 to 64 of A-Z, a-z, 0-9, '.', '_' and '-'";
        return Err(("name", why.to_owned()));
    }
    if rule.audience.as_str().contains('*') {
        let why = "it is not a pattern; give the exact audience that names this cluster";
        return Err(("audience", why.to_owned()));
    }
    if !pattern::names_owner(subject.as_str()) && !rule.claims.iter().any(excludes_strangers) {
        let why = format!(
            "{subject} could match anyone's workload; give an exact subject, or a kind and a whole \
             owner before the first *, as in repo:acme/* or system:serviceaccount:agents:*, or an \
             exact claim: GitHub's repository_owner_id or repository_id, or a Keycloak role that \
             is no default, in /realm_access/roles or /resource_access/CLIENT/roles"
        );
        return Err(("subject", why));
    }
    PrincipalTemplate::parse(principal.as_str()).map_err(|why| ("principal", why.to_owned()))?;
    if rule.builds_principals() && !rule.reserves(principal.as_str()) {
        let why = format!(
            "a workload could take another principal's name; begin with the rule's name and a \
             colon, as in {name}:{principal}"
        );
        return Err(("principal", why));
    }
    Ok(())
}

/// Whether only an owner or an administrator can give a workload this claim. Most claims are not so:
/// anyone's repository can have `ref=refs/heads/main`. So an unknown claim does not count.
fn excludes_strangers(wanted: &ClaimMatch) -> bool {
    let value = wanted.value.as_str();
    let path = Vec::from_iter(wanted.claim.as_str().split('/'));
    let is_assigned = match path[..] {
        ["repository_owner_id" | "repository_id"] => true,
        // Keycloak gives the excepted roles to every user, also to one who registers.
        ["", "realm_access", "roles"] => {
            !matches!(value, "offline_access" | "uma_authorization")
                && !value.starts_with("default-roles-")
        }
        ["", "resource_access", client, "roles"] => client != "account",
        _ => false,
    };
    is_assigned && !value.contains('*')
}

/// The most specific of an issuer's rules that the claims match, and its principal for them.
pub(crate) fn choose<'a>(
    mut rules: Vec<&'a IdentityRule>,
    claims: &Value,
) -> Result<(&'a IdentityRule, Principal), LoginRefusal> {
    let (audience, subject) = (&claims["aud"], &claims["sub"]);
    rules.retain(|rule| each(audience).any(|one| one == rule.audience.as_str()));
    if rules.is_empty() {
        return Err(LoginRefusal::Audience(shown(audience)));
    }
    let text = subject.as_str().unwrap_or_default();
    rules.retain(|rule| !text.is_empty() && pattern::matches(rule.subject.as_str(), text));
    rules.sort_by_key(|rule| precedence(rule));
    let mut first_mismatch = None;
    for rule in rules {
        let Some(unmet) = rule.claims.iter().find(|it| !is_met(it, claims)) else {
            let template = PrincipalTemplate::parse(rule.principal.as_str());
            let principal = template
                .map_err(str::to_owned)
                .and_then(|it| it.fill(claims));
            return Ok((rule, principal.map_err(LoginRefusal::Principal)?));
        };
        first_mismatch.get_or_insert_with(|| LoginRefusal::Claim {
            claim: unmet.claim.to_string(),
            value: shown(claim(claims, unmet.claim.as_str())),
        });
    }
    Err(first_mismatch.unwrap_or_else(|| LoginRefusal::Subject(shown(subject))))
}

/// The lowest wins. So a wider rule that is added later changes no running workload's principal.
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

/// The items of a list, or else the value itself.
fn each(value: &Value) -> impl Iterator<Item = &Value> {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
}
