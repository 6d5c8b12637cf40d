//! Certificates of any date, for tests that call the guard without a cluster.

use anyhow::Result;
use epoch_core::{
    Certificate, Claims, Epoch, Fence, Grant, GrantHash, Holder, KeySet, Position, SigningKey,
    Validity, Verifier,
};

use crate::writers::SCOPE;

/// A certificate for [`SCOPE`], issued on this day after a start in 2025.
pub(super) fn certificate(epoch: u64, day: u64) -> Result<Certificate> {
    let issued_at_s = 1_750_000_000 + day * 86_400;
    let cluster = "018f4d1c-0000-7000-8000-00000000000a".parse()?;
    let fence = Fence {
        incarnation: "018f4d1c-0000-7000-8000-000000000001".parse()?,
        epoch: Epoch::new(epoch)?,
        position: Position {
            group: 0,
            term: 1,
            leader: 1,
            index: epoch,
            offset: 0,
        },
        grant: Some(Grant {
            holder: Holder::parse("worker")?,
            hash: GrantHash([7; 32]),
        }),
    };
    let validity = Validity {
        issued_at_s,
        expires_at_s: issued_at_s + 60,
        jti: "one".to_owned(),
    };
    let key = SigningKey::from_seed(&[1; 32])?;
    let token = key.sign(&Claims::new(cluster, SCOPE.parse()?, fence, validity)?)?;
    let verifier = Verifier::new(cluster, KeySet::from_iter([key.verifying_key().clone()]));
    Ok(verifier.verify(&token, issued_at_s * 1_000)?)
}
