//! The nodes' server certificates, which clients verify. A certificate is replaced only if it is
//! provisional, or was issued by the key store's own CA.

use epoch_client::Tls;
use epochd_enrolment::messages::Delivery;
use epochd_enrolment::secrets::random_text;
use epochd_enrolment::{Certificate, HostName};

use crate::entries::CLIENT_CA;
use crate::error::{Refusal, Result};
use crate::nodes::Sighting;
use crate::run::Run;
use crate::survey::{Survey, WaitingNode};

/// A certificate is renewed this long before it expires, well before `status` warns of the expiry.
const RENEW_WITHIN_S: u64 = 90 * 86_400;

impl Run<'_> {
    /// Makes sure that clients will trust a waiting node, before the cluster counts on it.
    pub(crate) async fn prepare_server(&self, survey: &Survey, node: &WaitingNode) -> Result {
        let seen = self.still_waiting(node).await?;
        self.certify_server(survey, &seen).await?;
        self.readiness(&seen).await.map(drop)
    }

    /// Issues the node's next certificate, if one is due.
    pub(crate) async fn certify_server(&self, survey: &Survey, node: &Sighting) -> Result {
        let Some(current) = certificate_of(node) else {
            return Ok(());
        };
        let client = &node.listed.client;
        let admin = node
            .listed
            .others
            .as_ref()
            .map_or(client, |[_peer, admin]| admin);
        let mut names = HostName::of_server(&[client, admin])?;
        names.extend(self.store.add_server_names(&self.goal.names).await?);
        let ca = self.store.read(CLIENT_CA.certificate).await?;
        if !current.is_provisional() {
            let mut cas = Certificate::parse_all(ca.as_deref().unwrap_or_default());
            let expires_soon = current.expires_s < epoch_clock::unix_ms() / 1_000 + RENEW_WITHIN_S;
            let is_due = expires_soon || !names.is_subset(&current.names);
            if !is_due || !cas.any(|ca| current.is_issued_by(&ca)) {
                return Ok(());
            }
            // Keep the current certificate's names, because clients may still use them.
            names.extend(current.names.iter().cloned());
        } else if ca.is_none() {
            let is_provisional =
                |node| certificate_of(node).is_some_and(|own| own.is_provisional());
            if !survey.seen().all(is_provisional) {
                return Err(Refusal::NoServerCertificate(node.address()).into());
            }
            // Give the CA a unique name, so that one file can hold the CAs of several clusters.
            let name = format!("epochd servers {:.8}", random_text()?);
            self.store.make_authority(CLIENT_CA, &name).await?;
        }
        let next = self
            .store
            .authority(CLIENT_CA)
            .await?
            .next_server(&names, &current)?;
        self.courier
            .deliver(node, Delivery::ServerCertificate(next))
            .await?;
        self.changed(format!("issued a server certificate to {client}"));
        Ok(())
    }

    /// Returns the TLS settings for verifying a node. The operator's settings are used if there are
    /// any. Otherwise the key store's CA is trusted, or the system's CAs if the store has no CA.
    pub(crate) async fn tls_for(&self, node: &Sighting) -> Result<Option<Tls>> {
        if !node.is_tls {
            return Ok(None);
        }
        if let Some(given) = &self.goal.client.tls {
            return Ok(Some(given.clone()));
        }
        let ca = self.store.read(CLIENT_CA.certificate).await?;
        Ok(Some(Tls::new(ca.as_deref().map(str::as_bytes), None)?))
    }

    /// Returns why the node is not ready, or `None` if it is ready.
    pub(crate) async fn readiness(&self, node: &Sighting) -> Result<Option<String>> {
        node.readiness(self.tls_for(node).await?.as_ref()).await
    }
}

fn certificate_of(node: &Sighting) -> Option<Certificate> {
    let text = node.description.as_ref()?.server_certificate.as_ref()?;
    Certificate::parse(text).ok()
}
