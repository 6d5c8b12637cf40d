//! Inspects all listed nodes once, and checks that they can form one cluster.

use epoch_core::ClusterId;
use epochd_enrolment::messages::{Candidate, Identity, Standing};
use epochd_enrolment::{HostName, host_of};
use futures::future::join_all;

use crate::entries::{CaKind, PEER_CA, ROOT_KEY};
use crate::error::{FormError, Refusal, Result};
use crate::nodes::Sighting;
use crate::records::{Binding, Fact};
use crate::run::Run;

/// The listed nodes, grouped by state.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub(crate) waiting: Vec<WaitingNode>,
    pub(crate) running: Vec<RunningNode>,
    pub(crate) silent: Vec<SilentNode>,
}

#[derive(Debug)]
pub(crate) struct WaitingNode {
    pub(crate) seen: Sighting,
    pub(crate) candidate: Candidate,
}

#[derive(Debug)]
pub(crate) struct RunningNode {
    pub(crate) seen: Sighting,
    /// The node's identity, if known. A node without a ticket reports it only in its status.
    pub(crate) identity: Option<Identity>,
}

#[derive(Debug)]
pub(crate) struct SilentNode {
    pub(crate) address: String,
    pub(crate) why: String,
}

impl Survey {
    /// The nodes that have answered.
    pub(crate) fn seen(&self) -> impl Iterator<Item = &Sighting> {
        let running = self.running.iter().map(|node| &node.seen);
        running.chain(self.waiting.iter().map(|node| &node.seen))
    }

    pub(crate) fn identities(&self) -> impl Iterator<Item = (&Sighting, Identity)> + Clone {
        self.running
            .iter()
            .filter_map(|node| Some((&node.seen, node.identity?)))
    }

    /// Makes the run wait, unless every node has answered.
    pub(crate) fn await_all(&self) -> Result {
        match self.silent.first() {
            Some(node) => Err(FormError::Unfinished(node.why.clone())),
            None => Ok(()),
        }
    }

    /// Refuses if any node's clock disagrees with this machine's.
    pub(crate) fn check_clocks(&self) -> Result {
        self.seen().try_for_each(Sighting::check_clock)
    }

    fn check_distinct(&self) -> Result {
        let same_disk =
            |one: &&WaitingNode, other: &&WaitingNode| one.candidate.keys == other.candidate.keys;
        if let Some((one, other)) = pair(self.waiting.iter(), same_disk) {
            return Err(Refusal::Twice(one.seen.address(), other.seen.address()).into());
        }
        if let Some((one, other)) = pair(self.identities(), |one, other| one.1 == other.1) {
            return Err(Refusal::Twice(one.0.address(), other.0.address()).into());
        }
        let addresses = self
            .waiting
            .iter()
            .flat_map(|node| &node.candidate.addresses);
        match pair(addresses, PartialEq::eq) {
            Some((address, _)) => Err(Refusal::SharedAddress(address.clone()).into()),
            None => Ok(()),
        }
    }

    /// Checks that all nodes use TLS, or none does. A client follows a leader hint with the scheme
    /// that it has used so far.
    fn check_one_scheme(&self) -> Result {
        let find = |is_tls| {
            self.seen()
                .find(|node| node.is_tls == is_tls)
                .map(Sighting::address)
        };
        match (find(false), find(true)) {
            (Some(plaintext), Some(tls)) => Err(Refusal::MixedTls { plaintext, tls }.into()),
            _ => Ok(()),
        }
    }
}

