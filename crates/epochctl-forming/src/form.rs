//! Runs the main loop, which inspects the nodes, takes one step, and inspects them again.

use std::time::Duration;

use epoch_core::Pin;
use tokio::time::{sleep, timeout};

use crate::cluster::LiveCluster;
use crate::entries::CaKind;
use crate::error::{FormError, Result};
use crate::goal::Goal;
use crate::nodes::{Courier, Sighting};
use crate::run::{Event, Run};
use crate::signers::SoleSigner;
use crate::store::KeyStore;
use crate::survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many inspections in a row must end in a refusal before the run reports the refusal. A single
/// inspection can mislead: it takes several calls, and between them another run may act, or a node
/// may restart.
const REFUSALS_MIN: usize = 4;

/// A cluster in which all listed nodes are ready voters.
#[derive(Debug)]
pub struct Formed {
    /// The pin that resources must trust.
    pub pin: Pin,
    /// The nodes' client addresses, with their scheme.
    pub endpoints: Vec<String>,
    /// The node that must not be stopped yet, if there is one.
    pub sole_signer: Option<SoleSigner>,
    /// What the operator must still do for the server certificates and their CA.
    pub tls_duties: Vec<String>,
}

/// Does whatever is missing for the listed nodes to be the ready voters of the store's cluster. The
/// future may be dropped at any point.
pub async fn form(
    store: &KeyStore,
    goal: &Goal,
    report: &(dyn Fn(Event) + Sync),
) -> Result<Formed> {
    let courier = Courier::new(store.secret().await?)?;
    let mut confirmed_ca = None;
    if goal.clients_have_ca {
        let next = store.ca(CaKind::Server).await?.next();
        confirmed_ca = next.map(|next| next.own.to_pem());
        if confirmed_ca.is_none() {
            let none = "no new server CA is waiting for clients: --new-ca server makes one";
            report(Event::Warning(none.to_owned()));
        }
    }
    let run = Run {
        goal,
        store,
        courier,
        new_ca_unanswered: [CaKind::Peer, CaKind::Server]
            .map(|kind| goal.new_cas.contains(&kind).into()),
        confirmed_ca,
        report,
    };
    let mut obstacle = None;
    let ended = timeout(goal.wait, Box::pin(run.repeat(&mut obstacle))).await;
    let busy = || FormError::Unfinished("a call to a node was still unanswered".to_owned());
    ended.unwrap_or_else(|_elapsed| Err(obstacle.unwrap_or_else(busy)))
}

impl Run<'_> {
    /// Takes steps until none is left. `obstacle` holds the error in which the last step ended.
    async fn repeat(&self, obstacle: &mut Option<FormError>) -> Result<Formed> {
        let mut refusals = 0;
        let mut reported = String::new();
        loop {
            let error = match Box::pin(self.step()).await {
                Ok(Some(formed)) => return Ok(formed),
                Ok(None) => {
                    *obstacle = None;
                    refusals = 0;
                    continue;
                }
                Err(error) => error,
            };
            if let FormError::Unfinished(why) = &error {
                refusals = 0;
                // Report a wait only from the second inspection on, because most waits are over by
                // then.
                if obstacle.is_some() && *why != reported {
                    reported.clone_from(why);
                    (self.report)(Event::Waiting(why.clone()));
                }
            } else {
                refusals += 1;
                if refusals >= REFUSALS_MIN {
                    return Err(error);
                }
            }
            *obstacle = Some(error);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Inspects the nodes, and takes one step. Returns `None` after a change that requires a new
    /// inspection.
    async fn step(&self) -> Result<Option<Formed>> {
        let mut survey = self.survey().await?;
        if self.found(&survey).await? {
            return Ok(None);
        }
        // Issue the server certificates first, because this command reaches the cluster only over
        // verified TLS. Issuing them needs no quorum.
        let mut has_issued = false;
        for node in &survey.running {
            has_issued |= self.certify_server(&survey, &node.seen).await?;
        }
        if has_issued {
            return Ok(None);
        }
        // A failed renewal must not hold up the repair of the cluster, so it is reported later.
        let renewed = self.renew_peers(&survey).await;
        if matches!(renewed, Ok(true)) {
            return Ok(None);
        }
        let cluster = self.reach(&mut survey).await?;
        if cluster.is_open && !self.goal.workers.is_empty() {
            self.turn_permissions_on(&cluster.client).await?;
            return Ok(None);
        }
        // Try these two steps early, but check their results later, so that they cannot hold up the
        // repair of the cluster.
        let admitted = self.admit_workers(&cluster.client).await;
        let retired = self.retire_lost_keys(&cluster).await;
        if self.change_members(&survey, &cluster).await? {
            return Ok(None);
        }
        // Sign a bundle with the root key only after all changes of members, so that this bundle
        // also includes the new nodes' keys.
        if retired.is_err() && self.drop_lost_keys_by_root(&cluster).await? {
            return Ok(None);
        }
        // From here on, the running nodes are exactly the members, as a change of CA requires.
        if survey.silent.is_empty()
            && (self.replace_peer_ca(&survey, &cluster).await?
                || self.replace_server_ca(&survey).await?)
        {
            return Ok(None);
        }
        renewed?;
        admitted?;
        // Report a missing signer before a failed retirement, because without a signer no key can
        // be retired.
        let sole_signer = cluster.sole_signer().await?;
        retired?;
        self.finish(&survey, &cluster, sole_signer).await.map(Some)
    }

    async fn finish(
        &self,
        survey: &Survey,
        cluster: &LiveCluster,
        sole_signer: Option<SoleSigner>,
    ) -> Result<Formed> {
        survey.await_all()?;
        for node in survey.seen() {
            if let Some(why) = self.readiness(node).await?
                && (sole_signer.is_none() || why != epoch_proto::health::AWAITS_SIGNING_KEY)
            {
                return Err(FormError::Unfinished(format!(
                    "{} is not ready: {why}",
                    node.address()
                )));
            }
        }
        let tls_duties = self.check_expiry(survey, cluster).await?;
        let pin = cluster.pin().await?;
        for worker in &self.goal.workers {
            self.check_worker(survey, &cluster.client, worker).await?;
        }
        if cluster.is_open {
            let open = "the cluster has no permissions, so anyone who reaches it may do everything: \
                        --worker turns them on";
            (self.report)(Event::Warning(open.to_owned()));
        }
        Ok(Formed {
            pin,
            sole_signer,
            tls_duties,
            endpoints: survey.seen().map(Sighting::url).collect(),
        })
    }
}
