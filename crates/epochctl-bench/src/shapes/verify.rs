//! Measures how long one thread takes to verify a certificate, both by checking its signature and
//! by finding it in the verifier's cache.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use epoch_client::{Client, TrustFollower, TrustSettings};
use epoch_core::{CachedVerifier, Pin, Scope, SignedBundle};

use crate::figure::{Figure, Findings};
use crate::system::Cluster;
use crate::system::epochd::Epochd;
use crate::{Settings, scopes};

/// A real grant, and all that a resource needs to trust it.
pub(super) struct Issued {
    pub(super) scope: Scope,
    pub(super) certificate: String,
    /// Further scopes, with their certificates.
    pub(super) batch: Vec<(Scope, String)>,
    pub(super) verifier: Arc<CachedVerifier>,
    pub(super) pin: Pin,
    /// The trust bundles, as the PostgreSQL guard imports them.
    pub(super) chain: serde_json::Value,
}

impl Issued {
    /// Starts a cluster to issue the grants, and then stops it.
    pub(super) async fn new(settings: &Settings, batch_size: u64) -> Result<Self> {
        let cluster = Cluster::<Epochd>::start(settings).await?;
        let (client, pin): (Client, _) = (cluster.retrying_client()?, cluster.nodes.cluster.pin()?);
        let (_, session) = cluster.client().await?;
        let grant = client.acquire(session.request(scopes::fresh())).await?;
        let mut batch = Vec::new();
        for _ in 0..batch_size {
            let grant = client.acquire(session.request(scopes::fresh())).await?;
            batch.push((grant.scope.parse()?, grant.certificate));
        }
        let (bundles, statements) = client.bundles(0).await?;
        let bundles: Vec<_> = bundles.iter().map(SignedBundle::to_text).collect();
        let follower = TrustFollower::start(client, pin.clone(), TrustSettings::default()).await?;
        Ok(Self {
            scope: grant.scope.parse()?,
            certificate: grant.certificate,
            batch,
            verifier: Arc::clone(follower.verifier()),
            pin,
            chain: serde_json::json!({ "bundles": bundles, "statements": statements }),
        })
    }
}

/// The mean time of `operation` in microseconds, after a warm-up.
pub(super) async fn time_us(
    settings: &Settings,
    mut operation: impl AsyncFnMut() -> Result<()>,
) -> Result<f64> {
    let mut mean_us = async |duration: Duration| {
        let began = epoch_os::clock::boot();
        let mut count = 0_u64;
        while count == 0 || epoch_os::clock::since(began) < duration {
            operation().await?;
            count += 1;
            // Yield now and then, so that Ctrl-C is noticed even if the operation never waits.
            tokio::task::consume_budget().await;
        }
        anyhow::Ok(epoch_os::clock::since(began).as_secs_f64() * 1e6 / count as f64)
    };
    let duration = settings.duration_or(1, 1);
    mean_us(duration / 5).await?;
    mean_us(duration).await
}

pub(super) async fn measure(settings: &Settings) -> Result<Findings> {
    let issued = Issued::new(settings, 0).await?;
    let cached = &issued.verifier;
    let uncached = issued.verifier.verifier();
    let certificate = issued.certificate.as_str();
    let now_ms = epoch_os::clock::unix_ms();
    let first_use = time_us(settings, async || {
        black_box(uncached.verify(black_box(certificate), now_ms)?);
        Ok(())
    });
    let mut findings = Findings::default();
    findings.add("first use", [(Figure::TIME, first_use.await?)]);
    let later_use = time_us(settings, async || {
        black_box(cached.verify(black_box(certificate), now_ms)?);
        Ok(())
    });
    findings.add("cached", [(Figure::TIME, later_use.await?)]);
    Ok(findings)
}
