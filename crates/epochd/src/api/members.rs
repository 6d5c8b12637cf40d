//! Who is in the cluster: shown and changed by the leader.
//!
//! A change that would leave the cluster without a majority that is heard is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use epoch_core::{NodeId, Principal, Reason};
use epoch_machine::{Command, NodeChange, NodeNeeded, Outcome, State};
use epoch_proto::v1;

use super::access::{self, About};
use super::failure::Failure;
use super::{Api, Result, Server, forward, unexpected};
use crate::addresses::{Addresses, check_wildcards};
use crate::clock;
use crate::join::JoinToken;
use crate::raft::{ChangeError, Member};

/// Members at most: the nodes of a trust bundle.
const MEMBERS_MAX: usize = epoch_core::BUNDLE_NODES_MAX;
/// Entries by which a node that gets a vote may be behind: it has them before long.
const BEHIND_MAX: u64 = 1_000;
/// How long a new node's key may take into the trust bundle, for which the leader looks every 250 ms, and
/// a new leader to learn how far the others' logs are.
const SETTLED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(20);

impl Api {
    pub(super) async fn members(&self, request: v1::MembersRequest) -> Result<v1::MembersResponse> {
        if let Server::Leader(leader) = self.server()? {
            return forward::members(leader, request).await;
        }
        self.admit(access::MEMBERS, About::Nothing)?;
        let consensus = &self.node.consensus;
        let progress = consensus.progress().ok_or_else(super::not_leading)?;
        let member = |(id, member): (NodeId, Member)| {
            let is_me = id == self.node.id;
            let role = match (is_me, member.voter) {
                (true, _) => "leader",
                (false, true) => "voter",
                (false, false) => "learner",
            };
            let own = is_me.then_some(progress.last);
            v1::Member {
                id,
                client: member.addresses.client,
                peer: member.addresses.peer,
                admin: member.addresses.admin,
                role: role.to_owned(),
                state: consensus.state_of(id).to_owned(),
                matched: own.or_else(|| progress.matched.get(&id).copied()),
            }
        };
        Ok(v1::MembersResponse {
            members: consensus
                .view_now()
                .members
                .into_iter()
                .map(member)
                .collect(),
            last: progress.last,
        })
    }

    pub(super) async fn add_member(
        &self,
        request: v1::AddMemberRequest,
    ) -> Result<v1::AddMemberResponse> {
        let addresses = Addresses::parse(&request.client, &request.peer, &request.admin)
            .map_err(|why| Failure::new(Reason::InvalidArgument, why))?;
        if let Server::Leader(leader) = self.server()? {
            return forward::add_member(leader, request).await;
        }
        let by = self.admit(access::ADD_MEMBER, About::Nothing)?;
        self.alone(async move |api| api.add(by, addresses).await)
            .await
    }

    pub(super) async fn promote_member(
        &self,
        request: v1::PromoteMemberRequest,
    ) -> Result<v1::PromoteMemberResponse> {
        if let Server::Leader(leader) = self.server()? {
            return forward::promote_member(leader, request).await;
        }
        let by = self.admit(access::PROMOTE_MEMBER, About::Nothing)?;
        self.alone(async move |api| api.promote(by, request).await)
            .await
    }

    pub(super) async fn remove_member(
        &self,
        request: v1::RemoveMemberRequest,
    ) -> Result<v1::RemoveMemberResponse> {
        if let Server::Leader(leader) = self.server()? {
            return forward::remove_member(leader, request).await;
        }
        let by = self.admit(access::REMOVE_MEMBER, About::Nothing)?;
        self.alone(async move |api| api.remove(by, request.node).await)
            .await
    }

