//! The report on who can use a restored cluster.

use std::time::{Duration, UNIX_EPOCH};

use epoch_core::Principal;
use epochd_machine::{IdentityRule, Permission, State, Token};

/// The most items that one list shows. Items that concern operators come first.
const LISTED_MAX: usize = 20;
/// The end of the year 9999, after which RFC 3339 has no dates.
const DATE_MS_MAX: u64 = 253_402_300_799_000;
const RESTORE_AGAIN: &str = "delete the new folders, and restore again with --operator NAME";

/// Says who has access to `state` at `now_ms`, a line each.
pub(super) fn report(state: &State, now_ms: u64, has_new_operator: bool) -> Vec<String> {
    if state.is_open() {
        return vec![format!(
            "WARNING: the restored cluster is open to anyone. The backup has no permissions, so \
             whoever reaches a node may do everything. To close it from the start, {RESTORE_AGAIN}."
        )];
    }
    let operates = |principal: &Principal| state.may_operate(Some(principal));
    let principals = state.principals(None, usize::MAX);
    let (operators, others): (Vec<_>, Vec<_>) = principals.into_iter().partition(operates);
    let permissions = others.iter().flat_map(|other| state.permissions_of(other));

    let mut tokens: Vec<_> = state.all_tokens().collect();
    tokens.sort_by_key(|token| (token.has_expired(now_ms), !operates(&token.principal)));
    let identity = state.identity();
    let mut rules: Vec<_> = identity.rules().collect();
    rules.sort_by_key(|rule| {
        !rule
            .principal
            .as_str()
            .parse()
            .is_ok_and(|name| operates(&name))
    });

    let mut lines = vec!["Who has access:".to_owned()];
    lines.extend(list(
        "Operators",
        operators.iter().map(|name| quoted(name.as_str())),
    ));
    lines.extend(list(
        "Permissions of others",
        permissions.map(describe_permission),
    ));
    lines.extend(list(
        "Tokens",
        tokens.iter().map(|token| describe_token(token, now_ms)),
    ));
    lines.extend(list("Identity rules", rules.into_iter().map(describe_rule)));
    lines.push(
        "A client certificate with one of these names works too, if the nodes trust its CA.\n\
         Changes after the backup are undone: what is listed is in force even if you removed it later, \
         and what you added later is gone. For the whole lists, run `epochctl permission list` and \
         `epochctl identity list`."
            .to_owned(),
    );
    let can_operate = |token: &&Token| operates(&token.principal) && !token.has_expired(now_ms);
    if !tokens.iter().any(can_operate) {
        lines.push(format!(
            "WARNING: no operator has a valid token. Unless one signs in another way, {RESTORE_AGAIN}."
        ));
    } else if !has_new_operator {
        lines.push(format!(
            "If you have none of the operators' tokens, {RESTORE_AGAIN}."
        ));
    }
    lines
}

/// Returns a title with the number of items, followed by the first few items.
pub(super) fn list(title: &str, mut items: impl Iterator<Item = String>) -> Vec<String> {
    let first = items.by_ref().take(LISTED_MAX);
    let mut lines: Vec<_> = first.map(|item| format!("    {item}")).collect();
    let more = items.count();
    lines.insert(0, format!("  {title}: {}", lines.len() + more));
    if more > 0 {
        lines.push(format!("    and {more} more"));
    }
    lines
}

/// Quotes a user's text, with escapes for all that a terminal would interpret.
pub(super) fn quoted(text: &str) -> String {
    format!("{text:?}")
}

pub(super) fn token_name(token: &Token) -> String {
    format!("{} of {}", token.label, quoted(token.principal.as_str()))
}

fn describe_token(token: &Token, now_ms: u64) -> String {
    let date = |ms: u64| {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(DATE_MS_MAX)))
    };
    let expiry = match token.expires_ms {
        None => "never expires".to_owned(),
        Some(ms) if token.has_expired(now_ms) => format!("expired {}", date(ms.get())),
        Some(ms) => format!("expires {}", date(ms.get())),
    };
    // A rotation may reuse a label. The date tells the two tokens apart.
    format!(
        "{}: {expiry}, added {}",
        token_name(token),
        date(token.created_ms)
    )
}

fn describe_permission(permission: &Permission) -> String {
    let scopes = match permission.prefix.is_everything() {
        true => "all scopes".to_owned(),
        false => quoted(permission.prefix.as_str()),
    };
    let name = quoted(permission.principal.as_str());
    format!("{name}: {} on {scopes}", permission.verbs)
}

fn describe_rule(rule: &IdentityRule) -> String {
    let [name, subject, issuer, principal] =
        [&rule.name, &rule.subject, &rule.issuer, &rule.principal]
            .map(|text| quoted(text.as_str()));
    let condition = match rule.claims.is_empty() {
        true => "",
        false => ", if further claims match",
    };
    format!("{name}: the subject {subject} of {issuer} is {principal}{condition}")
}
