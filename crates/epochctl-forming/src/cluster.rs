//! Reaching the cluster of the running nodes, through its public API.

use epoch_client::{Client, Options};
use epoch_core::{NodeId, Pin, Reason, SignedBundle};
use epoch_proto::v1;
use epochd_enrolment::messages::Identity;
use futures::future::join_all;

use crate::entries::OPERATOR_TOKEN;
use crate::error::{FormError, RESTORE, Refusal, Result};
use crate::nodes::Sighting;
use crate::run::Run;
use crate::survey::Survey;

/// A cluster whose leader has answered.
#[derive(Debug)]
pub(crate) struct LiveCluster {
    pub(crate) client: Client,
    pub(crate) members: Vec<v1::Member>,
    /// The CAs that the leader trusts, as PEM. The list is empty if the nodes use no TLS among
    /// themselves.
    pub(crate) peer_cas: Vec<String>,
    /// Whether the cluster is open, that is, has no permissions set.
    pub(crate) is_open: bool,
    /// The identity of any one of the cluster's nodes.
    known: Identity,
}

impl LiveCluster {
    pub(crate) fn identity_of(&self, node: NodeId) -> Identity {
        Identity { node, ..self.known }
    }

    pub(crate) async fn pin(&self) -> Result<Pin> {
        let chain = self.client.bundle(v1::BundleRequest::default()).await?;
        let first = SignedBundle::parse(chain.bundles.first().map_or("", String::as_str))?;
        let terms = first.bundle().terms();
        Ok(Pin {
            cluster: terms.cluster,
            root: terms.root.clone(),
        })
    }
}

impl Run<'_> {
    /// Asks the leader for the members. Fills in the identities that `survey` lacks.
    pub(crate) async fn reach(&self, survey: &mut Survey) -> Result<LiveCluster> {
        for node in &survey.running {
            self.readiness(&node.seen).await?;
        }
        let statuses = join_all(survey.running.iter().map(|node| self.status_of(&node.seen))).await;
        let mut failure = None;
        let mut losses = Vec::new();
        for (index, status) in statuses.into_iter().enumerate() {
            let node = &mut survey.running[index];
            match status {
                Ok(status) => {
                    node.identity = node.identity.or_else(|| identity_in(&status));
                    let survivor = node.seen.address();
                    losses.push(lost_majority(survey, &status, survivor));
                }
                // Tolerate this error, because a learner knows no token until it has received the
                // log.
                Err(_not_yet) if node.identity.is_some() => {}
                Err(error) => failure = Some(error),
            }
        }
        self.check_one_cluster(survey).await?;
        // Report a lost majority only if all nodes agree, because one node's view may be out of
        // date.
        if losses.iter().all(Option::is_some)
            && let Some(Some(refusal)) = losses.pop()
        {
            return Err(refusal.into());
        }
        if let Some(error) = failure {
            return Err(error);
        }
        let Some((_, known)) = survey.identities().next() else {
            survey.await_all()?;
            return Err(Refusal::AllLost(self.store.to_string()).into());
        };
        let asking = async {
            let (client, _status) = self
                .client(survey.running.iter().map(|node| &node.seen))
                .await?;
            Ok((client.members().await?, client))
        };
        let (answer, client) = asking.await.map_err(|error| match error {
            FormError::Unfinished(why) => FormError::Unfinished(format!(
                "the cluster does not serve: {why}. Check that its nodes run, and reach each other's \
                 peer ports. If a majority is lost for good, see {RESTORE}"
            )),
            error => error,
        })?;
        let is_open = client.who_am_i(v1::WhoAmIRequest::default()).await?.open;
        Ok(LiveCluster {
            client,
            is_open,
            members: answer.members,
            peer_cas: answer.peer_cas,
            known,
        })
    }

    async fn status_of(&self, node: &Sighting) -> Result<v1::StatusResponse> {
        self.client([node]).await.map(|(_client, status)| status)
    }

    /// Connects a client with the operator's credential, and reads the cluster's status. Returns
    /// both.
    async fn client<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a Sighting> + Clone,
    ) -> Result<(Client, v1::StatusResponse)> {
        let mut options = self.goal.client.clone();
        if options.token.is_none()
            && let Some(text) = self.store.read(OPERATOR_TOKEN).await?
        {
            let token = epoch_core::trimmed(&text).parse();
            options.token = Some(token.map_err(|why| self.store.damaged(OPERATOR_TOKEN, why))?);
        }
        let mut client = self.connect(nodes.clone(), options).await?;
        let mut status = client.status().await;
        if status
            .as_ref()
            .is_err_and(|error| error.reason() == Some(Reason::Unauthenticated))
        {
            // Try again without the stored token. An earlier run may have been killed after it
            // stored the token, but before it added the token to the cluster. Even a cluster
            // without permissions refuses a token that it does not know.
            client = self.connect(nodes, self.goal.client.clone()).await?;
            status = client.status().await.or(status);
        }
        Ok((client, status?))
    }

    /// A client with another token.
    pub(crate) async fn client_with<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a Sighting>,
        token: &str,
    ) -> Result<Client> {
        let mut options = self.goal.client.clone();
        options.token = Some(
            token
                .parse()
                .map_err(|why| FormError::Local(Box::new(why)))?,
        );
        self.connect(nodes, options).await
    }

    async fn connect<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a Sighting>,
        mut options: Options,
    ) -> Result<Client> {
        let mut endpoints = Vec::new();
        for node in nodes {
            // The survey has checked that all nodes use the same scheme.
            if options.tls.is_none() {
                options.tls = self.tls_for(node).await?;
            }
            endpoints.push(
                node.url()
                    .parse()
                    .map_err(|why| FormError::Local(Box::new(why)))?,
            );
        }
        Ok(Client::connect(endpoints, options)?)
    }
}

fn identity_in(status: &v1::StatusResponse) -> Option<Identity> {
    Some(Identity {
        cluster_id: status.cluster_id.parse().ok()?,
        incarnation: status.incarnation.parse().ok()?,
        node: status.node,
    })
}

/// Returns a refusal if so many voters have been replaced by empty, waiting nodes that no quorum is
/// left.
fn lost_majority(
    survey: &Survey,
    status: &v1::StatusResponse,
    survivor: String,
) -> Option<Refusal> {
    let is_lost = |voter: &&v1::Node| {
        let mut waiting = survey.waiting.iter();
        waiting.any(|node| node.seen.listed.client.eq_ignore_ascii_case(&voter.client))
    };
    let voters = status.nodes.iter().filter(|node| node.role != "learner");
    let lost = voters.clone().filter(is_lost).count();
    let voters = voters.count();
    let is_hopeless = status.not_ready.is_some() && lost > 0 && 2 * lost >= voters;
    is_hopeless.then_some(Refusal::MajorityLost {
        lost,
        voters,
        survivor,
    })
}
