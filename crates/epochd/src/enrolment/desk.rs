//! The endpoint at which `epochctl cluster form` asks a node to describe itself, and delivers its
//! certificates.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::routing::post;
use epoch_core::Reason;
use epochd_api::ApiError;
use epochd_enrolment::messages::{
    self, Answer, Candidate, Delivery, Description, Identity, ListedNode, NodeAddresses, Request,
    Standing,
};
use epochd_enrolment::secrets::random_text;
use epochd_enrolment::{MessageError, Ticket, TlsKey, host_of};
use epochd_machine::Format;
use epochd_net::tls::own_keys::ServerFiles;
use epochd_net::tls::{ClientTls, PeerTls};
use epochd_node::bootstrap::BootstrapFile;
use parking_lot::Mutex;

use super::folder::{self, WaitingFolder};
use crate::settings::Settings;

/// A waiting node's listener.
#[derive(Debug)]
pub(super) struct OwnPort {
    pub(super) number: u16,
    /// Whether a `*_listen` setting names this port. Without such a setting, a member listens on
    /// the port of the address that the cluster knows it by, so enrolment could change the port.
    pub(super) is_set: bool,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// The node is waiting to be enrolled in a cluster. It listens on these client, peer and admin
    /// ports.
    Waiting(Box<WaitingFolder>, [OwnPort; 3]),
    Enrolled(Identity, PeerTls),
}

/// What the node offers for the next delivery. Each delivery uses it up. The keys are only in
/// memory until they are certified, so no earlier copy of the disk has them.
#[derive(Debug)]
struct Offer {
    challenge: String,
    server_key: TlsKey,
    peer_key: TlsKey,
}

impl Offer {
    fn generate() -> Result<Self> {
        Ok(Self {
            challenge: random_text()?,
            server_key: TlsKey::generate()?,
            peer_key: TlsKey::generate()?,
        })
    }
}

/// Answers the requests that are signed with the ticket's secret.
#[derive(Debug)]
pub(crate) struct Desk {
    ticket: Ticket,
    data_dir: PathBuf,
    stage: Stage,
    tls: ClientTls,
    /// The server certificate's files; `None` unless the node serves with the certificate in its
    /// data folder.
    server_files: Option<ServerFiles>,
    /// The lock is held during a request, so that only one request runs at a time.
    offer: Mutex<Offer>,
}

impl Desk {
    /// Builds the desk of a node that is already a member. Returns `None` if the node has no
    /// ticket.
    pub(crate) fn of_member(
        settings: &Settings,
        tls: &ClientTls,
        peer_tls: &PeerTls,
    ) -> Result<Option<Arc<Self>>> {
        let Some(ticket) = &settings.ticket else {
            return Ok(None);
        };
        let BootstrapFile {
            cluster_id,
            incarnation,
            node,
            ..
        } = BootstrapFile::read(&settings.data_dir)?;
        let identity = Identity {
            cluster_id,
            incarnation,
            node,
        };
        let stage = Stage::Enrolled(identity, peer_tls.clone());
        let desk = Self::new(settings, ticket.read()?, tls, stage)?;
        if let Some(files) = &desk.server_files
            && files.certificate().is_ok_and(|own| own.is_provisional())
        {
            tracing::warn!(
                "no client trusts this node until `epochctl cluster form` gives it a server certificate"
            );
        }
        Ok(Some(desk))
    }

    pub(super) fn new(
        settings: &Settings,
        ticket: Ticket,
        tls: &ClientTls,
        stage: Stage,
    ) -> Result<Arc<Self>> {
        let is_in_folder = settings.tls.is_none() && !tls.is_plaintext();
        Ok(Arc::new(Self {
            ticket,
            data_dir: settings.data_dir.clone(),
            stage,
            tls: tls.clone(),
            server_files: is_in_folder.then(|| ServerFiles::of(&settings.data_dir)),
            offer: Mutex::new(Offer::generate()?),
        }))
    }

    pub(crate) fn router(self: Arc<Self>) -> Router {
        let route = post(respond).layer(DefaultBodyLimit::max(messages::BYTES_MAX));
        Router::new().route(messages::PATH, route).with_state(self)
    }

    /// Answers one request. A delivery is completed even if its caller disconnects.
    async fn answer(self: Arc<Self>, request: Request) -> Result<Answer> {
        let changing = folder::lock_for_change(&self.data_dir).await?;
        let answering = tokio::task::spawn_blocking(move || {
            let _changing = changing;
            self.answer_alone(request)
        });
        answering.await?
    }

