//! The cluster's stand-in.

use std::sync::Arc;

use anyhow::Result;
use epoch_core::{
    Certificate, ClusterId, Epoch, Incarnation, KeySet, Scope, SignedBundle, SigningKey, Verifier,
    VerifyError,
};
use epoch_lab::SampleGrant;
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
    let grant = SampleGrant {
        cluster: ClusterId(ID),
        incarnation: Incarnation(ID),
        scope: scope.parse().unwrap(),
        epoch: Epoch::new(epoch).unwrap(),
        holder: "worker".parse().unwrap(),
        // Date the certificate long before the ledger's start, so that the gateway must confirm
        // every grant with the cluster.
        valid_s: START_S - 3_600..START_S + 3_600,
    };
    key().sign(&grant.claims().unwrap()).unwrap()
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
    fn repin(&self, _pins: epoch_core::Pins) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { anyhow::bail!("the simulation has one root key") })
    }

    fn verify<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Certificate>, VerifyError>> {
        Box::pin(async { self.0.verify(token, START_S * 1_000).map(Arc::new) })
    }

    fn missing_trust(&self) -> Option<VerifyError> {
        None
    }

    fn is_cut_off(&self) -> bool {
        false
    }

    /// Always answers true, so that only the fence can stop a replaced worker.
    fn is_held<'a>(&'a self, _: &'a Scope, _: Epoch) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Ok(true) })
    }

    fn bundles(&self) -> BoxFuture<'_, Result<(Vec<SignedBundle>, Vec<String>)>> {
        unreachable!("only PostgreSQL needs them")
    }
}
