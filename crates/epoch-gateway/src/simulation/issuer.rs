//! The cluster's stand-in.

use std::sync::Arc;

use anyhow::Result;
use epoch_core::{
    Certificate, Claims, ClusterId, Epoch, Fence, Grant, GrantHash, Incarnation, KeySet, Position,
    Scope, SignedBundle, SigningKey, Validity, Verifier, VerifyError,
};
use futures::future::BoxFuture;
use uuid::Uuid;

use crate::cluster::Cluster;

const ID: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0001);
/// The wall clock at the start, in seconds since 1970.
pub(super) const START_S: u64 = 1_800_000_000;

fn key() -> SigningKey {
    SigningKey::from_seed(&[7; 32]).unwrap()
}

pub(super) fn certificate(scope: &str, epoch: u64) -> String {
    let fence = Fence {
        incarnation: Incarnation(ID),
        epoch: Epoch::new(epoch).unwrap(),
        position: Position {
            group: 0,
            term: 1,
            leader: 1,
            index: epoch,
            offset: 0,
        },
        grant: Some(Grant {
            holder: "worker".parse().unwrap(),
            hash: GrantHash([1; 32]),
        }),
    };
    // Long before the ledger's start, so that every grant needs its confirmation.
    let validity = Validity {
        issued_at_s: START_S - 3_600,
        expires_at_s: START_S + 3_600,
        jti: "simulated".into(),
    };
    let claims = Claims::new(ClusterId(ID), scope.parse().unwrap(), fence, validity);
    key().sign(&claims.unwrap()).unwrap()
}

pub(super) struct Issuer(Verifier);

impl Issuer {
    pub(super) fn new() -> Self {
        let mut keys = KeySet::default();
        keys.insert(key().verifying_key().clone());
        Self(Verifier::new(ClusterId(ID), keys))
    }
}

impl Cluster for Issuer {
    fn verify<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Certificate>, VerifyError>> {
        Box::pin(async { self.0.verify(token, START_S * 1_000).map(Arc::new) })
    }

    fn missing_trust(&self) -> Option<VerifyError> {
        None
    }

    /// Always, so that only the fence can stop a replaced worker.
    fn is_held<'a>(&'a self, _: &'a Scope, _: Epoch) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Ok(true) })
    }

    fn bundles(&self) -> BoxFuture<'_, Result<(Vec<SignedBundle>, Vec<String>)>> {
        unreachable!("only PostgreSQL needs them")
    }
}
