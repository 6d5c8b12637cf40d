//! The guard for object stores and folders. Each call answers its ticket with JSON.
//!
//! The reads are `Unfenced`, because Python calls `advance` before a grant's first read.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{IntentId, Refusal, Scope};
use epoch_guard::document::{Denied, IntentLifetime};
use epoch_guard::object::{Batch, Key, ObjectError, ObjectGuard, Symlinks, Unfenced, Write};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::certificate::NativeCertificate;
use crate::error::ErrorDetail;
use crate::per_process::PerProcess;
use crate::runtime::{Mailbox, NativeRuntime, Ticket};
use crate::transfer::{ObjectTransfer, StoreEnd};

type Started = Result<ObjectTransfer, ErrorDetail>;

#[pyclass(frozen, module = "epochd._native", name = "Store")]
#[derive(Debug)]
pub(crate) struct NativeStore(PerProcess<(Arc<ObjectGuard>, Handle, Arc<Mailbox>)>);

/// The three parts of a batch. The first lists keys with their bytes, and the second lists keys
/// with their files. The third lists key prefixes, each with a folder and a flag for following the
/// folder's symbolic links.
type BatchParts<'py> = (
    Vec<(String, Bound<'py, PyBytes>)>,
    Vec<(String, PathBuf)>,
    Vec<(String, PathBuf, bool)>,
);

#[pymethods]
impl NativeStore {
    #[new]
    fn new(runtime: &NativeRuntime, url: &str, options: Vec<(String, String)>) -> PyResult<Self> {
        let running = runtime.0.get()?;
        let guard = Arc::new(ObjectGuard::open(url, options).map_err(ErrorDetail::from)?);
        let mailbox = Arc::clone(&running.mailbox);
        Ok(Self(PerProcess::new((
            guard,
            running.transfers()?,
            mailbox,
        ))))
    }

    /// If `size_hint` is given, even as 0, this stores an object under the only key in `keys`.
    /// Otherwise it deletes the objects with those keys.
    fn write(
        &self,
        certificate: &NativeCertificate,
        size_hint: Option<u64>,
        keys: Vec<String>,
        intent: Option<&str>,
        expected_revision: Option<u64>,
        ticket: Ticket,
    ) -> Started {
        let keys: Vec<Key> = keys
            .into_iter()
            .map(Key::try_from)
            .collect::<Result<_, _>>()?;
        let intent = intent.map(IntentId::parse).transpose();
        let intent = intent.map_err(ErrorDetail::usage)?;
        let own = certificate.0.clone();
        self.start(ticket, size_hint.is_some(), |guard, end| async move {
            let write = Write {
                scope: own.scope(),
                certificate: &own,
                intent: intent.as_ref(),
                expected_revision,
            };
            let accepted = match (&keys[..], size_hint) {
                ([key], Some(size)) => {
                    let content = end.into_content().with_size_hint(size);
                    guard.put(&write, key, content).await
                }
                (keys, _) => guard.delete(&write, keys).await,
            };
            Ok(json!(accepted.map_err(|error| with_claims(own, error))?))
        })
    }

    /// Stores a batch. A cancellation stops the write at once, and leaves its uploads to a sweep.
    fn put_many(
        &self,
        certificate: &NativeCertificate,
        parts: BatchParts<'_>,
        intent: Option<&str>,
        expected_revision: Option<u64>,
        ticket: Ticket,
    ) -> Started {
        let mut batch = batch_of(parts)?;
        let intent = intent.map(IntentId::parse).transpose();
        let intent = intent.map_err(ErrorDetail::usage)?;
        let own = certificate.0.clone();
        self.start(ticket, false, |guard, end| async move {
            let write = Write {
                scope: own.scope(),
                certificate: &own,
                intent: intent.as_ref(),
                expected_revision,
            };
            batch.on_progress(end.into_progress());
            let accepted = guard.put_many(&write, batch).await;
            Ok(json!(accepted.map_err(|error| with_claims(own, error))?))
        })
    }

    fn advance(&self, certificate: &NativeCertificate, ticket: Ticket) -> Started {
        let own = certificate.0.clone();
        self.start(ticket, false, |guard, _| async move {
            let raised = guard.advance(own.scope(), &own).await;
            Ok(json!(raised.map_err(|error| with_claims(own, error))?))
        })
    }

    /// Starts a download, and answers the ticket with the scope's revision. The error for a missing
    /// key has the revision too.
    fn get(&self, scope: &str, key: &str, ticket: Ticket) -> Started {
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        let key: Key = key.parse()?;
        self.start(ticket, false, |guard, end| async move {
            // The loop repeats only if the object was stored between the two reads.
            let download = loop {
                let missing = match guard.get(Unfenced(&scope), &key).await {
                    Err(error @ ObjectError::NotFound { .. }) => ErrorDetail::from(error),
                    download => break download?,
                };
                let now = guard.list(Unfenced(&scope)).await?;
                if now
                    .as_ref()
                    .is_none_or(|listing| !listing.objects.contains_key(&key))
                {
                    return Err(
                        missing.with("revision", now.map_or(0, |listing| listing.state.revision))
                    );
                }
            };
            let revision = download.revision;
            end.serve(download).await?;
            Ok(json!(revision))
        })
    }

