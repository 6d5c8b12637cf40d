//! The keys and tokens in a key store. They have the names that `epochd init` gives them.

use std::fmt::Display;

use epoch_core::RootKey;
use epochd_enrolment::secrets::{new_token, random_text};
use epochd_enrolment::{FormingSecret, Ticket, TlsKey};

use crate::error::{FormError, Refusal, Result};
use crate::store::KeyStore;

const SECRET: &str = "forming-secret";
const TICKET: &str = "ticket";
/// The root key's entry. The root key signs the first trust bundle. It also signs any later bundle
/// that too few nodes are left to sign.
pub const ROOT_KEY: &str = "root-key.json";
/// The operator's token.
pub const OPERATOR_TOKEN: &str = "operator.token";
/// The CA for the certificates by which nodes authenticate each other.
pub const PEER_CA: CaEntries = CaEntries {
    certificate: "peer-ca.pem",
    key: "peer-ca-key.pem",
};
/// The CA for the server certificates that clients verify.
pub const CLIENT_CA: CaEntries = CaEntries {
    certificate: "client-ca.pem",
    key: "client-ca-key.pem",
};

/// The two entries of a CA.
#[derive(Debug, Clone, Copy)]
pub struct CaEntries {
    /// The entry with the CA's certificate, which is created after the key.
    pub certificate: &'static str,
    /// The private key.
    pub key: &'static str,
}

/// One of a cluster's two CAs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaKind {
    /// The CA by which nodes authenticate each other.
    Peer,
    /// The CA by which clients verify the nodes.
    Server,
}

impl CaKind {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Server => "server",
        }
    }

    pub(crate) fn entries(self) -> CaEntries {
        match self {
            Self::Peer => PEER_CA,
            Self::Server => CLIENT_CA,
        }
    }

    /// Returns a name for a new CA. The name is unique, so that one file can hold several CAs.
    pub(crate) fn new_name(self) -> Result<String> {
        Ok(format!("epochd {}s {:.8}", self.word(), random_text()?))
    }
}

impl KeyStore {
    /// Returns the ticket for the hosts, and whether this call had to generate its secret.
    pub async fn make_ticket(&self) -> Result<(Ticket, bool)> {
        if self.has(TICKET).await? {
            // If a ticket exists, require its secret instead of generating a new one. Hosts may
            // already have that ticket, and would not accept a new secret.
            self.required(SECRET).await?;
        }
        let new = FormingSecret::generate()?;
        let is_new = self.create(SECRET, &new).await? == new;
        let ticket = self.secret().await?.ticket().clone();
        let stored = self.create(TICKET, &(ticket.to_text() + "\n")).await?;
        if stored.parse().as_ref() != Ok(&ticket) {
            return Err(self.damaged(TICKET, "it does not belong to the forming secret"));
        }
        Ok((ticket, is_new))
    }

    pub(crate) async fn secret(&self) -> Result<FormingSecret> {
        let text = self.read(SECRET).await?;
        let text = text.ok_or_else(|| Refusal::NoSecret(self.to_string()))?;
        text.parse().map_err(|why| self.damaged(SECRET, why))
    }

    pub(crate) fn parse_root_key(&self, text: &str) -> Result<RootKey> {
        RootKey::from_json(text.as_bytes()).map_err(|why| self.damaged(ROOT_KEY, why))
    }

    /// Returns the token in `entry`. If the entry does not exist, a new token is generated and
    /// stored first.
    pub(crate) async fn make_token(&self, entry: &str) -> Result<String> {
        let text = self.create(entry, &(new_token()? + "\n")).await?;
        Ok(epoch_core::trimmed(&text).to_owned())
    }

    /// Makes a CA, unless the store has its certificate.
    pub(crate) async fn make_authority(&self, ca: CaEntries, name: &str) -> Result {
        if !self.has(ca.certificate).await? {
            let key = self.create(ca.key, &TlsKey::generate()?.private()).await?;
            let key = TlsKey::parse(&key).map_err(|why| self.damaged(ca.key, why))?;
            self.create(ca.certificate, &key.as_authority(name)?)
                .await?;
        }
        Ok(())
    }

    async fn required(&self, entry: &str) -> Result<String> {
        let text = self.read(entry).await?;
        text.ok_or_else(|| self.damaged(entry, "it is missing"))
    }

    pub(crate) fn damaged(&self, entry: &str, why: impl Display) -> FormError {
        let refusal = Refusal::Entry {
            store: self.to_string(),
            entry: entry.to_owned(),
            why: why.to_string(),
        };
        refusal.into()
    }
}
