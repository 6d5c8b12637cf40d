//! The access check: who the caller is, and whether it may make a call. Each RPC's requirement is
//! listed in [`rpcs`](crate::rpcs).

use std::fmt;
use std::time::Duration;

use epoch_core::{Holder, Principal, Reason, Scope, ScopeSet, SessionId};
use epochd_machine::{CommandError, State, Verb, Wanted};
use tokio::sync::SemaphorePermit;

use super::credential::Credential;
use super::needs::{Needs, Rpc};
use crate::context::Api;
use crate::error::{ApiError, Result};

/// How many times a follower checks an unknown token. The token may be in an entry that the
/// follower has not applied yet.
const TOKEN_TRIES: u32 = 6;
/// The pause between two checks of an unknown token.
const TOKEN_RETRY_AFTER: Duration = Duration::from_millis(50);

/// What a call acts on.
#[derive(Debug, Clone, Copy)]
pub enum AccessTarget<'a> {
    /// The cluster, or the caller's own session.
    Nothing,
    /// One scope.
    Scope(&'a Scope),
    /// Each of these scopes.
    Scopes(&'a [&'a Scope]),
    /// Each scope of this set.
    Set(&'a ScopeSet),
    /// Every scope that begins with this prefix.
    Prefix(&'a str),
    /// The holder of a new session, which must belong to the caller.
    Holder(&'a Holder),
}

impl<'a> From<&'a Wanted> for AccessTarget<'a> {
    fn from(wanted: &'a Wanted) -> Self {
        match wanted {
            Wanted::One(scope) => Self::Scope(scope),
            Wanted::Any(set) => Self::Set(set),
        }
    }
}

impl fmt::Display for AccessTarget<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => Ok(()),
            Self::Scope(scope) => write!(f, "{scope}"),
            Self::Scopes(scopes) => {
                let names: Vec<_> = scopes.iter().map(|scope| scope.as_str()).collect();
                f.write_str(&names.join(", "))
            }
            Self::Set(set) => write!(f, "{set}"),
            Self::Prefix(prefix) => write!(f, "{prefix:?} and all that begins with it"),
            Self::Holder(holder) => write!(f, "holder {holder}"),
        }
    }
}

/// The caller's principal; `None` while the cluster has no permissions.
type AdmittedAs = Option<Principal>;

/// The result of an access check. On success it has the admitted caller. On failure it has the error,
/// and the denied principal if that is known.
type AccessDecision = std::result::Result<AdmittedAs, (Option<Principal>, ApiError)>;

impl Api {
    /// Checks the caller's permission and rate limit against this node's state. Call it before any
    /// lookup, so that a denial does not reveal whether the target exists.
    pub(crate) fn admit(&self, rpc: Rpc, target: AccessTarget<'_>) -> Result<AdmittedAs> {
        if rpc.needs == Needs::Nothing {
            return Ok(None);
        }
        let state = self.node.state.read();
        let checked = self.check_permission(&state, rpc, target);
        let checked = checked.and_then(|caller| self.check_rate(&state, rpc, caller));
        drop(state);
        let who = checked.as_ref().unwrap_or_else(|(who, _)| who);
        self.describe_call(who.as_ref(), target);
        let caller = checked.map_err(|denial| self.record(denial, rpc, target))?;
        if let Some(connection) = &self.connection {
            connection.prove(caller.as_ref());
        }
        Ok(caller)
    }

    /// Like [`admit`](Self::admit), and also checks that `session` belongs to the caller.
    pub(crate) fn admit_in(
        &self,
        session: &SessionId,
        rpc: Rpc,
        target: AccessTarget<'_>,
    ) -> Result<()> {
        let caller = self.admit(rpc, target)?;
        check_session_owner(&self.node.state.read(), caller.as_ref(), session)
    }

    /// Checks access for a call that any node answers. A follower may not have applied a new token yet,
    /// so it retries briefly before it rejects a token.
    pub async fn admit_locally(&self, rpc: Rpc, target: AccessTarget<'_>) -> Result<AdmittedAs> {
        let has_token = self.credential.token_hash().is_some();
        if has_token && self.node.state.read().bundle().is_none() {
            // This node has no state yet, so it cannot tell a wrong token from a right one.
            return Err(self.node.why_no_leader().into());
        }
        for _ in 1..TOKEN_TRIES {
            match self.admit(rpc, target) {
                Err(error)
                    if error.reason == Reason::Unauthenticated
                        && has_token
                        && self.node.serving().is_none() =>
                {
                    tokio::time::sleep(TOKEN_RETRY_AFTER).await;
                }
                decided => return decided,
            }
        }
        self.admit(rpc, target)
    }

