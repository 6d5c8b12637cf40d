//! What differs between Linux and macOS.

use std::sync::OnceLock;

use rustls::RootCertStore;

/// The system's CAs. If it has none, every handshake fails, and that error explains it.
pub(crate) fn system_roots() -> RootCertStore {
    // Apple's frameworks may crash in a forked child, so a child uses what its parent has read.
    static KEYCHAIN: OnceLock<RootCertStore> = OnceLock::new();
    if let Some(roots) = KEYCHAIN.get() {
        return roots.clone();
    }
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::debug!(%error, "a CA of the system cannot be read");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if cfg!(target_os = "macos") && !roots.is_empty() {
        drop(KEYCHAIN.set(roots.clone()));
    }
    roots
}
