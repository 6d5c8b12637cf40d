//! Rewords a refused acquire for `run` and `acquire`. A node's message is written for callers of the
//! API: it speaks of request ids, and names no holder after a wait.

use std::fmt;
use std::time::Duration;

use epoch_client::{Client, v1};
use epoch_core::{Reason, Scope, ScopeSet};
use tokio::time::timeout;

use crate::exit::CliError;
use crate::output::joined;
use crate::times;

/// How long looking up the holder may delay the error.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// What the user asked for on the command line.
#[derive(Debug)]
pub(crate) struct Wanted<'a> {
    pub(crate) scopes: WantedScopes<'a>,
    pub(crate) wait: Option<Duration>,
    pub(crate) has_request_id: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum WantedScopes<'a> {
    One(&'a Scope),
    AnyOf(&'a ScopeSet),
    AllOf(&'a [Scope]),
}

impl fmt::Display for WantedScopes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(scope) => write!(f, "{scope}"),
            Self::AnyOf(set) => write!(f, "one of {set}"),
            Self::AllOf(scopes) => f.write_str(&joined(scopes.iter(), ", ")),
        }
    }
}

impl Wanted<'_> {
    /// Returns `error` with a message about the user's scope and flags. Its reason and exit code stay.
    pub(crate) async fn explain(&self, client: &Client, error: CliError) -> CliError {
        let is_held = matches!(
            Reason::parse(error.reason),
            Some(Reason::ScopeHeld | Reason::WaitExpired)
        );
        let state = match self.refused_scope(&error).filter(|_| is_held) {
            Some(scope) => timeout(LOOKUP_TIMEOUT, readable_state(client, scope))
                .await
                .ok(),
            None => None,
        };
        self.reworded(error, state.flatten())
    }

    /// Returns the scope that was refused, unless a whole set was. If several scopes were requested,
    /// the node's message begins with that scope.
    fn refused_scope(&self, error: &CliError) -> Option<&Scope> {
        let is_named = |scope: &&Scope| error.message.starts_with(&format!("{scope}: "));
        match self.scopes {
            WantedScopes::One(scope) => Some(scope),
            WantedScopes::AnyOf(_) => None,
            WantedScopes::AllOf(scopes) => scopes.iter().find(is_named).or(scopes.first()),
        }
    }

    fn reworded(&self, error: CliError, state: Option<v1::ScopeState>) -> CliError {
        let refused = self.refused_scope(&error);
        let scope = refused.map_or(self.scopes, WantedScopes::One);
        let held = state.and_then(|state| {
            let (holder, epoch) = (state.holder?, state.epoch?);
            Some(format!("held by {holder:?}, at epoch {epoch}"))
        });
        let is_single = !matches!(self.scopes, WantedScopes::AllOf(_));
        let later = match is_single && self.wait.is_none() {
            true => "try again later, or add --wait to queue for it",
            false => "try again later",
        };
        let again = match self.has_request_id {
            true => "run it again with a new --request-id",
            false => "run it again",
        };
        let (message, next_step) = match (Reason::parse(error.reason), held, self.wait) {
            (Some(Reason::ScopeHeld), Some(held), _) => {
                (format!("{scope} is {held}"), later.to_owned())
            }
            (Some(Reason::ScopeHeld | Reason::LockDelayed), ..) => {
                return error.with_next_step(later);
            }
            (Some(Reason::WaitExpired), _, Some(Duration::MAX)) => (
                format!("the cluster gave up the wait for {scope}, because it was cut off"),
                again.to_owned(),
            ),
            (Some(Reason::WaitExpired), held, Some(wait)) => {
                let wait = times::human(wait);
                let held = held.map(|held| format!(", and it is {held}"));
                let held = held.unwrap_or_default();
                (
                    format!("{scope} was not granted within --wait {wait}{held}"),
                    format!("{again}, or give a longer --wait"),
                )
            }
            (Some(Reason::WaitCancelled), ..) => (
                format!("the wait for {scope} was cancelled"),
                format!("to wait anew, {again}"),
            ),
            (Some(Reason::AlreadyHeld), ..) if is_single => {
                return error.with_next_step("use that grant, release it, or add --reissue");
            }
            _ => return error,
        };
        CliError {
            message,
            next_step,
            ..error
        }
    }
}

/// Returns the scope's state if the caller may read it. The permission is checked before the read,
/// because the node would record a denied read in its metrics and its audit log.
async fn readable_state(client: &Client, scope: &Scope) -> Option<v1::ScopeState> {
    let caller = client.who_am_i(v1::WhoAmIRequest {}).await.ok()?;
    let allows_read = |permission: &v1::Permission| {
        scope.as_str().starts_with(&permission.prefix)
            && permission.verbs.iter().any(|verb| verb == "read")
    };
    if !caller.open && !caller.permissions.iter().any(allows_read) {
        return None;
    }
    let request = v1::GetRequest {
        scope: scope.to_string(),
        queue_limit: 1,
    };
    client.get(request).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the error text for a node's refusal to grant `scopes`, given that `holder` holds the
    /// refused scope.
    fn text(scopes: &[&str], has_request_id: bool, reason: Reason, holder: Option<&str>) -> String {
        let scopes: Vec<_> = scopes.iter().map(|name| name.parse().unwrap()).collect();
        let wanted = Wanted {
            scopes: match &scopes[..] {
                [scope] => WantedScopes::One(scope),
                scopes => WantedScopes::AllOf(scopes),
            },
            wait: (reason == Reason::WaitExpired).then_some(Duration::from_secs(5)),
            has_request_id,
        };
        let state = holder.map(|holder| v1::ScopeState {
            holder: Some(holder.to_owned()),
            epoch: Some(7),
            ..v1::ScopeState::default()
        });
        let error = CliError::refused(reason, format!("b: refused; {}", reason.next_step()));
        wanted.reworded(error, state).text()
    }

    #[test]
    fn a_refusal_names_the_holder_and_only_flags_that_apply() {
        assert_eq!(
            text(&["b"], false, Reason::ScopeHeld, Some("h")),
            r#"b is held by "h", at epoch 7; try again later, or add --wait to queue for it"#
        );
        assert_eq!(
            text(&["a", "b"], false, Reason::ScopeHeld, Some("h")),
            r#"b is held by "h", at epoch 7; try again later"#
        );
        assert_eq!(
            text(&["b"], false, Reason::LockDelayed, None),
            "b: refused; try again later, or add --wait to queue for it"
        );
        assert_eq!(
            text(&["b"], false, Reason::WaitExpired, None),
            "b was not granted within --wait 5s; run it again, or give a longer --wait"
        );
        for reason in [Reason::WaitExpired, Reason::WaitCancelled] {
            assert!(!text(&["b"], false, reason, None).contains("request"));
            assert!(text(&["b"], true, reason, None).contains("a new --request-id"));
        }
    }
}