    /// Checks access for a read that any node answers, and waits until this node has applied every
    /// acknowledged write. If `is_stale`, the caller accepts an old state, so this does not wait.
    pub(crate) async fn admit_current(
        &self,
        rpc: Rpc,
        target: AccessTarget<'_>,
        is_stale: bool,
    ) -> Result<AdmittedAs> {
        if is_stale {
            return self.admit_locally(rpc, target).await;
        }
        // If this node's state would deny the caller, decide only after catching up with the leader:
        // the token or the permission may be in entries that this node lacks.
        let admitted = match self.has_credential() && !self.is_permitted(rpc, target) {
            true => None,
            false => Some(self.admit(rpc, target)?),
        };
        self.catch_up().await?;
        match admitted {
            Some(_) => self.readmit(rpc, target),
            None => self.admit(rpc, target),
        }
    }

    fn has_credential(&self) -> bool {
        !matches!(self.credential, Credential::None | Credential::Malformed(_))
    }

    /// Confirms a leader's access denial with a quorum before the caller sees it. Other errors are
    /// returned unchanged.
    ///
    /// The denial may be outdated in two ways: a later leader has allowed the call, or the
    /// followers have applied an entry that allows it while this leader was waiting for its own
    /// disk.
    pub(crate) async fn confirm_denial(&self, error: ApiError) -> ApiError {
        let is_denial = matches!(
            error.reason,
            Reason::Unauthenticated | Reason::PermissionDenied
        );
        if !is_denial || !self.has_credential() || self.node.serving().is_none() {
            return error;
        }
        if let Err(unconfirmed) = self.node.reads.confirm().await {
            return unconfirmed.into();
        }
        let is_outdated = |number| self.node.state.read().has_widened_access_since(number);
        match error.denied_as_of.is_some_and(is_outdated) {
            true => ApiError::access_changed(),
            false => error,
        }
    }

    /// Makes an admitted read on the leader linearizable: confirms the leadership with a quorum,
    /// and then checks the caller's permission again.
    pub(crate) async fn confirm_read(&self, rpc: Rpc, target: AccessTarget<'_>) -> Result<()> {
        self.node.reads.confirm().await?;
        self.readmit(rpc, target).map(drop)
    }

    /// Like [`confirm_read`](Self::confirm_read), for a read of many rows. It also waits for a
    /// permit that limits concurrent scans; hold the permit during the read.
    pub(crate) async fn confirm_scan(
        &self,
        rpc: Rpc,
        target: AccessTarget<'_>,
    ) -> Result<Option<SemaphorePermit<'_>>> {
        self.node.reads.confirm().await?;
        let turn = self.node.scans.acquire().await.ok();
        self.readmit(rpc, target).map(|_| turn)
    }

    /// Checks again the permission of an admitted call. This does not count against a rate limit.
    pub fn readmit(&self, rpc: Rpc, target: AccessTarget<'_>) -> Result<AdmittedAs> {
        let checked = self.check_permission(&self.node.state.read(), rpc, target);
        if checked.is_err() && matches!(self.credential, Credential::Jwt { .. }) {
            self.check_token_still_valid()?;
        }
        checked.map_err(|denial| self.record(denial, rpc, target))
    }

    /// Whether the permission check would pass. Nothing is counted or audited.
    pub(crate) fn is_permitted(&self, rpc: Rpc, target: AccessTarget<'_>) -> bool {
        self.check_permission(&self.node.state.read(), rpc, target)
            .is_ok()
    }

    /// Authenticates the caller and checks its permission in `state`. A denial carries the number of
    /// the state's newest audit record, so that `confirm_denial` can detect an outdated denial.
    fn check_permission(
        &self,
        state: &State,
        rpc: Rpc,
        target: AccessTarget<'_>,
    ) -> AccessDecision {
        let unauthenticated = |why| Err((None, ApiError::new(Reason::Unauthenticated, why)));
        let decision = match self.authenticate(state) {
            Err(error) => Err((None, error)),
            Ok(_) if state.is_open() => Ok(None),
            Ok(None) if state.all_tokens().take(2).count() == 1 => unauthenticated(
                "the call has no token or client certificate. Unless it is given --open, `epochd \
                 init` writes the first token to operator.token (upgrade step \"Use the first \
                 operator's token\" in the changelog of 0.3.0)",
            ),
            Ok(None) => unauthenticated("the call has no token or client certificate"),
            Ok(Some(who)) if is_allowed(state, &who, rpc.needs, target) => Ok(Some(who)),
            Ok(Some(who)) => {
                let error = denial(&who, rpc.needs, target);
                Err((Some(who), error))
            }
        };
        decision.map_err(|(who, mut error)| {
            error.denied_as_of = Some(state.last_audited());
            (who, error)
        })
    }

    /// Enforces the principal's rate limit. Calls on the caller's own session are exempt, because they
    /// only renew, read or give up what the session has. Calls that need `operate` or `metrics` are
    /// exempt too, so that an operator can always lift a limit.
    fn check_rate(&self, state: &State, rpc: Rpc, caller: AdmittedAs) -> AccessDecision {
        if let Some(who) = &caller
            && !matches!(
                rpc.needs,
                Needs::OwnSession | Needs::Verb(Verb::Operate | Verb::Metrics)
            )
            && let Some(limit) = state.limits(who).requests_per_second
            && !self.node.rates.admits(who, limit)
        {
            let why = format!("{who} makes more than {limit} requests a second");
            return Err((caller, ApiError::new(Reason::RateLimited, why)));
        }
        Ok(caller)
    }

    /// Records a denial for the audit, and returns its error.
    fn record(
        &self,
        (who, error): (Option<Principal>, ApiError),
        rpc: Rpc,
        on: AccessTarget<'_>,
    ) -> ApiError {
        let denials = &self.node.denials;
        denials.record(who.as_ref(), rpc.name, on.to_string(), error.reason);
        error
    }

    /// Returns the principal of the caller's credential if the credential is valid, even while the
    /// cluster has no permissions.
    pub(crate) fn principal(&self, state: &State) -> Option<Principal> {
        self.authenticate(state).ok().flatten()
    }

    /// Returns `Some` if the caller has any permission other than `metrics`, or if the cluster has
    /// no permissions at all.
    pub(crate) fn known_caller(&self) -> Option<AdmittedAs> {
        let state = self.node.state.read();
        let principal = self.authenticate(&state).ok()?;
        let known = principal.filter(|who| state.is_user(who));
        (state.is_open() || known.is_some()).then_some(known)
    }

    /// Marks a known caller's connection as authenticated, which protects it from eviction. A follower
    /// must call this before it forwards a request. The request's own access check runs only on the
    /// leader, and the reply may come only after a long wait in a queue.
    pub(crate) fn prove_connection_if_known(&self) {
        if let Some(connection) = &self.connection
            && !connection.is_proven()
            && let Some(caller) = self.known_caller()
        {
            connection.prove(caller.as_ref());
        }
    }
}

