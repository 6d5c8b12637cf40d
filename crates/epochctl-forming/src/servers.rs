//! The nodes' server certificates, which clients verify, and the replacement of their CA. A
//! certificate is replaced only if it is provisional, or was issued by the key store's own CA.
//!
//! The command cannot see what clients trust. So a new CA first only joins the old one in
//! `client-ca.pem`, and the nodes switch to it when the operator says that clients have that file.

use epoch_client::Tls;
use epochd_enrolment::messages::Delivery;
use epochd_enrolment::{Authority, CERTIFICATE_DAYS, Certificate, HostName};

use crate::authorities::{DAY_S, StoredCa, age_s, expires_soon, left_s};
use crate::entries::{CLIENT_CA, CaKind};
use crate::error::{Refusal, Result};
use crate::nodes::Sighting;
use crate::run::Run;
use crate::survey::{Survey, WaitingNode};

/// Apple's systems refuse a server certificate that is valid for longer.
const APPLE_DAYS_MAX: u32 = 825;
/// How long a server certificate lasts if a job renews it.
const SCHEDULED_DAYS: u32 = 2 * 365;
const _: () = assert!(
    SCHEDULED_DAYS < APPLE_DAYS_MAX,
    "certificates are backdated by a day"
);
/// Without the operator's word, the nodes switch to the new CA only this long before the old one
/// expires. `status` and the alert have asked for that word by then.
const SWITCH_WITHIN_S: u64 = 20 * DAY_S;
/// Without the operator's word, clients have at least this long to get the new CA.
const PUBLISHED_FOR_S_MIN: u64 = 90 * DAY_S;

