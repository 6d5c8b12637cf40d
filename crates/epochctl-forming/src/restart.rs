//! `epochctl cluster restart-pods`: gives a StatefulSet's pods its current template, one at a time.
//!
//! Architecture invariant: a running member is stopped only after the leader has confirmed that the
//! cluster tolerates it. No answer counts as no. Kubernetes' own rolling update cannot ask.

mod rollout;
mod stateful_set;

use std::time::Duration;

use epoch_client::{Client, Options, Tls};
use epoch_proto::{health, v1};
use epochd_enrolment::messages::Standing;
use tokio::time::{sleep, timeout};

use self::rollout::{Pod, PodState, Rollout};
use self::stateful_set::StatefulSet;
use crate::entries::{CLIENT_CA, OPERATOR_TOKEN};
use crate::error::{FormError, Result};
use crate::nodes::Courier;
use crate::run::Event;
use crate::store::KeyStore;

/// Each inspection takes one call to the API server for each pod.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Restarts the pods of one StatefulSet in this pod's namespace.
#[derive(Debug)]
pub struct Restarter {
    set: StatefulSet,
    store: KeyStore,
    options: Options,
}

impl Restarter {
    /// `name` names both the StatefulSet and its Secrets. The Secrets supply the CA and the token if
    /// `options` lacks them.
    pub fn in_pod(name: &str, options: Options) -> Result<Self> {
        Ok(Self {
            store: KeyStore::at(format!("kubernetes:{name}").as_ref())?,
            set: StatefulSet::in_pod(name)?,
            options,
        })
    }

    /// Restarts every outdated pod, and returns their names. With `awaits_ready`, also waits until
    /// all pods are ready. The future may be dropped at any point.
    pub async fn restart(
        &self,
        awaits_ready: bool,
        wait: Duration,
        report: &(dyn Fn(Event) + Sync),
    ) -> Result<Vec<String>> {
        let mut restarted = Vec::new();
        let mut obstacle = "a call was still unanswered".to_owned();
        let repeating = async {
            loop {
                match Box::pin(self.step(awaits_ready)).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(pod)) => {
                        report(Event::Changed(format!("restarted {pod}")));
                        obstacle = format!("{pod} is restarting");
                        restarted.push(pod);
                    }
                    Err(FormError::Unfinished(why)) if why == obstacle => {}
                    Err(FormError::Unfinished(why)) => {
                        report(Event::Waiting(why.clone()));
                        obstacle = why;
                    }
                    Err(error) => return Err(error),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        match timeout(wait, repeating).await {
            Ok(ended) => ended.map(|()| restarted),
            Err(_elapsed) => Err(FormError::Unfinished(obstacle)),
        }
    }

    /// Stops one outdated pod, and returns its name. Returns `None` if nothing is left to do.
    async fn step(&self, awaits_ready: bool) -> Result<Option<String>> {
        let rollout = self.set.inspect().await?;
        let mut obstacle = None;
        for pod in rollout.outdated() {
            match self.check(&rollout, pod).await {
                Ok(()) => return self.set.stop(pod).await.map(|()| Some(pod.name.clone())),
                // Another pod may be free to stop, as when this one has the only signing key.
                Err(why) => obstacle = obstacle.or(Some(format!("{} stays: {why}", pod.name))),
            }
        }
        let unready = rollout
            .pods
            .iter()
            .find(|pod| awaits_ready && !pod.is_ready());
        match obstacle.or(unready.map(|pod| format!("{} is not ready", pod.name))) {
            Some(why) => Err(FormError::Unfinished(why)),
            None => Ok(None),
        }
    }

    /// Checks that `pod` may stop now, or returns why not.
    async fn check(&self, rollout: &Rollout, pod: &Pod) -> std::result::Result<(), String> {
        // Deleting a pod that runs no member costs the cluster nothing. So an upgrade or a rollback
        // can mend such pods, even while there is no quorum to ask.
        match pod.state {
            PodState::Stopped => return Ok(()),
            PodState::Unready if self.is_empty(pod).await.unwrap_or(false) => return Ok(()),
            _ => {}
        }
        rollout.check_others(pod, epoch_os::clock::unix_ms())?;
        let status = self.leader_status(rollout).await?;
        let is_own = |node: &&v1::Node| node.client.eq_ignore_ascii_case(&pod.node.client);
        let node = status.nodes.iter().find(is_own);
        let node = node.ok_or_else(|| format!("no member has the address {}", pod.node.client))?;
        // A cluster of one node never tolerates a restart, and has no other way to upgrade.
        if rollout.pods.len() == 1 && status.nodes.len() == 1 {
            return Ok(());
        }
        health::may_stop(&status, node.id)
    }

    /// Whether the pod's node proves that it is empty, and waits to be enrolled.
    async fn is_empty(&self, pod: &Pod) -> Result<bool> {
        let courier = Courier::new(self.store.secret().await?)?;
        let description = courier.describe(&pod.node).await?.description;
        Ok(description.is_some_and(|node| matches!(node.standing, Standing::Waiting(_))))
    }

    async fn leader_status(
        &self,
        rollout: &Rollout,
    ) -> std::result::Result<v1::StatusResponse, String> {
        let mut why = "no running pod is the leader".to_owned();
        // Ask the ready pods first. But a leader is unready while it waits for its signing key.
        let ready = rollout.pods.iter().filter(|pod| pod.is_ready());
        let unready = rollout
            .pods
            .iter()
            .filter(|pod| matches!(pod.state, PodState::Unready));
        for pod in ready.chain(unready) {
            match self.status_of(pod).await {
                Ok(status) if status.leader == Some(status.node) => return Ok(status),
                Ok(_of_follower) => {}
                Err(error) => why = format!("{}: {}", pod.name, epoch_core::error_chain(&error)),
            }
        }
        Err(format!("the cluster gives no answer: {why}"))
    }

    async fn status_of(&self, pod: &Pod) -> Result<v1::StatusResponse> {
        let mut options = self.options.clone();
        if options.token.is_none()
            && let Some(text) = self.store.read(OPERATOR_TOKEN).await?
        {
            let token = epoch_core::trimmed(&text).parse();
            options.token = Some(token.map_err(|why| self.store.damaged(OPERATOR_TOKEN, why))?);
        }
        if options.tls.is_none() {
            let ca = self.store.read(CLIENT_CA.certificate).await?;
            options.tls = Some(Tls::new(ca.as_deref().map(str::as_bytes), None)?);
        }
        let endpoint = pod.node.client.parse();
        let endpoint = endpoint.map_err(|why| FormError::Local(Box::new(why)))?;
        Ok(Client::connect(vec![endpoint], options)?.status().await?)
    }
}