/// Refuses a session that belongs to another principal. The error is that of an expired session, so
/// it does not reveal that the session exists.
pub(crate) fn check_session_owner(
    state: &State,
    caller: Option<&Principal>,
    session: &SessionId,
) -> Result<()> {
    match caller.and_then(|_| state.session(session)) {
        Some(session) if session.principal.as_ref() != caller => {
            Err(CommandError::SessionExpired.into())
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether `principal` has the permission that `needs` requires on the target.
fn is_allowed(state: &State, principal: &Principal, needs: Needs, on: AccessTarget<'_>) -> bool {
    let Needs::Verb(verb) = needs else {
        return needs == Needs::Credential || state.is_user(principal);
    };
    let who = Some(principal);
    match on {
        _ if verb == Verb::Operate => state.may_operate(who),
        _ if verb == Verb::Metrics => state.allows_somewhere(who, verb) || state.may_operate(who),
        AccessTarget::Scope(scope) => state.allows(who, verb, scope),
        AccessTarget::Scopes(scopes) => scopes.iter().all(|scope| state.allows(who, verb, scope)),
        AccessTarget::Set(set) => state.allows_set(who, verb, set),
        AccessTarget::Prefix(prefix) => state.allows_prefix(who, verb, prefix),
        AccessTarget::Holder(holder) => principal.owns(holder) && state.allows_somewhere(who, verb),
        AccessTarget::Nothing => false,
    }
}

/// Explains a denial from the request alone, without revealing whether the target exists.
fn denial(who: &Principal, needs: Needs, on: AccessTarget<'_>) -> ApiError {
    match on {
        AccessTarget::Holder(holder) if !who.owns(holder) => {
            let why = format!(
                "{who} opens sessions only for holders named {who} or {who}/…; \
                 put {who}/ before the holder's name"
            );
            ApiError::verbatim(Reason::PermissionDenied, why)
        }
        _ => ApiError::new(Reason::PermissionDenied, missing_permission(who, needs, on)),
    }
}

/// Returns the message of a denial, which says which permission `who` lacks.
fn missing_permission(who: &Principal, needs: Needs, on: AccessTarget<'_>) -> String {
    let Needs::Verb(verb) = needs else {
        return format!("{who} has no permission that allows this");
    };
    let what = match on {
        _ if verb == Verb::Operate => return format!("{who} may not operate the cluster"),
        _ if verb == Verb::Metrics => {
            let grant = "epochctl permission grant NAME --all --verbs metrics";
            return format!("{who} may not read the metrics: allow it with `{grant}`");
        }
        AccessTarget::Scope(_) | AccessTarget::Scopes(_) => "here",
        AccessTarget::Set(_) => "every scope of this set",
        AccessTarget::Prefix(_) => "every scope with this prefix",
        AccessTarget::Nothing | AccessTarget::Holder(_) => "anything",
    };
    format!("{who} has no permission to {} {what}", verb.as_str())
}