    /// One change after another, each by what the one before has left, and to its end also when its caller
    /// goes away.
    async fn alone<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        change: impl FnOnce(Self) -> F,
    ) -> Result<T> {
        let changing = Arc::clone(&self.node);
        let change = change(self.clone());
        let changed = tokio::spawn(async move {
            let _alone = changing.members.lock().await;
            changing.consensus.finish_change().await?;
            change.await
        });
        changed
            .await
            .unwrap_or_else(|error| Err(Failure::new(Reason::Internal, error)))
    }

    async fn add(
        &self,
        by: Option<Principal>,
        addresses: Addresses,
    ) -> Result<v1::AddMemberResponse> {
        let mut members = self.node.consensus.view_now().members;
        let all = members.values().map(|member| &member.addresses);
        check_wildcards(all.chain([&addresses]))
            .map_err(|why| Failure::new(Reason::InvalidArgument, why))?;
        let node = match added_before(&members, &addresses)? {
            Some(node) if self.node.consensus.contact().memory().is_lost(node) => {
                return Err(has_lost_log(node));
            }
            Some(node) => node,
            None if members.len() >= MEMBERS_MAX => {
                let why = format!("there are {MEMBERS_MAX} members, as many as there may be");
                return Err(Failure::new(Reason::KeyLimit, why));
            }
            None => {
                let node = self.change_node(by, NodeChange::Add).await?;
                let adding = self.node.consensus.add_learner(node, addresses.clone());
                adding.await?;
                node
            }
        };
        let new = Member {
            addresses,
            voter: false,
        };
        members.insert(node, new);
        let nodes = members.into_iter().map(|(id, its)| (id, its.addresses));
        let token = JoinToken {
            cluster_id: self.node.seed.cluster_id,
            incarnation: self.node.seed.incarnation,
            node,
            nodes: nodes.collect(),
        };
        Ok(v1::AddMemberResponse {
            node,
            join_token: token.to_text(),
        })
    }

    async fn promote(
        &self,
        by: Option<Principal>,
        request: v1::PromoteMemberRequest,
    ) -> Result<v1::PromoteMemberResponse> {
        let v1::PromoteMemberRequest { node, replaces } = request;
        let members = self.node.consensus.view_now().members;
        let known = members.get(&node).ok_or_else(|| no_member(node))?;
        if replaces == Some(node) {
            return Err(Failure::field("replaces", "it is the node itself"));
        }
        if !known.voter {
            self.check_ready(node)?;
        }
        let mut voters = voters(&members);
        voters.insert(node);
        if let Some(old) = replaces {
            voters.remove(&old);
        }
        self.check_majority(&voters).await?;
        if let Some(old) = replaces {
            self.leave_the_lead_of(old).await?;
        }
        self.change_node(by.clone(), NodeChange::Admit(node))
            .await?;
        self.has_key_in_bundle(node).await;
        if let Some(old) = replaces {
            self.check_signers_without(old)?;
        }
        self.node.consensus.set_voters(voters).await?;
        if let Some(old) = replaces {
            self.take_out(by, old).await?;
        }
        Ok(v1::PromoteMemberResponse {
            needs_root: self.needs_root(),
        })
    }

    async fn remove(
        &self,
        by: Option<Principal>,
        node: NodeId,
    ) -> Result<v1::RemoveMemberResponse> {
        let members = self.node.consensus.view_now().members;
        let mut voters = voters(&members);
        if voters.remove(&node) {
            if voters.is_empty() {
                return Err(Failure::field("node", "it is the only one that votes"));
            }
            self.check_majority(&voters).await?;
            self.check_signers_without(node)?;
            self.leave_the_lead_of(node).await?;
            self.node.consensus.set_voters(voters).await?;
        }
        let removed = members.contains_key(&node);
        // Also where it is no member any more: the step before may have been the last one done.
        self.take_out(by, node).await?;
        Ok(v1::RemoveMemberResponse {
            removed,
            needs_root: self.needs_root(),
        })
    }

    /// Waits until a new node's key is in the trust bundle, which the next removal counts on.
    /// Where that does not come about, the change goes on all the same: a majority in the log matters more.
    async fn has_key_in_bundle(&self, node: NodeId) {
        settled(|| has_key(&self.node.state.read(), node)).await;
    }

    fn needs_root(&self) -> bool {
        !self.node.state.read().can_renew_bundle()
    }

    /// A node that does not vote any more is shut out, and its keys leave the bundle in time.
    async fn take_out(&self, by: Option<Principal>, node: NodeId) -> Result<()> {
        let consensus = &self.node.consensus;
        if consensus.view_now().members.contains_key(&node) {
            consensus.remove_learner(node).await?;
        }
        self.change_node(by, NodeChange::Remove(node)).await?;
        Ok(())
    }

    async fn change_node(&self, by: Option<Principal>, change: NodeChange) -> Result<NodeId> {
        match self.propose(Command::ChangeNode { by, change }).await? {
            Outcome::NodeChanged { node } => Ok(node),
            other => Err(unexpected(&other)),
        }
    }

    /// A leader that is to go hands the lead on first. The caller asks the new one then.
    async fn leave_the_lead_of(&self, node: NodeId) -> Result<()> {
        if node != self.node.id {
            return Ok(());
        }
        let consensus = &self.node.consensus;
        let next = consensus.successor(None).await?;
        consensus.hand_over(next).await?;
        Err(super::not_leading())
    }

    /// Whether a node that has no vote yet can be given one.
    fn check_ready(&self, node: NodeId) -> Result<()> {
        let consensus = &self.node.consensus;
        if consensus.contact().memory().is_lost(node) {
            return Err(has_lost_log(node));
        }
        let not_yet = |why: String| Err(Failure::new(Reason::NotReady, why));
        if !consensus.contact().hears(node) {
            return not_yet(format!(
                "node {node} is not heard: start it with the folder that epochd join made"
            ));
        }
        let format = self.node.state.read().format();
        if !consensus.cannot_read(format, [node]).is_empty() {
            return not_yet(format!(
                "node {node} cannot read format {format}, which the cluster is at: start a newer \
                 version there"
            ));
        }
        let progress = consensus.progress().ok_or_else(super::not_leading)?;
        let has = progress.matched.get(&node).copied();
        if has.is_none_or(|has| has.saturating_add(BEHIND_MAX) < progress.last) {
            let last = progress.last;
            return not_yet(match has {
                Some(has) => format!("node {node} is catching up: it has entry {has} of {last}"),
                None => format!("node {node} is catching up: it has none of the log yet"),
            });
        }
        let state = self.node.state.read();
        if state.offered(node).is_none() && !has_key(&state, node) {
            return not_yet(format!("node {node} has not offered its signing key yet"));
        }
        Ok(())
    }

    /// Whether a majority of these follow the log. One whose disk was rolled back is heard, and does not;
    /// one that was heard before this call may have died since.
    async fn check_majority(&self, voters: &BTreeSet<NodeId>) -> Result<()> {
        let consensus = &self.node.consensus;
        let asked = clock::boot();
        let follows = |id: &NodeId| {
            let Some(progress) = consensus.progress() else {
                return false;
            };
            let has = progress.matched.get(id);
            let near = has.is_some_and(|has| has.saturating_add(BEHIND_MAX) >= progress.last);
            *id == self.node.id || near && consensus.contact().has_heard(*id, asked)
        };
        let following = || voters.iter().filter(|id| follows(id)).count();
        if settled(|| following() * 2 > voters.len()).await {
            return Ok(());
        }
        Err(Failure::new(
            Reason::NotReady,
            format_args!(
                "only {} of the {} nodes that would vote follow the log: the cluster would stand still",
                following(),
                voters.len()
            ),
        ))
    }

    /// A node that runs stays while its signatures are needed, and waiting or retiring old keys helps. One
    /// that does not run signs nothing anyway.
    fn check_signers_without(&self, node: NodeId) -> Result<()> {
        if node != self.node.id && !self.node.consensus.contact().hears(node) {
            return Ok(());
        }
        let why = match self.node.state.read().needed_of(node) {
            None => return Ok(()),
            Some(NodeNeeded::ToSign { until_s }) => {
                let until = until_s.map_or_else(
                    || "none of the others has a good key: see epochctl key list".to_owned(),
                    |until_s| {
                        let until = SystemTime::UNIX_EPOCH + Duration::from_secs(until_s);
                        let until = humantime::format_rfc3339_seconds(until);
                        format!("the others' keys are too new until {until}")
                    },
                );
                format!("no node could sign certificates without node {node}: {until}")
            }
            Some(NodeNeeded::ToRenew { retire }) => format!(
                "too few nodes could sign the next trust bundle without node {node}, as the newest one still \
                 has keys of nodes that were removed. What those have signed expires within 12 hours; not to \
                 wait for that: {}",
                retire
                    .iter()
                    .map(|kid| format!("epochctl key retire {kid}"))
                    .collect::<Vec<_>>()
                    .join("; ")
            ),
        };
        Err(Failure::new(Reason::NotReady, why))
    }
}