impl Run<'_> {
    pub(crate) async fn survey(&self) -> Result<Survey> {
        let mut survey = Survey::default();
        let listed = &self.goal.nodes;
        let answers = join_all(listed.iter().map(|node| self.courier.describe(node))).await;
        for (listed, answer) in listed.iter().zip(answers) {
            let seen = match answer {
                Err(FormError::Unfinished(why)) => {
                    survey.silent.push(SilentNode {
                        address: listed.client.clone(),
                        why,
                    });
                    continue;
                }
                answer => answer?,
            };
            match seen.description.as_ref().map(|node| node.standing.clone()) {
                Some(Standing::Waiting(candidate)) => {
                    survey.waiting.push(WaitingNode { seen, candidate })
                }
                Some(Standing::Enrolled(identity)) => survey.running.push(RunningNode {
                    seen,
                    identity: Some(identity),
                }),
                None => survey.running.push(RunningNode {
                    seen,
                    identity: None,
                }),
            }
        }
        self.check_one_cluster(&survey).await?;
        survey.check_one_scheme()?;
        self.check_unused_keys(&survey).await?;
        Ok(survey)
    }

    /// Checks that the nodes are distinct, and that the running ones belong to the key store's
    /// cluster.
    pub(crate) async fn check_one_cluster(&self, survey: &Survey) -> Result {
        survey.check_distinct()?;
        let Some(first) = survey.running.first() else {
            return Ok(());
        };
        let mut wanted = self.stored_cluster().await?;
        // A store that has lost everything may take over nodes that were given its new ticket.
        let takes_over = self.goal.new_cas.contains(&CaKind::Peer)
            && survey
                .running
                .iter()
                .all(|node| node.seen.description.is_some());
        if wanted.is_none() && !takes_over && !self.store.has(PEER_CA.certificate).await? {
            return Err(Refusal::UnknownCluster(first.seen.address()).into());
        }
        for (node, identity) in survey.identities() {
            let found = identity.cluster_id;
            let wanted = *wanted.get_or_insert(found);
            if found != wanted {
                return Err(Refusal::OtherCluster {
                    address: node.address(),
                    found,
                    wanted,
                }
                .into());
            }
        }
        let newest = survey
            .identities()
            .map(|(_, identity)| identity.incarnation)
            .max();
        match survey
            .identities()
            .find(|(_, identity)| Some(identity.incarnation) < newest)
        {
            Some((node, _)) => Err(Refusal::OldIncarnation(node.address()).into()),
            None => Ok(()),
        }
    }

    /// Returns the id of the cluster that this key store has formed, or of the cluster whose root
    /// key `epochd init` has put into the store.
    async fn stored_cluster(&self) -> Result<Option<ClusterId>> {
        if let Some(formation) = self.store.formation().await? {
            return Ok(Some(formation.cluster_id));
        }
        match self.store.read(ROOT_KEY).await? {
            Some(text) => Ok(Some(self.store.parse_root_key(&text)?.pin().cluster)),
            None => Ok(None),
        }
    }

    /// Refuses a waiting disk that has been a member before. It was rolled back to its state before
    /// enrolment, and would vote again without remembering its earlier votes.
    async fn check_unused_keys(&self, survey: &Survey) -> Result {
        // Record the running nodes as enrolled, in case a run was killed right after a delivery.
        for (_, identity) in survey.identities() {
            if let Some(Binding::Disk(keys)) = self.store.binding(identity).await? {
                self.store.remember(Fact::Enrolled(&keys.signing)).await?;
            }
        }
        for node in &survey.waiting {
            if self
                .store
                .knows(Fact::Enrolled(&node.candidate.keys.signing))
                .await?
            {
                return Err(Refusal::UsedKeys(node.seen.address()).into());
            }
        }
        Ok(())
    }

    /// Inspects a node again, and fails unless the same disk is still waiting there.
    pub(crate) async fn still_waiting(&self, node: &WaitingNode) -> Result<Sighting> {
        let seen = self.courier.describe(&node.seen.listed).await?;
        match seen.description.as_ref().map(|node| &node.standing) {
            Some(Standing::Waiting(candidate)) if *candidate == node.candidate => Ok(seen),
            _ => Err(seen.changed()),
        }
    }
}

/// Refuses a list of peer addresses that mixes loopback addresses with other addresses.
pub(crate) fn check_dialable<'a>(peers: impl Iterator<Item = &'a String>) -> Result {
    let is_local = |peer: &String| {
        host_of(peer)
            .parse()
            .is_ok_and(|host: HostName| host.is_local())
    };
    let (mut local, mut remote): (Vec<_>, Vec<_>) = peers.cloned().partition(is_local);
    match (local.pop(), remote.pop()) {
        (Some(local), Some(remote)) => Err(Refusal::LocalAddress { local, remote }.into()),
        _ => Ok(()),
    }
}

/// The first two items that are alike.
fn pair<T>(
    mut items: impl Iterator<Item = T> + Clone,
    alike: impl Fn(&T, &T) -> bool,
) -> Option<(T, T)> {
    while let Some(one) = items.next() {
        if let Some(other) = items.clone().find(|other| alike(&one, other)) {
            return Some((one, other));
        }
    }
    None
}
