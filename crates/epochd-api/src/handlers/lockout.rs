//! Keeps operators from locking everyone out.
//!
//! The state machine refuses to remove the last `operate` permission. That is not enough, because
//! the principal with that permission must also be able to authenticate. Two credentials count: a
//! token that never expires, and the client certificate of this request (a node does not know which
//! other certificates exist). An identity rule does not count, because somebody must be able to
//! change the rule if its issuer fails.

use epoch_core::Principal;
use epochd_machine::{Prefix, State, TokenLabel, Verb, Verbs};

use crate::auth::credential::Credential;
use crate::context::Api;
use crate::error::{ApiError, Result};

/// What an operator is about to change.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AccessChange<'a> {
    /// Sets or removes the principal's verbs at a prefix.
    Permission(&'a Principal, &'a Prefix, Option<Verbs>),
    /// Removes the principal's token.
    Token(&'a Principal, &'a TokenLabel),
}

impl Api {
    /// Refuses a change that would leave no operator able to authenticate, unless that is already
    /// the case.
    pub(crate) fn prevent_lockout(&self, change: AccessChange<'_>) -> Result<()> {
        let state = self.node.state.read();
        let by_certificate = match self.credential {
            Credential::Uri(_) => self.principal(&state),
            _ => None,
        };
        let permissions = state.permissions(None, usize::MAX).items;
        let operates =
            |verbs: Verbs, prefix: &Prefix| verbs.has(Verb::Operate) && prefix.is_everything();
        let before: Vec<&Principal> = permissions
            .iter()
            .filter(|row| operates(row.verbs, &row.prefix))
            .map(|row| &row.principal)
            .collect();
        let mut after = before.clone();
        if let AccessChange::Permission(principal, prefix, verbs) = change
            && prefix.is_everything()
        {
            after.retain(|operator| *operator != principal);
            if verbs.is_some_and(|verbs| operates(verbs, prefix)) {
                after.push(principal);
            }
        }
        let can_authenticate = |who: &Principal, change| {
            by_certificate.as_ref() == Some(who) || has_permanent_token(&state, who, change)
        };
        let is_by_jwt = matches!(self.credential, Credential::Jwt { .. });
        let could_operate = before.iter().any(|who| can_authenticate(who, None))
            || (is_by_jwt && after.len() < before.len());
        let stays_open = before.is_empty() && after.is_empty();
        if stays_open
            || !(could_operate || state.is_open())
            || after.iter().any(|who| can_authenticate(who, Some(change)))
        {
            return Ok(());
        }
        Err(ApiError::invalid(
            "no operator would be left that can authenticate: first give one a token that never \
             expires (epochctl permission token add), or make this change with the client \
             certificate of an operator that stays",
        ))
    }
}

/// Whether `operator` will still have a token that never expires once `change` is applied.
fn has_permanent_token(
    state: &State,
    operator: &Principal,
    change: Option<AccessChange<'_>>,
) -> bool {
    state.tokens(operator).any(|token| {
        let is_removed = matches!(change, Some(AccessChange::Token(owner, label))
            if owner == operator && *label == token.label);
        token.expires_ms.is_none() && !is_removed
    })
}
