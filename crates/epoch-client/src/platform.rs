//! What differs between Linux and macOS.

use std::sync::OnceLock;

use rustls::RootCertStore;

/// The system's CAs. If the system has none, the store is empty, and each handshake then fails with
/// an error that explains the cause.
pub(crate) fn system_roots() -> RootCertStore {
    // Read the keychain only once. Apple's frameworks may crash in a forked child, so a child
    // process reuses the CAs that its parent has read.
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
