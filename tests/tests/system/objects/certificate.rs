//! Makes certificates with any issue date, for tests that call the guard without a cluster.

use anyhow::Result;
use epoch_core::{Certificate, Epoch, Holder, KeySet, SigningKey, Verifier};
use epoch_lab::SampleGrant;

use crate::writers::SCOPE;

/// Returns a certificate for [`SCOPE`], issued `day` days after a fixed date in 2025.
pub(super) fn certificate(epoch: u64, day: u64) -> Result<Certificate> {
    certificate_for(SCOPE, epoch, day)
}

pub(super) fn certificate_for(scope: &str, epoch: u64, day: u64) -> Result<Certificate> {
    let issued_at_s = 1_750_000_000 + day * 86_400;
    let cluster = "018f4d1c-0000-7000-8000-00000000000a".parse()?;
    let grant = SampleGrant {
        cluster,
        incarnation: "018f4d1c-0000-7000-8000-000000000001".parse()?,
        scope: scope.parse()?,
        epoch: Epoch::new(epoch)?,
        holder: Holder::parse("worker")?,
        valid_s: issued_at_s..issued_at_s + 60,
    };
    let key = SigningKey::from_seed(&[1; 32])?;
    let token = key.sign(&grant.claims()?)?;
    let verifier = Verifier::new(cluster, KeySet::from_iter([key.verifying_key().clone()]));
    Ok(verifier.verify(&token, issued_at_s * 1_000)?)
}
