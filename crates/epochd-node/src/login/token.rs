//! Holds a presented JWT together with the result of checking it against the identity rules. This file
//! also has the cache of accepted tokens.
//!
//! A result is reused only while the rules and keys that produced it are unchanged, and the token's
//! lifetime is checked at each use. So once a rule or a key is removed, or the token expires, neither
//! the cache nor an open stream keeps accepting the token.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use epoch_core::Principal;
use epochd_machine::{IdentityRule, IdentityView, State, TokenHash};
use parking_lot::Mutex;

use crate::login::jwt::{Jwt, TokenLifetime};
use crate::login::refusal::LoginRefusal;
use crate::login::rule;
use crate::login::token_hash::hash_of_token;

/// The longest JWT: half of what HTTP/2 allows for all headers here.
pub const JWT_BYTES_MAX: usize = 8_192;
/// The size limit of each of the cache's two generations. That is about 16,000 Kubernetes tokens.
const GENERATION_BYTES_MAX: usize = 16 << 20;

/// The principal that a token authenticates as, and why.
#[derive(Debug)]
pub struct WorkloadLogin {
    /// The principal that the rule gives.
    pub principal: Principal,
    /// The rule that accepted the token.
    pub rule: IdentityRule,
    /// The token's claim `sub`.
    pub subject: String,
    /// When the token is valid.
    pub lifetime: TokenLifetime,
}

type LoginResult = Result<Arc<WorkloadLogin>, LoginRefusal>;

/// A bearer token that looks like a JWT.
pub struct WorkloadToken {
    /// The token as it was presented. It is a secret.
    pub text: Arc<str>,
    /// The SHA-256 of the text.
    pub hash: TokenHash,
    last: ArcSwap<VersionedLogin>,
}

/// A result, and the [version](State::identity_version) of the rules and keys that gave it.
struct VersionedLogin {
    version: u128,
    result: LoginResult,
}

impl WorkloadToken {
    /// Whether a token looks like a JWT: it has a dot, and begins as a JSON object does in
    /// base64url.
    pub fn is_jwt(text: &str) -> bool {
        (text.starts_with("ey") || text.starts_with("ew")) && text.contains('.')
    }

    /// Returns the token's login at `now_ms`, according to the state's rules and keys.
    pub fn login(&self, state: &State, now_ms: u64) -> LoginResult {
        let login = self.result(state)?;
        login.lifetime.check(now_ms)?;
        let who = &login.principal;
        if login.rule.builds_principals() && !state.is_open() && state.may_operate(Some(who)) {
            return Err(LoginRefusal::Operator(who.clone()));
        }
        Ok(login)
    }

    /// Returns the token's login according to the state's rules and keys, without checking its
    /// lifetime.
    pub fn result(&self, state: &State) -> LoginResult {
        let last = self.last.load();
        let version = state.identity_version();
        if last.version == version {
            return last.result.clone();
        }
        let result = evaluate(&self.text, &state.identity());
        self.last.store(Arc::new(VersionedLogin {
            version,
            result: result.clone(),
        }));
        result
    }
}

impl fmt::Debug for WorkloadToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkloadToken").finish_non_exhaustive()
    }
}

impl PartialEq for WorkloadToken {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl Eq for WorkloadToken {}

fn evaluate(text: &str, known: &IdentityView) -> LoginResult {
    let jwt = Jwt::parse(text)?;
    let issuer = jwt.verify(known)?;
    let lifetime = jwt.lifetime()?;
    let rules = known.rules().filter(|rule| rule.issuer == issuer);
    let (rule, principal) = rule::choose(rules.collect(), &jwt.claims)?;
    Ok(Arc::new(WorkloadLogin {
        principal,
        rule: rule.clone(),
        subject: jwt.claims["sub"].as_str().unwrap_or_default().to_owned(),
        lifetime,
    }))
}

/// A cache of the tokens that a rule has accepted. Refused tokens are not kept, so unauthenticated
/// callers cannot displace anything.
#[derive(Default)]
pub struct WorkloadTokens(Mutex<TokenGenerations>);

/// The cache's two generations. When the young generation is full, it replaces the old one.
#[derive(Default)]
struct TokenGenerations {
    young: HashMap<Arc<str>, Arc<WorkloadToken>>,
    young_bytes: usize,
    old: HashMap<Arc<str>, Arc<WorkloadToken>>,
}

impl WorkloadTokens {
    /// Checks a token while holding no lock, and caches it if a rule accepts it. Also returns
    /// whether a rule accepted it.
    pub fn check(&self, text: &str, known: &IdentityView) -> (Arc<WorkloadToken>, bool) {
        let result = evaluate(text, known);
        let is_accepted = result.is_ok();
        let token = Arc::new(WorkloadToken {
            text: text.into(),
            hash: hash_of_token(text),
            last: ArcSwap::from_pointee(VersionedLogin {
                version: known.version,
                result,
            }),
        });
        if is_accepted {
            self.insert(&token);
        }
        (token, is_accepted)
    }

    /// The cached token with this text.
    pub fn get(&self, text: &str) -> Option<Arc<WorkloadToken>> {
        let cache = self.0.lock();
        cache
            .young
            .get(text)
            .or_else(|| cache.old.get(text))
            .cloned()
    }

    fn insert(&self, token: &Arc<WorkloadToken>) {
        let mut cache = self.0.lock();
        if cache.young_bytes >= GENERATION_BYTES_MAX {
            cache.old = std::mem::take(&mut cache.young);
            cache.young_bytes = 0;
        }
        cache.young_bytes += token.text.len();
        cache
            .young
            .insert(Arc::clone(&token.text), Arc::clone(token));
    }
}

impl fmt::Debug for WorkloadTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkloadTokens").finish_non_exhaustive()
    }
}
