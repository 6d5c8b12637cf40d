//! An HTTP resource that keeps its values and fences in memory, and makes chosen mistakes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::routing::{any, post};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_client::{Client, Options, TrustFollower, TrustSettings, v1};
use epoch_core::{Certificate, FenceText, Scope, VerifyError, admit, admit_barrier};
use epoch_lab::Mistake;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, OnceCell};
use tokio::task::JoinSet;

pub(super) const PREFIX: &str = "notes/";

/// How the service behaves. It always demands two signatures.
#[derive(Default)]
pub(super) struct Behaviour {
    pub(super) mistakes: Vec<Mistake>,
    pub(super) audience: Option<&'static str>,
    /// Whether the service asks the cluster for the holder, instead of keeping a fence.
    pub(super) asks_cluster: bool,
}

#[derive(Default)]
struct Row {
    value: Option<String>,
    fence: Option<FenceText>,
}

struct Service {
    behaviour: Behaviour,
    cluster: OnceCell<(Client, TrustFollower, epoch_core::Verifier)>,
    rows: Mutex<BTreeMap<String, Row>>,
}

/// Starts the service, and returns its URL. `POST /start` gives it the pin and the endpoints.
/// `PUT /notes/KEY` writes, `POST` is the barrier, and `GET` reads.
pub(super) async fn serve(behaviour: Behaviour) -> Result<(String, JoinSet<()>)> {
    let service = Service {
        behaviour,
        cluster: OnceCell::new(),
        rows: Mutex::default(),
    };
    let router = Router::new()
        .route("/start", post(start))
        .route("/notes/{key}", any(note))
        .with_state(Arc::new(service));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let mut server = JoinSet::new();
    server.spawn(async { axum::serve(listener, router).await.unwrap() });
    Ok((url, server))
}

async fn start(State(service): State<Arc<Service>>, body: String) {
    let (pin, endpoints) = body.split_once(' ').unwrap();
    let endpoints = endpoints.split(',').map(|text| text.parse().unwrap());
    let client = Client::connect(endpoints, Options::default()).unwrap();
    let settings = TrustSettings {
        audience: service.behaviour.audience.map(str::to_owned),
        signatures: 2 - usize::from(service.has(Mistake::TooFewSignatures)),
        skew_ms: match service.has(Mistake::NoExpiryCheck) {
            true => 86_400_000,
            false => 30_000,
        },
        ..TrustSettings::default()
    };
    let trust = TrustFollower::start(client.clone(), pin.parse().unwrap(), settings);
    let trust = trust.await.unwrap();
    let first = epoch_core::Verifier::pinned(trust.verifier().trust().unwrap());
    let first = first.with_signatures(2);
    service.cluster.set((client, trust, first)).unwrap();
}

