//! Reloading certificates when their files change, or on SIGHUP.
//!
//! The files are polled every second. File-system notifications would be no simpler, and would miss
//! changes on network file systems, and folders that are swapped by a symbolic link, as in
//! Kubernetes.

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use epoch_core::error_chain;
use epoch_proto::raft::TlsValidity;
use parking_lot::Mutex;
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use super::{KeyedChain, TlsError, TlsFiles, validity};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const NEW_IN_USE: &str = "new certificates: new connections use them";

/// A file's modification time, size and inode.
type FileStamp = Option<(SystemTime, u64, u64)>;

type ConfigLoader<T> = Box<dyn Fn(&TlsFiles, KeyedChain) -> Result<T, TlsError> + Send + Sync>;

/// What a listener makes of its files.
pub(super) trait Config: Send + Sync {
    /// The validity dates of the CA of the listener's own certificate, if that CA is known.
    fn ca_validity(&self) -> Option<TlsValidity>;
}

/// A configuration that is built from files, and rebuilt when they change.
pub(super) struct Reloading<T> {
    pub(super) what: &'static str,
    files: TlsFiles,
    load: ConfigLoader<T>,
    current: ArcSwap<T>,
    /// Signals each change of `current`.
    reloaded: watch::Sender<()>,
    /// The validity dates of the chain in `current`.
    validity: Mutex<Option<TlsValidity>>,
    /// The files' stamps. They are taken just before each load, so that a write during that load
    /// counts as a change.
    stamps: Mutex<Vec<FileStamp>>,
    /// Set while the files are unusable. They are then read at every poll, because a change of
    /// owner or the passing of time may make them usable without changing their stamps.
    has_failed: AtomicBool,
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloading").field(&self.files).finish()
    }
}

impl<T> Reloading<T> {
    pub(super) fn open(
        what: &'static str,
        files: TlsFiles,
        load: impl Fn(&TlsFiles, KeyedChain) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let stamps = Mutex::new(stamps(&files));
        let pair = files.read_pair()?;
        Ok(Arc::new(Self {
            what,
            stamps,
            reloaded: watch::Sender::new(()),
            has_failed: AtomicBool::new(false),
            validity: Mutex::new(validity::of_chain(what, &pair.0)),
            current: ArcSwap::from_pointee(load(&files, pair)?),
            files,
            load: Box::new(load),
        }))
    }

    /// The configuration for new connections.
    pub(super) fn current(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Returns a receiver that is notified of each later change of [`current`](Self::current).
    pub(super) fn reloads(&self) -> watch::Receiver<()> {
        self.reloaded.subscribe()
    }

    /// Changes the files with `write`, and loads them. No other reload sees them half changed.
    pub(super) fn change(
        &self,
        write: impl FnOnce(&TlsFiles) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut loaded = self.stamps.lock();
        write(&self.files)?;
        let stamps = stamps(&self.files);
        self.load_again()?;
        *loaded = stamps;
        tracing::info!(what = self.what, "{NEW_IN_USE}");
        Ok(())
    }

    fn load_again(&self) -> Result<(), TlsError> {
        let pair = self.files.read_pair()?;
        let validity = validity::of_chain(self.what, &pair.0);
        let config = (self.load)(&self.files, pair)?;
        let mut in_use = self.validity.lock();
        if !validity::holds_now(validity.as_ref()) && validity::holds_now(in_use.as_ref()) {
            return Err(TlsError::OutOfDate(self.files.cert.clone()));
        }
        self.current.store(Arc::new(config));
        *in_use = validity;
        self.reloaded.send_replace(());
        Ok(())
    }
}

/// A listener's certificates, which can be read again while it serves.
pub trait Reload: Send + Sync {
    /// Reads the files again if they have changed, or if forced. If they are unusable, logs why and
    /// keeps the previous configuration.
    fn reload(&self, force: bool);

    /// Returns the validity dates of the certificate chain that is presented on new connections,
    /// and of its CA.
    fn validity(&self) -> Vec<TlsValidity>;
}

impl<T: Config> Reload for Reloading<T> {
    fn reload(&self, force: bool) {
        let mut loaded = self.stamps.lock();
        let stamps = stamps(&self.files);
        let is_news = *loaded != stamps || force;
        if !is_news && !self.has_failed.load(Ordering::Relaxed) {
            return;
        }
        *loaded = stamps;
        let result = self.load_again();
        self.has_failed.store(result.is_err(), Ordering::Relaxed);
        match result {
            Ok(()) => tracing::info!(what = self.what, "{NEW_IN_USE}"),
            Err(_as_logged_before) if !is_news => {}
            Err(error) => tracing::error!(
                what = self.what,
                why = error_chain(&error),
                "new certificates cannot be used: the old ones stay in use"
            ),
        }
    }

    fn validity(&self) -> Vec<TlsValidity> {
        let own = self.validity.lock().clone();
        own.into_iter()
            .chain(self.current().ca_validity())
            .collect()
    }
}

fn stamps(files: &TlsFiles) -> Vec<FileStamp> {
    let stamp = |file| {
        let metadata = std::fs::metadata(file).ok()?;
        Some((metadata.modified().ok()?, metadata.len(), metadata.ino()))
    };
    files.paths().map(stamp).collect()
}

/// Reloads the certificates when their files change or on `hangup`, and passes those in use to
/// `report`. Never returns.
pub async fn reload_on_change(
    all: Vec<Arc<dyn Reload>>,
    mut hangup: Option<Signal>,
    report: impl Fn(Vec<TlsValidity>),
) {
    loop {
        report(all.iter().flat_map(|config| config.validity()).collect());
        let force = tokio::select! {
            () = epochd_consensus::clock::next_tick(POLL_INTERVAL) => false,
            Some(()) = async { hangup.as_mut()?.recv().await } => true,
        };
        let all = all.clone();
        let reload = move || all.iter().for_each(|config| config.reload(force));
        if let Err(error) = tokio::task::spawn_blocking(reload).await {
            tracing::warn!(%error, "the certificates were not checked for changes");
        }
    }
}
