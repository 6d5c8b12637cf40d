//! Changing one member's addresses, on the leader.
//!
//! A node starts to use new addresses at its next restart, and stays down if they are mistyped. A
//! change is therefore allowed only if a majority remains without that node and without every other
//! node that has yet to restart.

use std::collections::BTreeMap;

use epoch_core::{NodeId, Principal, Reason};
use epoch_proto::v1;
use epochd_consensus::{Addresses, ClusterView};
use epochd_net::addresses::{AddressChange, check_free, check_wildcards};

use crate::auth::access::AccessTarget;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

impl Api {
    /// Changes a member's addresses. The reply says whether the member must restart to use them.
    pub(crate) async fn update_member(
        &self,
        request: v1::UpdateMemberRequest,
    ) -> Result<v1::UpdateMemberResponse> {
        let change = AddressChange::new(&request.client, &request.peer, &request.admin)
            .map_err(ApiError::invalid)?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::UPDATE_MEMBER, AccessTarget::Nothing)?;
        self.exclusively(rpcs::UPDATE_MEMBER, async move |api, view| {
            api.update_addresses(&view, by, request.node, &change).await
        })
        .await
    }

    async fn update_addresses(
        &self,
        view: &ClusterView,
        by: Option<Principal>,
        node: NodeId,
        change: &AddressChange,
    ) -> Result<v1::UpdateMemberResponse> {
        let consensus = &self.node.consensus;
        let members = self.node.state.read().members().into_iter();
        let mut all: BTreeMap<_, _> = members.map(|(id, member)| (id, member.addresses)).collect();
        let Some(old) = all.remove(&node) else {
            let why = format!("there is no member {node}: see epochctl member list");
            return Err(ApiError::field("node", why));
        };
        let new = change.applied_to(&old).map_err(ApiError::invalid)?;
        let restart_needed = consensus.addresses_in_use(node).as_ref() != Some(&new);
        let changed = new != old;
        if changed {
            check_wildcards(all.values().chain([&new])).map_err(ApiError::invalid)?;
            check_free(node, &new, &all).map_err(ApiError::invalid)?;
            // Skip the check if the node already answers at the new addresses. Recording such
            // addresses is always safe, and it lets an operator undo an earlier change.
            let called_at = view.members.get(&node).map(|member| &member.addresses);
            if restart_needed || called_at != Some(&new) {
                self.check_majority_without(view, node, &new)?;
            }
            let nodes = BTreeMap::from([(node, new.clone())]);
            consensus.set_addresses(view, nodes).await?;
            let by = by.as_ref().map(Principal::as_str);
            tracing::info!(member = node, %old, %new, by, "a member's addresses are changed");
        }
        Ok(v1::UpdateMemberResponse {
            changed,
            restart_needed,
            client: new.client,
            peer: new.peer,
            admin: new.admin,
        })
    }

    /// Refuses the change unless a majority of voters would still work if `node` never came back.
    fn check_majority_without(
        &self,
        view: &ClusterView,
        node: NodeId,
        new: &Addresses,
    ) -> Result<()> {
        if !view.voters.contains(node) {
            return Ok(());
        }
        if !view.voters.has_majority(|voter| voter != node) {
            return Err(ApiError::invalid(format!(
                "there is no quorum without node {node}, so this command could not undo a mistake. \
                 Stop the node, and run on its host: epochd move --data-dir DIR --node {node}={new}"
            )));
        }
        let others = view.members.keys().copied();
        let others = others.filter(|id| *id != node && view.voters.contains(*id));
        let doubts: BTreeMap<_, _> = others
            .filter_map(|id| Some((id, self.doubt_about(id)?)))
            .collect();
        let is_reliable = |voter| voter != node && !doubts.contains_key(&voter);
        if view.voters.has_majority(is_reliable) {
            return Ok(());
        }
        let doubts = doubts.iter().map(|(id, why)| format!("node {id} {why}"));
        let why = format!(
            "a wrong address for node {node} could cost the quorum, because {}",
            doubts.into_iter().collect::<Vec<_>>().join(" and ")
        );
        Err(ApiError::new(Reason::NotReady, why))
    }

    /// Returns why this voter cannot be counted towards a majority, or `None` if it can.
    fn doubt_about(&self, voter: NodeId) -> Option<&'static str> {
        let consensus = &self.node.consensus;
        if consensus.addresses_in_use(voter).is_none() {
            Some("does not answer")
        } else if consensus.unused_record(voter).is_some() {
            Some("has yet to restart with its new addresses")
        } else if consensus.is_left_behind(voter) {
            Some("stores no new entries")
        } else {
            None
        }
    }
}
