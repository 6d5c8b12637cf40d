//! Decides whether storing one rule may change the issuer's keys, which other rules rely on too.
//!
//! Keys are stored by the issuer's name, and two signers can have one name: many Kubernetes clusters
//! call themselves `https://kubernetes.default.svc.cluster.local`. If a rule for the second signer
//! could replace the stored keys with that signer's keys, the second signer's tokens would be accepted
//! by the rules meant for the first.
//!
//! The leader checks this before it proposes. The state machine does not, because entries that are
//! already in a log must keep applying with the same result.

use std::collections::BTreeSet;

use epochd_machine::commands::PutIdentityRule;
use epochd_machine::{IdentityText, IdentityView, IssuerKey};

/// The error for new keys that may belong to another signer.
#[derive(Debug, thiserror::Error)]
#[error(
    "the rule {rule} trusts other keys for {issuer}, and the owner of the new keys could log in \
     through it; if they belong to another cluster, give that cluster its own issuer name; to \
     rotate keys, put an existing rule with a set that keeps a current key"
)]
pub struct ForeignIssuerKeys {
    /// Another rule, which relies on the stored keys.
    rule: IdentityText,
    issuer: IdentityText,
}

/// Refuses keys that may be another signer's.
pub fn check(put: &PutIdentityRule, known: &IdentityView) -> Result<(), ForeignIssuerKeys> {
    let issuer = &put.rule.issuer;
    let (Some(source), Some(stored)) = (&put.source, known.issuer(issuer)) else {
        return Ok(());
    };
    let rules = || known.rules().filter(|rule| rule.issuer == *issuer);
    let Some(other) = rules().find(|rule| rule.name != put.rule.name) else {
        return Ok(());
    };
    let old_keys: BTreeSet<_> = known.keys(issuer).map(material).collect();
    let new_keys: BTreeSet<_> = put.keys.iter().map(material).collect();
    // Allow keys from the unchanged source, because the next background fetch would store them
    // anyway.
    let is_refetch = !source.is_fixed && *source == stored.source;
    // Allow a rotation only through a rule that already names this issuer, and only if one key
    // stays, which shows that the signer is the same.
    let has_issuer = rules().any(|rule| rule.name == put.rule.name);
    let is_rotation = has_issuer && !new_keys.is_disjoint(&old_keys);
    if new_keys == old_keys || is_refetch || is_rotation {
        return Ok(());
    }
    Err(ForeignIssuerKeys {
        rule: other.name.clone(),
        issuer: issuer.clone(),
    })
}

/// Returns the key material, which identifies a key. The `kid` would not do, because two signers can
/// use the same `kid`.
fn material(key: &IssuerKey) -> (&[u8], &[u8]) {
    (&key.public, &key.exponent)
}
