//! Operators' calls for identity rules.

use epoch_core::trimmed;
use epoch_proto::v1;
use epochd_machine::commands::{PutIdentityRule, PutIssuerKeys, RemoveIdentityRule};
use epochd_machine::{
    BoundedList, ClaimMatch, ISSUER_CA_BYTES_MAX, IdentityRule, IdentityText, IdentityView,
    IssuerKeys, IssuerSource, TokenIssuer,
};
use epochd_node::login::{fetch, keys, rule, shared_keys};

use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse::InField as _;
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Adds or replaces an identity rule. If the issuer's keys come from discovery, and the issuer is
    /// new or the request names its key source, the leader fetches the keys first.
    pub(crate) async fn put_identity_rule(
        &self,
        request: v1::PutIdentityRuleRequest,
    ) -> Result<v1::PutIdentityRuleResponse> {
        let rule = Box::new(parse_rule(&request)?);
        let (source, mut keys) = parse_source(&request)?;
        if let Some(leader) = self.remote_leader(fetch::FETCH_WITHIN)? {
            return leader.forward(request).await;
        }
        let by = self.admit(rpcs::PUT_IDENTITY_RULE, AccessTarget::Nothing)?;
        let name = rule.issuer.clone();
        let known = self.node.state.read().identity();
        let replaced = known.rules().any(|old| old.name == rule.name);
        let source = source.or_else(|| known.issuer(&name).is_none().then(IssuerSource::default));
        let to_fetch = source.clone().filter(|source| !source.is_fixed);
        let to_fetch = to_fetch.map(|source| TokenIssuer { name, source });
        if let Some(issuer) = &to_fetch {
            keys = self.first_keys(issuer).await?;
        }
        self.operate(PutIdentityRule {
            by,
            rule,
            source,
            keys,
        })
        .await?;
        if let Some(issuer) = &to_fetch {
            self.node
                .key_fetches
                .record_success(&issuer.name, self.node.now_ms());
        }
        Ok(v1::PutIdentityRuleResponse { replaced })
    }

    /// Refuses to store a rule that would wrongly change the keys that other rules of the same issuer
    /// rely on. Call it while the access gate is closed, or two concurrent calls could both find the
    /// issuer unknown.
    pub(crate) async fn check_shared_keys(&self, put: &PutIdentityRule) -> Result<()> {
        if put.source.is_some() {
            self.await_earlier_proposals().await?;
        }
        let known = self.node.state.read().identity();
        shared_keys::check(put, &known).map_err(|why| ApiError::field("issuer", why))
    }

    /// Waits until all earlier proposals are applied. An earlier `PutIdentityRule` that timed out may
    /// be in the log but not applied yet, so a check of the state would miss it. This function
    /// therefore commits one more command and waits for it. That command changes nothing, because it
    /// names an issuer with a blank name, and no such issuer exists.
    async fn await_earlier_proposals(&self) -> Result<()> {
        let issuer = TokenIssuer {
            name: IdentityText::parse(" ").in_field("issuer")?,
            source: IssuerSource::default(),
        };
        let keys = IssuerKeys::default();
        let command = PutIssuerKeys { issuer, keys }.into();
        self.node.proposer.propose(command).await?;
        Ok(())
    }

    /// Fetches an issuer's keys when an operator stores a rule for it. If the source of the keys is
    /// broken, the operator's call then fails, instead of every workload's login later.
    async fn first_keys(&self, issuer: &TokenIssuer) -> Result<IssuerKeys> {
        let why = match self.node.fetch_keys(issuer, fetch::FETCH_WITHIN).await {
            Ok(keys) if keys.is_empty() => keys::KeySetError::NoUsableKey.to_string(),
            Ok(keys) => return Ok(keys),
            Err(error) => format!(
                "node {} cannot fetch its keys: {error:#}; check the address, or give the issuer's \
                 keys (--keys)",
                self.node.id
            ),
        };
        Err(ApiError::field("issuer", why))
    }

    /// Removes an identity rule. The reply says whether the rule existed.
    pub(crate) async fn remove_identity_rule(
        &self,
        request: v1::RemoveIdentityRuleRequest,
    ) -> Result<v1::RemoveIdentityRuleResponse> {
        let name = text("name", &request.name)?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::REMOVE_IDENTITY_RULE, AccessTarget::Nothing)?;
        let removed = self.operate(RemoveIdentityRule { by, name }).await?;
        Ok(v1::RemoveIdentityRuleResponse { removed })
    }

    /// Lists the identity rules, and each issuer's keys and last fetch.
    pub(crate) async fn list_identity_rules(
        &self,
        request: v1::ListIdentityRulesRequest,
    ) -> Result<v1::ListIdentityRulesResponse> {
        self.reserve_large_reply().await?;
        forward_unless_leader!(self, request);
        self.admit(rpcs::LIST_IDENTITY_RULES, AccessTarget::Nothing)?;
        self.confirm_read(rpcs::LIST_IDENTITY_RULES, AccessTarget::Nothing)
            .await?;
        let known = self.node.state.read().identity();
        Ok(v1::ListIdentityRulesResponse {
            rules: known.rules().map(rule_message).collect(),
            issuers: known
                .issuers()
                .map(|issuer| self.issuer_message(issuer, &known))
                .collect(),
        })
    }

    fn issuer_message(&self, issuer: &TokenIssuer, known: &IdentityView) -> v1::IssuerState {
        let discovery = !issuer.source.is_fixed;
        let report = self.node.key_fetches.report(&issuer.name);
        let ids = known.keys(&issuer.name).map(|key| key.id.as_ref());
        v1::IssuerState {
            issuer: issuer.name.to_string(),
            discovery,
            has_ca: !issuer.source.ca.is_empty(),
            key_ids: ids
                .map(|id| id.map(ToString::to_string).unwrap_or_default())
                .collect(),
            fetched_ms: report.fetched_ms,
            error: report.error,
        }
    }
}

