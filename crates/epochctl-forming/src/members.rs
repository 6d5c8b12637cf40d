//! Changing the members.

use std::collections::BTreeMap;

use epoch_proto::v1;
use epochd_enrolment::messages::{Delivery, Identity, MemberKind};
use epochd_enrolment::{Authority, Certificate};

use crate::cluster::LiveCluster;
use crate::decide::{MemberStep, Situation, is_learner};
use crate::entries::CaKind;
use crate::error::Result;
use crate::peers::Peer;
use crate::records::{Binding, Fact};
use crate::run::Run;
use crate::survey::{Survey, WaitingNode, check_dialable};

impl Run<'_> {
    /// Makes the next change of members. Returns whether one was due.
    pub(crate) async fn change_members(
        &self,
        survey: &Survey,
        cluster: &LiveCluster,
    ) -> Result<bool> {
        let mut bindings = BTreeMap::new();
        for member in &cluster.members {
            let binding = self.store.binding(cluster.identity_of(member.id)).await?;
            bindings.extend(binding.map(|binding| (member.id, binding)));
        }
        let situation = Situation {
            survey,
            members: &cluster.members,
            bindings,
            may_replace: self.goal.may_replace,
        };
        match situation.next_step()? {
            None => return Ok(false),
            Some(MemberStep::Promote(node)) => {
                let request = v1::PromoteMemberRequest {
                    node,
                    replaces: None,
                };
                cluster.client.promote_member(request).await?;
                self.changed(format!("made node {node} a voter"));
            }
            Some(MemberStep::Add(new)) => {
                self.prepare_joiner(survey, cluster, new).await?;
                self.add(survey, cluster, new).await?;
            }
            Some(MemberStep::Remove(old, new)) => {
                // Inspect the new node again, now that the members have been read. Another run may
                // have enrolled it since the survey, in which case `old` would be the new node
                // itself.
                self.prepare_joiner(survey, cluster, new).await?;
                let identity = cluster.identity_of(old.id);
                if is_learner(old)
                    && !situation.bindings.contains_key(&old.id)
                    && self.store.settle_binding(identity, Binding::Void).await? != Binding::Void
                {
                    // Another run has just added the learner, and is enrolling it.
                    return Err(new.seen.changed());
                }
                self.remove(cluster, identity).await?;
            }
        }
        Ok(true)
    }

    /// Checks that the node could become a member, before any member is changed for it.
    async fn prepare_joiner(
        &self,
        survey: &Survey,
        cluster: &LiveCluster,
        new: &WaitingNode,
    ) -> Result {
        let [_client, peer, _admin] = &new.candidate.addresses;
        check_dialable(
            cluster
                .members
                .iter()
                .map(|member| &member.peer)
                .chain([peer]),
        )?;
        // Issue a trial certificate. No node has the id 0, and the certificate is not handed out.
        self.certify_peer(survey, new, cluster.identity_of(0), &cluster.peer_cas)
            .await?;
        self.prepare_server(survey, new).await
    }

    async fn remove(&self, cluster: &LiveCluster, old: Identity) -> Result {
        let node = old.node;
        self.store
            .remember(Fact::Replaced(old.incarnation, node))
            .await?;
        cluster
            .client
            .remove_member(v1::RemoveMemberRequest { node })
            .await?;
        self.changed(format!("removed node {node}"));
        Ok(())
    }

    async fn add(&self, survey: &Survey, cluster: &LiveCluster, new: &WaitingNode) -> Result {
        let [client, peer, admin] = new.candidate.addresses.clone();
        // Repeating this call returns the same learner.
        let added = cluster
            .client
            .add_member(v1::AddMemberRequest {
                client,
                peer,
                admin,
            })
            .await?;
        let identity = cluster.identity_of(added.node);
        self.enrol(
            survey,
            new,
            identity,
            MemberKind::Joiner(added.join_token),
            &cluster.peer_cas,
        )
        .await
    }

    /// Binds an id to a waiting node's keys, and delivers its membership.
    pub(crate) async fn enrol(
        &self,
        survey: &Survey,
        new: &WaitingNode,
        identity: Identity,
        place: MemberKind,
        peer_cas: &[String],
    ) -> Result {
        let node = identity.node;
        let keys = &new.candidate.keys;
        // Check that the node still has the disk that it had before the id was assigned. If it
        // does, no other run can have found a different disk for that id, not even a run on a copy
        // of the key store.
        let seen = self.still_waiting(new).await?;
        let own = Binding::Disk(keys.clone());
        if self.store.settle_binding(identity, own.clone()).await? != own {
            return Err(seen.changed());
        }
        let (certificate, peer_cas) = self.certify_peer(survey, new, identity, peer_cas).await?;
        let delivery = Delivery::Membership {
            certificate,
            peer_cas,
            place,
        };
        self.courier.deliver(&seen, delivery).await?;
        self.changed(format!("enrolled {} as node {node}", seen.address()));
        self.store.remember(Fact::Enrolled(&keys.signing)).await
    }

    /// Returns a node's certificate with its chain, and the CAs that the node must trust:
    /// `peer_cas`, or the store's CA if `peer_cas` is empty.
    async fn certify_peer(
        &self,
        survey: &Survey,
        new: &WaitingNode,
        identity: Identity,
        peer_cas: &[String],
    ) -> Result<(String, String)> {
        new.seen.check_clock()?;
        let ca = self.store.ca(CaKind::Peer).await?;
        let trusted: String = match peer_cas {
            // Take only the certificates, because an operator's file may hold the key too.
            [] => Certificate::parse_all(ca.pem())
                .map(|ca| ca.to_pem())
                .collect(),
            known => known.join("\n"),
        };
        let issue = |ca| self.issue_peer(&ca, identity, &new.candidate.keys.peer, &trusted);
        // During a replacement, all nodes trust the next CA once one of them uses it, and some may
        // then trust no other. Before that, use the next CA only if the current one is unusable.
        let is_in_use = |next: &Authority| {
            let mut peers = survey.running.iter().filter_map(Peer::of);
            peers.any(|peer| peer.certificate.is_issued_by(&next.own))
        };
        let chain = match (ca.current().and_then(issue), ca.next()) {
            (current, Some(next)) if current.is_err() || is_in_use(&next) => issue(next),
            (current, _) => current,
        };
        Ok((chain?, trusted))
    }
}
