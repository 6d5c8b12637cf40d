//! Authenticates callers by mapping a credential to its principal. This file also has the WhoAmI call,
//! which reports the result.

use std::num::NonZeroU64;
use std::time::Duration;

use epoch_core::{Principal, Reason, SessionId};
use epoch_proto::v1;
use epochd_machine::State;
use epochd_node::access::issuer_keys::{COOL_DOWN, KeyAsker};
use epochd_node::login::LoginRefusal;

use super::access::AccessTarget;
use super::credential::Credential;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::handlers::permissions::permission_messages;
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Returns the principal of the caller's credential, or an error that says why the credential is
    /// invalid.
    pub(crate) fn authenticate(&self, state: &State) -> Result<Option<Principal>> {
        let invalid = |why: &str| ApiError::new(Reason::Unauthenticated, why);
        match &self.credential {
            Credential::None => Ok(None),
            Credential::Malformed(why) => Err(invalid(why)),
            // An operator may have registered a token that looks like a JWT.
            Credential::Jwt {
                token,
                is_key_awaited,
            } if state.token(&token.hash).is_none() => {
                match token.login(state, self.node.now_ms()) {
                    Ok(login) => Ok(Some(login.principal.clone())),
                    Err(refusal) => Err(jwt_error(&refusal, *is_key_awaited)),
                }
            }
            Credential::Token(_) | Credential::Jwt { .. } => {
                let hash = self.credential.token_hash();
                match hash.and_then(|hash| state.principal_of_token(hash, self.node.now_ms())) {
                    Some(principal) => Ok(Some(principal.clone())),
                    None => Err(invalid("the token is unknown or has expired")),
                }
            }
            Credential::Uri(uri) => Principal::parse(uri).map(Some).map_err(|_malformed| {
                invalid("the client certificate's URI is not a valid principal")
            }),
        }
    }

    /// Makes `token` the caller's credential, as if the request had it in its header.
    pub async fn present_token(&mut self, token: &str) {
        self.credential = Credential::of_token(token, &|text| self.node.workload_token(text));
        if let Some(refusal) = self.missing_key() {
            Box::pin(self.look_for_key(refusal)).await;
        }
    }

    /// Fails if the caller's token has become invalid during the call. The error is `NoLeader`,
    /// which clients retry. The retry carries the client's current token, or is
    /// refused.
    pub(crate) fn check_token_still_valid(&self) -> Result<()> {
        if self.credential.token_hash().is_none() {
            return Ok(());
        }
        let checked = self.authenticate(&self.node.state.read());
        checked.map(drop).map_err(|error| {
            let why = format!("call again with the current token: {}", error.message);
            ApiError::verbatim(Reason::NoLeader, why)
        })
    }

    /// Returns why the caller's JWT is refused, if newer keys from its issuer might make it valid.
    pub(crate) fn missing_key(&self) -> Option<LoginRefusal> {
        let Credential::Jwt { token, .. } = &self.credential else {
            return None;
        };
        let refusal = token.result(&self.node.state.read()).err();
        refusal.filter(|refusal| refusal.issuer_to_ask().is_some())
    }

    /// Makes the leader fetch a [missing key](Self::missing_key) before the call begins, and
    /// records whether the key may still arrive. A follower triggers the fetch by forwarding a
    /// WhoAmI call.
    pub(crate) async fn look_for_key(&mut self, refusal: LoginRefusal) {
        let may_come = match self.remote_leader(Duration::ZERO) {
            Ok(None) => self.node.look_for_key(&refusal, KeyAsker::Stranger).await,
            Ok(Some(leader)) => match leader.forward(v1::WhoAmIRequest {}).await {
                Ok(_) => self.node.catch_up().await.is_err(),
                Err(error) => error.reason != Reason::Unauthenticated,
            },
            Err(_no_leader) => true,
        };
        if let Credential::Jwt { is_key_awaited, .. } = &mut self.credential {
            *is_key_awaited = may_come;
        }
    }

    /// On the leader, fetches an issuer's missing key for keepalives of existing sessions. The minimum
    /// pause between these fetches (their cool-down) is shorter than for unknown callers, because the
    /// sessions' leases could expire during the cool-down that applies to unknown callers.
    pub(crate) async fn look_for_holders_key(
        &self,
        mut sessions: impl Iterator<Item = &SessionId>,
    ) {
        if let Some(refusal) = self.missing_key()
            && sessions.any(|id| self.node.state.read().session(id).is_some())
        {
            Box::pin(self.node.look_for_key(&refusal, KeyAsker::Holder)).await;
            // The first call may only have joined an unknown caller's fetch that began before the
            // key was published, so fetch once more.
            if let Some(refusal) = self.missing_key() {
                Box::pin(self.node.look_for_key(&refusal, KeyAsker::Holder)).await;
            }
        }
    }

    /// Reports the caller's principal, its permissions and how it authenticated.
    pub(crate) async fn who_am_i(&self, request: v1::WhoAmIRequest) -> Result<v1::WhoAmIResponse> {
        forward_unless_leader!(self, request);
        self.admit(rpcs::WHO_AM_I, AccessTarget::Nothing)?;
        self.node.reads.confirm().await?;
        let state = self.node.state.read();
        let principal = self.authenticate(&state)?;
        let mut reply = v1::WhoAmIResponse {
            permissions: principal
                .iter()
                .flat_map(|who| permission_messages(&state, who))
                .collect(),
            principal: principal.map(String::from),
            open: state.is_open(),
            ..v1::WhoAmIResponse::default()
        };
        let registered = self
            .credential
            .token_hash()
            .and_then(|hash| state.token(hash));
        let method = match (&self.credential, registered) {
            (_, Some(token)) => {
                reply.label = Some(token.label.to_string());
                reply.expires_ms = token.expires_ms.map(NonZeroU64::get);
                "token"
            }
            (Credential::Jwt { token, .. }, None) => {
                let login = token
                    .result(&state)
                    .map_err(|refusal| jwt_error(&refusal, false))?;
                reply.rule = Some(login.rule.name.to_string());
                reply.issuer = Some(login.rule.issuer.to_string());
                reply.subject = Some(login.subject.clone());
                reply.expires_ms = Some(login.lifetime.expires_ms);
                "identity"
            }
            (Credential::Uri(_), None) => "certificate",
            (_, None) => "none",
        };
        reply.method = method.to_owned();
        Ok(reply)
    }
}

/// Returns the error for a refused JWT. It is retryable while the JWT's signing key may still arrive.
fn jwt_error(refusal: &LoginRefusal, is_key_awaited: bool) -> ApiError {
    match refusal.issuer_to_ask() {
        // Clients retry `Overloaded`, so no call fails because an issuer has rotated its key.
        Some((issuer, _)) if is_key_awaited => {
            let why = format!(
                "no known key verifies the token's signature, and {issuer} is asked for new keys \
                 at most every {COOL_DOWN:?}; try again, or check the issuer (epochctl identity list)"
            );
            ApiError::verbatim(Reason::Overloaded, why)
        }
        _ => ApiError::verbatim(Reason::Unauthenticated, refusal.to_string()),
    }
}
