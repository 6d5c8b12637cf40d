//! Fixtures that the tests of several modules share.

use epoch_core::{BundleKey, FirstTerms, RootKey, SignedBundle, SigningKey};
use tempfile::NamedTempFile;

use crate::commands::CtlArgs;

pub(crate) const SESSION_ID: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.42.0";
pub(crate) const NOW_S: u64 = 1_767_225_600;

/// Parses arguments that are separated by single spaces.
pub(crate) fn parse(line: &str) -> Result<CtlArgs, clap::Error> {
    let words = std::iter::once("epochctl").chain(line.split(' '));
    CtlArgs::read(&words.map(Into::into).collect::<Vec<_>>())
}

/// Creates a temporary file that contains `text`, and returns the file and its path.
pub(crate) fn file_with(text: &str) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let path = file.path().display().to_string();
    (file, path)
}

pub(crate) fn key(secret: u8) -> SigningKey {
    SigningKey::from_seed(&[secret; 32]).unwrap()
}

pub(crate) fn bundle_key(node: u64, secret: u8, since_s: u64) -> BundleKey {
    let key = key(secret).verifying_key().clone();
    BundleKey { node, key, since_s }
}

/// A root key of the test cluster. The other fixtures use `secret` 100.
pub(crate) fn root(secret: u8) -> RootKey {
    let cluster = "018f4d1c-0000-7000-8000-00000000000a".parse().unwrap();
    let incarnation = "018f4d1c-0000-7000-8000-000000000001".parse().unwrap();
    RootKey::from_seed(cluster, incarnation, &[secret; 32]).unwrap()
}

/// Returns a bundle issued at [`NOW_S`], in which nodes 1, 2 and 3 have keys 1, 2 and 3.
pub(crate) fn first_bundle() -> SignedBundle {
    let terms = FirstTerms {
        issued_at_s: NOW_S,
        lifetime_s: 86_400,
        max_age_s: 600,
    };
    let keys = [1, 2, 3].map(|node| bundle_key(node.into(), node, 0));
    root(100).sign_first(terms, keys.to_vec()).unwrap()
}