fn text(field: &str, given: &str) -> Result<IdentityText> {
    match trimmed(given) {
        "" => Err(ApiError::field(field, "it is empty, and a rule needs it")),
        given => IdentityText::parse(given).in_field(field),
    }
}

fn parse_rule(request: &v1::PutIdentityRuleRequest) -> Result<IdentityRule> {
    let claims = request.claims.iter().map(|given| {
        let claim = text("claims", &given.claim)?;
        let value = text("claims", &given.value)?;
        Ok(ClaimMatch { claim, value })
    });
    let rule = IdentityRule {
        name: text("name", &request.name)?,
        issuer: text("issuer", &request.issuer)?,
        audience: text("audience", &request.audience)?,
        subject: text("subject", &request.subject)?,
        claims: BoundedList::new(claims.collect::<Result<_>>()?).in_field("claims")?,
        principal: text("principal", &request.principal)?,
    };
    rule::check(&rule).map_err(|error| ApiError::field(error.field(), error))?;
    Ok(rule)
}

/// Parses the source of keys that the request names, and the keys that it carries.
fn parse_source(
    request: &v1::PutIdentityRuleRequest,
) -> Result<(Option<IssuerSource>, IssuerKeys)> {
    let mut source = IssuerSource::default();
    let discovers = request.discovery || request.ca.is_some();
    if let Some(pem) = &request.ca {
        fetch::certificates(pem.as_bytes()).in_field("ca")?;
        let ca = BoundedList::new(pem.clone().into_bytes()).ok();
        let only = format!(
            "give only the issuer's own CA: no private key, and at most {ISSUER_CA_BYTES_MAX} bytes"
        );
        source.ca = ca
            .filter(|_| !pem.contains("PRIVATE KEY"))
            .ok_or(only)
            .in_field("ca")?;
    }
    let Some(json) = &request.keys else {
        return Ok((discovers.then_some(source), IssuerKeys::default()));
    };
    source.is_fixed = true;
    let why = match keys::parse_set(json.as_bytes()) {
        _ if discovers => "these are never fetched; leave out discovery and ca".to_owned(),
        Ok(keys) if keys.is_empty() => keys::KeySetError::NoUsableKey.to_string(),
        Ok(keys) => return Ok((Some(source), keys)),
        Err(error) => epoch_core::error_chain(&error),
    };
    Err(ApiError::field("keys", why))
}

fn rule_message(rule: &IdentityRule) -> v1::IdentityRule {
    let claims = rule.claims.iter().map(|required| v1::ClaimMatch {
        claim: required.claim.to_string(),
        value: required.value.to_string(),
    });
    v1::IdentityRule {
        name: rule.name.to_string(),
        issuer: rule.issuer.to_string(),
        audience: rule.audience.to_string(),
        subject: rule.subject.to_string(),
        claims: claims.collect(),
        principal: rule.principal.to_string(),
    }
}
