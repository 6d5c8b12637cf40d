//! Permissions, tokens and limits of principals.

use std::num::NonZeroU64;

use epoch_core::Principal;
use epoch_proto::v1;
use epochd_machine::commands::{
    AddToken, GrantPermission, RemoveToken, RevokePermission, SetLimits,
};
use epochd_machine::{Format, Limits, Permission, State, TokenLabel, Verb};

use super::lockout::AccessChange;
use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::page;
use crate::fields::parse::{self, InField as _};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Sets a principal's verbs at a prefix. If an identity rule builds the principal's name from a
    /// token's claims, the principal cannot get `operate`.
    pub(crate) async fn grant_permission(
        &self,
        request: v1::GrantPermissionRequest,
    ) -> Result<v1::GrantPermissionResponse> {
        let principal = parse::principal(&request.principal)?;
        let prefix = parse::permission_prefix(request.prefix.as_deref())?;
        let verbs = parse::verbs(&request.verbs)?;
        if verbs.has(Verb::Metrics) && !prefix.is_everything() {
            let why =
                "the verb metrics applies to the whole cluster: give it with the empty prefix";
            return Err(ApiError::field("prefix", why));
        }
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::GRANT_PERMISSION, AccessTarget::Nothing)?;
        let known = self.node.state.read().identity();
        if verbs.has(Verb::Operate)
            && let Some(rule) = known.rules().find(|rule| rule.reserves(principal.as_str()))
        {
            let why = format!(
                "the identity rule {} builds this name from claims, so it may not operate; give \
                 that workload a rule with a fixed principal",
                rule.name
            );
            return Err(ApiError::field("principal", why));
        }
        self.prevent_lockout(AccessChange::Permission(&principal, &prefix, Some(verbs)))?;
        let command = GrantPermission {
            by,
            permission: Permission {
                principal,
                prefix,
                verbs,
            },
        };
        self.operate(command).await?;
        Ok(v1::GrantPermissionResponse {})
    }

    /// Removes a principal's permission at a prefix, unless that would lock all operators out.
    pub(crate) async fn revoke_permission(
        &self,
        request: v1::RevokePermissionRequest,
    ) -> Result<v1::RevokePermissionResponse> {
        let principal = parse::principal(&request.principal)?;
        let prefix = parse::permission_prefix(request.prefix.as_deref())?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::REVOKE_PERMISSION, AccessTarget::Nothing)?;
        self.prevent_lockout(AccessChange::Permission(&principal, &prefix, None))?;
        let command = RevokePermission {
            by,
            principal,
            prefix,
        };
        let revoked = self.operate(command).await?;
        Ok(v1::RevokePermissionResponse { revoked })
    }

    /// Registers a token by its hash. The token itself never reaches the cluster.
    pub(crate) async fn add_token(
        &self,
        request: v1::AddTokenRequest,
    ) -> Result<v1::AddTokenResponse> {
        let principal = parse::principal(&request.principal)?;
        let label = TokenLabel::parse(&request.label).in_field("label")?;
        let form = "it is not a SHA-256 as base64url without padding; send the token's hash, \
                    never the token";
        let hash = epochd_node::login::token_hash::decode_hash(&request.hash)
            .ok_or(form)
            .in_field("hash")?;
        let ttl_ms = parse::token_ttl_ms(request.ttl.as_ref())?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::ADD_TOKEN, AccessTarget::Nothing)?;
        let expires_ms = ttl_ms.map(|ms| self.node.now_ms().saturating_add(ms));
        let expires_ms = expires_ms.and_then(NonZeroU64::new);
        let command = AddToken {
            by,
            principal,
            label,
            hash,
            expires_ms,
        };
        self.operate(command).await?;
        Ok(v1::AddTokenResponse {})
    }

    /// Removes a token, unless that would lock all operators out.
    pub(crate) async fn remove_token(
        &self,
        request: v1::RemoveTokenRequest,
    ) -> Result<v1::RemoveTokenResponse> {
        let principal = parse::principal(&request.principal)?;
        let label = TokenLabel::parse(&request.label).in_field("label")?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::REMOVE_TOKEN, AccessTarget::Nothing)?;
        self.prevent_lockout(AccessChange::Token(&principal, &label))?;
        let command = RemoveToken {
            by,
            principal,
            label,
        };
        let removed = self.operate(command).await?;
        Ok(v1::RemoveTokenResponse { removed })
    }

    /// Replaces all of a principal's limits.
    pub(crate) async fn set_limits(
        &self,
        request: v1::SetLimitsRequest,
    ) -> Result<v1::SetLimitsResponse> {
        let principal = parse::principal(&request.principal)?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::SET_LIMITS, AccessTarget::Nothing)?;
        let limits = limits_of(request.limits.as_ref(), self.node.state.read().format());
        let command = SetLimits {
            by,
            principal,
            limits,
        };
        self.operate(command).await?;
        // Clients of 0.2.0 take a missing echo to mean that the node has ignored that limit.
        Ok(v1::SetLimitsResponse {
            record_bytes: request.limits.and_then(|limits| limits.record_bytes),
            tasks: request.limits.and_then(|limits| limits.tasks),
        })
    }

    /// Lists one page of principals, each with its permissions, tokens and limits.
    pub(crate) async fn list_permissions(
        &self,
        request: v1::ListPermissionsRequest,
    ) -> Result<v1::ListPermissionsResponse> {
        let limit = parse::rows("limit", request.limit)?;
        let after = page::decode(request.page.as_deref())?;
        self.reserve_large_reply().await?;
        forward_unless_leader!(self, request);
        self.admit(rpcs::LIST_PERMISSIONS, AccessTarget::Nothing)?;
        self.confirm_read(rpcs::LIST_PERMISSIONS, AccessTarget::Nothing)
            .await?;
        let state = self.node.state.read();
        let mut principals = state.principals(after.as_ref(), limit + 1);
        let more = principals.len() > limit;
        principals.truncate(limit);
        let last = principals.last().filter(|_| more);
        Ok(v1::ListPermissionsResponse {
            next_page: last.map(page::encode),
            principals: principals
                .iter()
                .map(|principal| principal_message(&state, principal))
                .collect(),
        })
    }
}