impl Run<'_> {
    /// Makes sure that clients will trust a waiting node, before the cluster counts on it.
    pub(crate) async fn prepare_server(&self, survey: &Survey, node: &WaitingNode) -> Result {
        let seen = self.still_waiting(node).await?;
        self.certify_server(survey, &seen).await?;
        self.readiness(&seen).await.map(drop)
    }

    /// Issues the node's next certificate, if one is due. Returns whether it was.
    pub(crate) async fn certify_server(&self, survey: &Survey, node: &Sighting) -> Result<bool> {
        let Some(current) = certificate_of(node) else {
            return Ok(false);
        };
        let client = &node.listed.client;
        let admin = node
            .listed
            .others
            .as_ref()
            .map_or(client, |[_peer, admin]| admin);
        let mut names = HostName::of_server(&[client, admin])?;
        names.extend(self.store.add_server_names(&self.goal.names).await?);
        let mut ca = self.store.ca(CaKind::Server).await?;
        let next = ca
            .next()
            .filter(|next| self.has_switched(survey, &ca, next));
        let is_outdated = next
            .as_ref()
            .is_some_and(|next| !current.is_issued_by(&next.own));
        if !current.is_provisional() {
            let is_too_long =
                self.goal.is_scheduled && current.lifetime_s() > u64::from(APPLE_DAYS_MAX) * DAY_S;
            let is_due = is_outdated
                || is_too_long
                || expires_soon(&current)
                || !names.is_subset(&current.names);
            if !is_due || ca.issuer_of(&current).is_none() {
                return Ok(false);
            }
            // Without the CA's key, only its successor can issue. Do not stand in that one's way.
            let is_replaced =
                ca.next_key().is_some() || self.goal.new_cas.contains(&CaKind::Server);
            if next.is_none() && is_replaced && ca.current().is_err() {
                return Ok(false);
            }
            // Keep the current certificate's names, because clients may still use them.
            names.extend(current.names.iter().cloned());
        }
        node.check_clock()?;
        if ca.pem().is_empty() {
            let is_provisional =
                |node| certificate_of(node).is_some_and(|own| own.is_provisional());
            if !survey.seen().all(is_provisional) {
                return Err(Refusal::NoServerCertificate(node.address()).into());
            }
            self.store
                .make_authority(CLIENT_CA, &CaKind::Server.new_name()?)
                .await?;
            ca = self.store.ca(CaKind::Server).await?;
        }
        let key = match next_key_of(node) {
            Some(key) => key.clone(),
            // The new CA must not certify a key that may have been stolen.
            None if is_outdated && !current.is_provisional() => {
                return Err(Refusal::TakesNoNewCa(node.address()).into());
            }
            None => current.public_key(),
        };
        let days = if self.goal.is_scheduled {
            SCHEDULED_DAYS
        } else {
            CERTIFICATE_DAYS
        };
        let chain = next
            .map_or_else(|| ca.current(), Ok)?
            .server_chain(&names, &key, days)?;
        self.courier
            .deliver(node, Delivery::ServerCertificate(chain))
            .await?;
        self.changed(format!("issued a server certificate to {client}"));
        Ok(true)
    }

    /// Whether the nodes are to use certificates of the `next` CA.
    fn has_switched(&self, survey: &Survey, ca: &StoredCa<'_>, next: &Authority) -> bool {
        let is_overdue = age_s(&next.own) >= PUBLISHED_FOR_S_MIN
            && ca
                .current()
                .is_ok_and(|old| left_s(&old.own) < SWITCH_WITHIN_S);
        let mut in_use = survey.seen().filter_map(certificate_of);
        self.clients_have(next)
            || is_overdue
            || in_use.any(|certificate| certificate.is_issued_by(&next.own))
            || ca.pem() == next.own.to_pem()
    }

    /// Whether the operator has said that clients trust `next`. That cannot be meant for a CA that
    /// was published after the run began.
    fn clients_have(&self, next: &Authority) -> bool {
        self.confirmed_ca.as_ref() == Some(&next.own.to_pem())
    }

    /// Takes the store's next step in the server CA's replacement, if one is due. Returns whether
    /// it did. The running nodes in `survey` must be all members.
    pub(crate) async fn replace_server_ca(&self, survey: &Survey) -> Result<bool> {
        let ca = self.store.ca(CaKind::Server).await?;
        let able = survey
            .seen()
            .try_for_each(|node| match certificate_of(node) {
                _ if next_key_of(node).is_none() => Err(Refusal::TakesNoNewCa(node.address())),
                Some(own) if ca.issuer_of(&own).is_some() => Ok(()),
                _ => Err(Refusal::OtherServerCa(node.address())),
            });
        let able = able
            .map_err(Into::into)
            .and_then(|()| survey.check_clocks());
        if self.publish_successor(&ca, able).await? {
            return Ok(true);
        }
        let Some(next) = ca
            .next()
            .filter(|next| self.has_switched(survey, &ca, next))
        else {
            return Ok(false);
        };
        // Check what the nodes really serve, as a client that trusts only the new CA.
        let tls = Tls::new(Some(next.own.to_pem().as_bytes()), None)?;
        for node in survey.seen() {
            node.readiness(Some(&tls)).await?;
        }
        ca.finish(&next).await?;
        self.changed(format!(
            "removed the old server CA from {}. Clients trust the old keys until they have that file",
            CLIENT_CA.certificate
        ));
        Ok(true)
    }

    /// Whether a new server CA is published, while the nodes still use the old one.
    pub(crate) async fn awaits_clients(&self, survey: &Survey) -> Result<bool> {
        let ca = self.store.ca(CaKind::Server).await?;
        let mut in_use = survey.seen().filter_map(certificate_of);
        Ok(ca.next().is_some() && in_use.any(|own| ca.issuer_of(&own).is_some()))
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

fn next_key_of(node: &Sighting) -> Option<&String> {
    Some(&node.description.as_ref()?.next_server_key)
}

pub(crate) fn certificate_of(node: &Sighting) -> Option<Certificate> {
    let text = node.description.as_ref()?.server_certificate.as_ref()?;
    Certificate::parse(text).ok()
}