    fn answer_alone(&self, request: Request) -> Result<Answer> {
        let mut offer = self.offer.lock();
        let is_starting =
            matches!(self.stage, Stage::Waiting(..)) && BootstrapFile::exists(&self.data_dir);
        match request {
            _ if is_starting => Ok(Answer::Stale),
            Request::Describe(listed) => {
                let certificate = self
                    .server_files
                    .as_ref()
                    .map(ServerFiles::certificate)
                    .transpose()?;
                Ok(Answer::Described(Box::new(Description {
                    challenge: offer.challenge.clone(),
                    next_server_key: offer.server_key.public(),
                    peer: match &self.stage {
                        Stage::Enrolled(_, tls) => Some(tls.describe(&offer.peer_key)),
                        Stage::Waiting(..) => None,
                    },
                    server_certificate: certificate.map(|own| own.to_pem()),
                    standing: self.standing(listed)?,
                })))
            }
            Request::Deliver { challenge, .. } if challenge != offer.challenge => Ok(Answer::Stale),
            Request::Deliver { delivery, .. } => {
                let used = std::mem::replace(&mut *offer, Offer::generate()?);
                self.store(delivery, &used).map(|()| Answer::Done)
            }
        }
    }

    fn standing(&self, listed: ListedNode) -> Result<Standing> {
        Ok(match &self.stage {
            Stage::Enrolled(identity, _) => Standing::Enrolled(*identity),
            Stage::Waiting(folder, ports) => Standing::Waiting(Candidate {
                addresses: addresses(listed, ports)?,
                keys: folder.public_keys(),
                format: Format::NEWEST.0,
            }),
        })
    }

    fn store(&self, delivery: Delivery, offer: &Offer) -> Result<()> {
        match (delivery, &self.stage) {
            (Delivery::ServerCertificate(chain), _) => {
                ensure!(
                    self.server_files.is_some(),
                    "its settings choose its server certificate"
                );
                self.tls.renew(&chain, &offer.server_key)
            }
            (Delivery::PeerCertificate(chain), Stage::Enrolled(_, tls)) => {
                tls.renew(&chain, &offer.peer_key)
            }
            (Delivery::PeerCas(cas), Stage::Enrolled(_, tls)) => tls.trust_only(&cas),
            (Delivery::PeerCertificate(_) | Delivery::PeerCas(_), Stage::Waiting(..)) => {
                bail!("it is no member yet")
            }
            (
                Delivery::Membership {
                    certificate,
                    peer_cas,
                    place,
                },
                Stage::Waiting(folder, _),
            ) => folder.enrol(place, &certificate, &peer_cas),
            (Delivery::Membership { .. }, Stage::Enrolled(..)) => bail!("it is a member already"),
        }
    }
}

async fn respond(State(desk): State<Arc<Desk>>, sealed: Bytes) -> epochd_api::Result<String> {
    let answer = match desk.ticket.open_request(&sealed) {
        Ok(request) => Arc::clone(&desk).answer(request).await,
        Err(error @ MessageError::Unproven) => {
            return Err(ApiError::verbatim(
                Reason::PermissionDenied,
                error.to_string(),
            ));
        }
        Err(error) => Err(error.into()),
    };
    let answer = answer.unwrap_or_else(|why| Answer::Refused(format!("{why:#}")));
    desk.ticket
        .seal_answer(&sealed, &answer)
        .map_err(|error| ApiError::new(Reason::Internal, error))
}

/// Returns the addresses that a waiting node will have as a member. Fails if the node listens on
/// other ports, so that it could not be reached at those addresses.
fn addresses(listed: ListedNode, ports: &[OwnPort; 3]) -> Result<NodeAddresses> {
    let [_client, peer, admin] = ports;
    let on_same_host =
        [peer, admin].map(|port| format!("{}:{}", host_of(&listed.client), port.number));
    let [peer, admin] = listed.others.unwrap_or(on_same_host);
    let parsed = epochd_net::addresses::parse(&listed.client, &peer, &admin)?;
    let addresses = [parsed.client, parsed.peer, parsed.admin];
    for ((name, address), OwnPort { number, is_set }) in ["client", "peer", "admin"]
        .iter()
        .zip(&addresses)
        .zip(ports)
    {
        ensure!(
            *is_set || address.ends_with(&format!(":{number}")),
            "its {name} port is {number}, and not that of {address}. If the port is forwarded, start \
             the node with --{name}-listen"
        );
    }
    Ok(addresses)
}