/// Converts the limits in a request to the state machine's type. `format` is the cluster's.
fn limits_of(limits: Option<&v1::Limits>, format: Format) -> Limits {
    let Some(limits) = limits.filter(|limits| **limits != v1::Limits::default()) else {
        return Limits::default();
    };
    Limits {
        sessions: limits.sessions,
        grants: limits.grants,
        waits: limits.waits,
        requests_per_second: limits.requests_per_second,
        record_bytes: limits.record_bytes,
        tasks: limits.tasks,
        drill: limits_marker(format),
    }
}

pub(crate) fn permission_messages(state: &State, principal: &Principal) -> Vec<v1::Permission> {
    let message = |Permission { prefix, verbs, .. }: &Permission| v1::Permission {
        prefix: prefix.to_string(),
        verbs: verbs.iter().map(|verb| verb.as_str().to_owned()).collect(),
    };
    state.permissions_of(principal).map(message).collect()
}

fn principal_message(state: &State, principal: &Principal) -> v1::Principal {
    let limits = state.limits(principal);
    let record_bytes = state.record_usage(&Some(principal.clone())).bytes as u64;
    let tasks = state.retried_tasks(&Some(principal.clone()));
    v1::Principal {
        principal: principal.to_string(),
        permissions: permission_messages(state, principal),
        tokens: state
            .tokens(principal)
            .map(|token| v1::Token {
                label: token.label.to_string(),
                created_ms: token.created_ms,
                expires_ms: token.expires_ms.map(NonZeroU64::get),
            })
            .collect(),
        limits: (!limits.are_none()).then_some(v1::Limits {
            sessions: limits.sessions,
            grants: limits.grants,
            waits: limits.waits,
            requests_per_second: limits.requests_per_second,
            record_bytes: limits.record_bytes,
            tasks: limits.tasks,
        }),
        record_bytes: (record_bytes > 0).then_some(record_bytes),
        tasks: u32::try_from(tasks).ok().filter(|tasks| *tasks > 0),
    }
}

/// Returns the value of an extra field that a principal's limits have only in the test format
/// `Format::DRILL`. Upgrade drills use this field to write data that a node without that format cannot read.
fn limits_marker(format: Format) -> Option<u32> {
    (format >= Format::DRILL).then_some(format.0.into())
}