/// Whether a node has a key in the newest trust bundle.
fn has_key(state: &State, node: NodeId) -> bool {
    let bundle = state.bundle();
    bundle.is_some_and(|bundle| bundle.bundle().nodes().contains(&node))
}

/// Waits a while for what comes about by itself; whether it has.
async fn settled(has_come: impl Fn() -> bool) -> bool {
    let until = tokio::time::Instant::now() + SETTLED_WITHIN;
    while !has_come() {
        if tokio::time::Instant::now() >= until {
            return false;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    true
}

fn voters(members: &BTreeMap<NodeId, Member>) -> BTreeSet<NodeId> {
    let voters = members.iter().filter(|(_, member)| member.voter);
    voters.map(|(id, _)| *id).collect()
}

fn has_lost_log(node: NodeId) -> Failure {
    let why = format!(
        "node {node} has lost its log, with its disk: take it out with epochctl member remove {node}, and add it \
         anew"
    );
    Failure::new(Reason::InvalidArgument, why)
}

fn no_member(node: NodeId) -> Failure {
    Failure::field("node", format!("there is no member {node}: add it first"))
}

/// The number that these addresses got before, by a call whose answer was lost perhaps.
fn added_before(members: &BTreeMap<NodeId, Member>, new: &Addresses) -> Result<Option<NodeId>> {
    let all = |its: &Addresses| [its.client.clone(), its.peer.clone(), its.admin.clone()];
    for (id, member) in members {
        if member.addresses == *new && !member.voter {
            return Ok(Some(*id));
        }
        let its = all(&member.addresses);
        if let Some(taken) = all(new).iter().find(|address| its.contains(address)) {
            let why = format!(
                "{taken} is an address of node {id}: give another one, or take that node out first, with \
                 epochctl member remove {id}"
            );
            return Err(Failure::new(Reason::InvalidArgument, why));
        }
    }
    Ok(None)
}

impl From<ChangeError> for Failure {
    fn from(error: ChangeError) -> Self {
        let reason = match error {
            ChangeError::NotLeader => Reason::NoLeader,
            ChangeError::UnderWay => Reason::NotReady,
            ChangeError::Refused(_) => Reason::InvalidArgument,
            ChangeError::Unknown => Reason::NoQuorum,
        };
        Self::new(reason, error)
    }
}
