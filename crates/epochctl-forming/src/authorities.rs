//! The two CAs in a key store, and their successors.
//!
//! A CA's two entries hold the whole state of its replacement. So an operator who overwrites both,
//! as after a restore, leaves nothing of an earlier replacement behind.
//!
//! | Stage | Certificates | Keys |
//! | --- | --- | --- |
//! | at rest | old | old |
//! | begun | old | old, [`NEXT_KEY`], new |
//! | published | old, new | old, [`NEXT_KEY`], new |
//! | withdrawn | new | old, [`NEXT_KEY`], new |
//! | at rest | new | new |

use std::sync::atomic::Ordering;

use epochd_enrolment::{Authority, Certificate, TlsKey};

use crate::entries::{CaEntries, CaKind};
use crate::error::{FormError, Result};
use crate::run::{Event, Run};
use crate::store::KeyStore;

pub(crate) const DAY_S: u64 = 86_400;
/// A CA gets a successor this long before it expires, well before `status` warns of the expiry.
const REPLACE_WITHIN_S: u64 = 365 * DAY_S;
/// The line before the successor's key. Readers of PEM skip it, and use the first key.
const NEXT_KEY: &str = "\nThe key of the next CA, which epochctl cluster form is changing to:\n";

/// A CA's entries, as they were read. Read them after the survey, so that they are at least as
/// recent as what the nodes have.
#[derive(Debug)]
pub(crate) struct StoredCa<'a> {
    store: &'a KeyStore,
    kind: CaKind,
    certificates: Option<String>,
    keys: Option<String>,
}

impl KeyStore {
    pub(crate) async fn ca(&self, kind: CaKind) -> Result<StoredCa<'_>> {
        Ok(StoredCa {
            store: self,
            kind,
            certificates: self.read(kind.entries().certificate).await?,
            keys: self.read(kind.entries().key).await?,
        })
    }
}

impl StoredCa<'_> {
    /// All certificates in the store's file, as PEM.
    pub(crate) fn pem(&self) -> &str {
        self.certificates.as_deref().unwrap_or_default()
    }

    /// Returns the CA in the store's file that has issued `certificate`.
    pub(crate) fn issuer_of(&self, certificate: &Certificate) -> Option<Certificate> {
        Certificate::parse_all(self.pem()).find(|ca| certificate.is_issued_by(ca))
    }

    /// The CA that is at rest, or is being replaced. Fails if its key is offline or lost.
    pub(crate) fn current(&self) -> Result<Authority> {
        let CaEntries { certificate, key } = self.kind.entries();
        if self.certificates.is_none() {
            return Err(self.store.damaged(certificate, "it is missing"));
        }
        let text = self
            .keys
            .as_deref()
            .and_then(|keys| keys.split(NEXT_KEY).next());
        let text = text.filter(|text| !text.is_empty());
        let text = text.ok_or_else(|| self.store.damaged(key, "it is missing"))?;
        Authority::new(self.pem().to_owned(), self.parse_key(text)?)
            .map_err(|why| self.store.damaged(certificate, why))
    }

    /// The successor, once it is published.
    pub(crate) fn next(&self) -> Option<Authority> {
        let key = TlsKey::parse(self.next_key()?).ok()?;
        Authority::new(self.pem().to_owned(), key).ok()
    }

    pub(crate) fn next_key(&self) -> Option<&str> {
        Some(self.keys.as_ref()?.split_once(NEXT_KEY)?.1)
    }

    fn parse_key(&self, text: &str) -> Result<TlsKey> {
        TlsKey::parse(text).map_err(|why| self.store.damaged(self.kind.entries().key, why))
    }

    /// Whether the CA is near its end, and is not the operator's own.
    fn is_due(&self) -> bool {
        self.current()
            .is_ok_and(|ca| ca.own.is_made_by_epochd() && left_s(&ca.own) < REPLACE_WITHIN_S)
    }

    /// Makes the successor the only CA in the store.
    pub(crate) async fn finish(&self, next: &Authority) -> Result {
        let CaEntries { certificate, key } = self.kind.entries();
        self.swap(certificate, &self.certificates, &next.own.to_pem())
            .await?;
        match self.next_key() {
            Some(next_key) => self.swap(key, &self.keys, next_key).await,
            None => Ok(()),
        }
    }

    async fn swap(&self, entry: &str, old: &Option<String>, text: &str) -> Result {
        match self.store.swap(entry, old.as_deref(), text).await? == text {
            true => Ok(()),
            false => Err(FormError::Unfinished(format!(
                "{entry} has changed meanwhile"
            ))),
        }
    }
}

impl Run<'_> {
    /// Takes the next step towards a published successor, if the operator has asked for one or the
    /// CA is near its end. Returns whether it took one. `able` says whether all nodes can change to
    /// a successor.
    pub(crate) async fn publish_successor(&self, ca: &StoredCa<'_>, able: Result) -> Result<bool> {
        let CaEntries { certificate, key } = ca.kind.entries();
        let word = ca.kind.word();
        let unanswered = &self.new_ca_unanswered[ca.kind as usize];
        let Some(next_key) = ca.next_key() else {
            match (unanswered.load(Ordering::Relaxed), able) {
                (true, able) => able?,
                (false, Ok(())) if ca.is_due() => {}
                // If the CA is near its end all the same, the end of the run says so.
                (false, _) => return Ok(false),
            }
            let old = ca.keys.as_deref().unwrap_or_default();
            let keys = [old, NEXT_KEY, &TlsKey::generate()?.private()].concat();
            ca.swap(key, &ca.keys, &keys).await?;
            unanswered.store(false, Ordering::Relaxed);
            return Ok(true);
        };
        // An earlier run's change may have issued keys that were stolen since. So for the peer CA,
        // the request stays open, and this run makes another change after that one. A change of the
        // server CA waits for the operator.
        if ca.kind == CaKind::Server && unanswered.swap(false, Ordering::Relaxed) {
            (self.report)(Event::Warning(format!(
                "a new {word} CA was made earlier, so this run continues with that one. If {key} or a \
                 node's key has leaked since then, give --new-ca again once the change is complete"
            )));
        }
        if ca.next().is_some() {
            return Ok(false);
        }
        able?;
        let new = ca.parse_key(next_key)?.as_authority(&ca.kind.new_name()?)?;
        let both = [ca.pem().trim_end(), "\n", &new].concat();
        ca.swap(certificate, &ca.certificates, both.trim_start())
            .await?;
        self.changed(format!("added a new {word} CA to {certificate}"));
        Ok(true)
    }
}

/// The seconds until a certificate expires, by this machine's clock.
pub(crate) fn left_s(certificate: &Certificate) -> u64 {
    certificate
        .expires_s
        .saturating_sub(epoch_os::clock::unix_ms() / 1_000)
}

/// The seconds since a certificate became valid, by this machine's clock.
pub(crate) fn age_s(certificate: &Certificate) -> u64 {
    (epoch_os::clock::unix_ms() / 1_000).saturating_sub(certificate.begins_s)
}

/// Whether a node's certificate is to be renewed. That is well before `status` warns of its expiry,
/// but later than tools that issue short-lived certificates renew their own.
pub(crate) fn expires_soon(certificate: &Certificate) -> bool {
    left_s(certificate) <= (certificate.lifetime_s() / 4).min(90 * DAY_S)
}