async fn note(
    State(service): State<Arc<Service>>,
    Path(key): Path<String>,
    method: Method,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let mut rows = service.rows.lock().await;
    let row = rows.entry(key.clone()).or_default();
    if method == Method::GET {
        return match &row.value {
            Some(value) => (StatusCode::OK, format!(r#"{{"body":"{value}"}}"#)),
            None => (StatusCode::NOT_FOUND, String::new()),
        };
    }
    let token = headers.get("epoch-certificate");
    let token = token.map_or("", |token| token.to_str().unwrap());
    let scope = format!("{PREFIX}{key}").parse().unwrap();
    let value = (method == Method::PUT).then_some(body);
    if service.has(Mistake::FalseRefusal) && value.is_some() {
        row.value.clone_from(&value);
    }
    let is_unlocked = value.is_none() && service.has(Mistake::BarrierNotAtomic);
    let changed = service.change(row, &scope, token, value).await;
    if is_unlocked && changed.is_ok() {
        // Store the fence once more, after other requests have had the lock.
        let fence = row.fence;
        drop(rows);
        tokio::time::sleep(Duration::from_millis(10)).await;
        service.rows.lock().await.entry(key).or_default().fence = fence;
    }
    match changed {
        Err(error) if !service.has(Mistake::FalseSuccess) => {
            // Repeat the certificate, as an error page may. The recording must not keep it.
            (StatusCode::PRECONDITION_FAILED, format!("{error} {token}"))
        }
        _ => (StatusCode::OK, String::new()),
    }
}

/// Returns the fence that a token claims, without verifying it.
fn claimed(token: &str) -> Option<FenceText> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let fence = &serde_json::from_slice::<Value>(&payload).ok()?["fence"];
    let (incarnation, epoch) = (fence["incarnation"].as_str()?, fence["epoch"].as_u64()?);
    format!("{incarnation}:{epoch}:{:032}", 0).parse().ok()
}

impl Service {
    fn has(&self, mistake: Mistake) -> bool {
        self.behaviour.mistakes.contains(&mistake)
    }

    async fn verify(&self, token: &str) -> Result<Arc<Certificate>> {
        let (_, trust, first) = self.cluster.get().context("not started")?;
        let now_ms = epoch_os::clock::unix_ms();
        if self.has(Mistake::NoAudienceCheck) {
            let any = epoch_core::Verifier::pinned(trust.verifier().trust().context("no trust")?);
            let any = any.with_any_audience().with_signatures(2);
            return Ok(Arc::new(any.verify(token, now_ms)?));
        }
        Ok(match self.has(Mistake::BundlesNotFollowed) {
            true => Arc::new(first.verify(token, now_ms)?),
            false => trust.verifier().verify(token, now_ms)?,
        })
    }

    /// Makes a write, or without a value a barrier.
    async fn change(
        &self,
        row: &mut Row,
        scope: &Scope,
        token: &str,
        value: Option<String>,
    ) -> Result<()> {
        let certificate = match self.verify(token).await {
            Ok(certificate) => certificate,
            Err(error) => {
                let is_foreign =
                    matches!(error.downcast_ref(), Some(VerifyError::UnknownKey { .. }));
                if self.has(Mistake::FenceRaisedUnverified) && row.fence.is_some() {
                    row.fence = claimed(token).or(row.fence);
                }
                if !(token.is_empty() && self.has(Mistake::CertificateOptional)
                    || is_foreign && row.fence.is_some() && self.has(Mistake::ForeignKeyTrusted))
                {
                    return Err(error);
                }
                row.value = value;
                return Ok(());
            }
        };
        let is_barrier = value.is_none();
        let is_holderless = certificate.grant().is_none();
        ensure!(!(is_barrier && is_holderless && self.has(Mistake::RevokeRefusedAsBarrier)));
        let is_loose = self.has(Mistake::ScopeComparedLoosely)
            && scope.as_str().starts_with(certificate.scope().as_str());
        let scope = if is_loose { certificate.scope() } else { scope };
        let mut stored = row.fence;
        if self.behaviour.asks_cluster {
            self.check_holder(scope, &certificate).await?;
            stored = None;
        }
        if let Some(stored) = stored {
            let is_higher = certificate.epoch() > stored.epoch();
            ensure!(!(is_higher && self.has(Mistake::RightfulRefused)));
            ensure!(
                certificate.epoch() >= stored.epoch() || !self.has(Mistake::IncarnationIgnored)
            );
        }
        let admitted = match is_barrier || self.has(Mistake::HolderlessWrite) {
            true => admit_barrier(scope, stored.as_ref(), &certificate),
            false => admit(scope, stored.as_ref(), &certificate),
        };
        let fence = match admitted {
            Ok(fence) => fence,
            Err(refusal) => bail!("{}", refusal.reason()),
        };
        // Such a barrier is an UPDATE, which does nothing before the first write.
        if !(is_barrier && stored.is_none() && self.has(Mistake::BarrierIneffective)) {
            row.fence = Some(fence);
        }
        row.value = value.or(row.value.take());
        Ok(())
    }

    async fn check_holder(&self, scope: &Scope, certificate: &Certificate) -> Result<()> {
        let (client, ..) = self.cluster.get().context("not started")?;
        let request = v1::GetRequest {
            scope: scope.to_string(),
            queue_limit: 0,
        };
        let held = client.get(request).await?;
        ensure!(
            held.epoch == Some(certificate.epoch().get()),
            "EPOCH_SUPERSEDED"
        );
        Ok(())
    }
}