    /// Reads several objects, and answers the ticket with the scope's revision and the objects'
    /// sizes.
    fn get_many(&self, scope: &str, keys: Vec<String>, ticket: Ticket) -> Started {
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        let keys = keys.into_iter().map(Key::try_from);
        let keys: Vec<Key> = keys.collect::<Result<_, _>>()?;
        self.start(ticket, false, |guard, end| async move {
            let listing = guard.list(Unfenced(&scope)).await?;
            let revision = listing.as_ref().map_or(0, |listing| listing.state.revision);
            let mut sizes = Vec::new();
            for key in &keys {
                let Some(object) = listing
                    .as_ref()
                    .and_then(|listing| listing.objects.get(key))
                else {
                    let key = key.clone();
                    let missing = ErrorDetail::from(ObjectError::NotFound { scope, key });
                    return Err(missing.with("revision", revision));
                };
                sizes.push(object.size);
            }
            if let Some(listing) = &listing {
                end.collect(&guard, listing, keys).await?;
            }
            Ok(json!([revision, sizes]))
        })
    }

    /// Saves objects to a folder, and answers the ticket with the scope's revision.
    fn get_folder(&self, scope: &str, prefix: String, folder: PathBuf, ticket: Ticket) -> Started {
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        self.start(ticket, false, |guard, end| async move {
            let saving = guard.get_folder(Unfenced(&scope), &prefix, &folder, end.into_progress());
            Ok(json!(saving.await?.revision))
        })
    }

    fn list(&self, scope: &str, prefix: String, ticket: Ticket) -> Started {
        let scope = Scope::parse(scope).map_err(ErrorDetail::usage)?;
        self.start(ticket, false, |guard, _| async move {
            let listing = guard.list(Unfenced(&scope)).await?;
            let (revision, mut objects) = listing
                .map(|listing| (listing.state.revision, listing.objects))
                .unwrap_or_default();
            objects.retain(|key, _| key.as_str().starts_with(&prefix));
            Ok(json!([revision, objects]))
        })
    }

    /// Sets the intent age if one is given, and answers the ticket with the stored age, in seconds.
    fn intent_age(&self, age_ms: Option<u64>, ticket: Ticket) -> Started {
        let age = age_ms
            .map(Duration::from_millis)
            .map(IntentLifetime::try_from);
        let age = age.transpose().map_err(ErrorDetail::usage)?;
        self.start(ticket, false, |guard, _| async move {
            if let Some(age) = age {
                guard.set_intent_age(age).await?;
            }
            Ok(json!(guard.retention().await?.intent_age().as_secs()))
        })
    }

    fn sweep(&self, scope: Option<&str>, grace_ms: u64, ticket: Ticket) -> Started {
        let scope = scope.map(Scope::parse).transpose();
        let scope = scope.map_err(ErrorDetail::usage)?;
        self.start(ticket, false, |guard, _| async move {
            let grace = Duration::from_millis(grace_ms);
            Ok(json!(guard.sweep(scope.as_ref(), grace).await?))
        })
    }
}

impl NativeStore {
    fn start<F: Future<Output = Result<Value, ErrorDetail>> + Send + 'static>(
        &self,
        ticket: Ticket,
        is_upload: bool,
        call: impl FnOnce(Arc<ObjectGuard>, StoreEnd) -> F,
    ) -> Started {
        let (guard, runtime, mailbox) = self.0.get()?;
        let call = |end| call(Arc::clone(guard), end);
        Ok(ObjectTransfer::start(
            runtime, mailbox, ticket, is_upload, call,
        ))
    }
}

fn batch_of((contents, files, folders): BatchParts<'_>) -> Result<Batch, ErrorDetail> {
    let key = |text: String| {
        let refused = |error| ErrorDetail::usage(format!("{text:?} cannot be stored: {error}"));
        text.parse::<Key>().map_err(refused)
    };
    let mut batch = Batch::new();
    for (name, content) in contents {
        batch.add_bytes(key(name)?, content.as_bytes().to_vec());
    }
    for (name, path) in files {
        batch.add_file(key(name)?, path);
    }
    for (prefix, path, follows_links) in folders {
        let symlinks = match follows_links {
            true => Symlinks::Follow,
            false => Symlinks::Refuse,
        };
        batch.add_folder(&prefix, path, symlinks);
    }
    Ok(batch)
}

fn with_claims(certificate: epoch_core::Certificate, error: ObjectError) -> ErrorDetail {
    match error {
        ObjectError::Denied(Denied::Refused(refusal)) => {
            NativeCertificate(certificate).refused(&refusal)
        }
        ObjectError::Denied(Denied::BelowFloor { presented, .. }) => {
            NativeCertificate(certificate).refused(&Refusal::forgotten(presented))
        }
        error => error.into(),
    }
}
