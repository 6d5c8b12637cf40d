//! Chooses the next change of members. The choice is a pure function of the listed nodes and of the
//! leader's view of the cluster.
//!
//! A replacement is a removal and then an addition, because two members cannot share an address. A
//! change that is under way is finished before another voter is removed.

use std::collections::BTreeMap;

use epoch_core::NodeId;
use epoch_proto::v1::Member;

use crate::error::{FormError, Refusal, Result};
use crate::records::Binding;
use crate::survey::{Survey, WaitingNode};

/// One change of members.
#[derive(Debug)]
pub(crate) enum MemberStep<'a> {
    Promote(NodeId),
    /// Add the node as a learner, unless it already is one, and enrol it.
    Add(&'a WaitingNode),
    /// Remove a member to make room for the node.
    Remove(&'a Member, &'a WaitingNode),
}

/// What is known when a step is chosen.
#[derive(Debug)]
pub(crate) struct Situation<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) members: &'a [Member],
    pub(crate) bindings: BTreeMap<NodeId, Binding>,
    pub(crate) may_replace: bool,
}

impl<'a> Situation<'a> {
    /// Chooses the next change of members. `None` if every node that has answered is a voter.
    pub(crate) fn next_step(&self) -> Result<Option<MemberStep<'a>>> {
        let running = self.running_members()?;
        let mut unlisted = self.unlisted_members()?;
        if let Some(learner) = running.iter().find(|member| is_learner(member)) {
            return Ok(Some(MemberStep::Promote(learner.id)));
        }
        let mut removal = None;
        for node in &self.survey.waiting {
            let Some(old) = self.member_at(node).or_else(|| unlisted.pop()) else {
                return Ok(Some(MemberStep::Add(node)));
            };
            let is_own =
                self.bindings.get(&old.id) == Some(&Binding::Disk(node.candidate.keys.clone()));
            if is_own && !is_learner(old) {
                return Err(Refusal::UsedKeys(node.seen.address()).into());
            }
            if is_own && addresses_of(old) == node.candidate.addresses.each_ref() {
                return Ok(Some(MemberStep::Add(node)));
            }
            removal = removal.or(Some((old, node)));
        }
        removal
            .map(|(old, node)| self.removal(old, node))
            .transpose()
    }

    fn removal(&self, old: &'a Member, new: &'a WaitingNode) -> Result<MemberStep<'a>> {
        let address = new.seen.address();
        if self.runs(old) || !is_gone(old) {
            return Err(FormError::Unfinished(format!(
                "an empty node waits at {address}, but node {}, which has that place, still runs: \
                 check the list",
                old.id
            )));
        }
        // A learner may be removed without `may_replace`, because nothing depends on its disk.
        if !is_learner(old) && !self.may_replace {
            return Err(Refusal::NeedsReplace {
                node: old.id,
                address,
            }
            .into());
        }
        Ok(MemberStep::Remove(old, new))
    }

    fn running_members(&self) -> Result<Vec<&'a Member>> {
        let mut running = Vec::new();
        for (seen, identity) in self.survey.identities() {
            let node = identity.node;
            let address = seen.address();
            match self.members.iter().find(|member| member.id == node) {
                None => return Err(Refusal::Removed { node, address }.into()),
                Some(member) if member.state == "lost" => {
                    return Err(Refusal::LostLog { node, address }.into());
                }
                Some(member) => running.push(member),
            }
        }
        Ok(running)
    }

    /// Returns the members that the operator's list of nodes leaves out. Each of them must be
    /// unreachable or lost, and must have a successor at a new address. That way, an incomplete
    /// list never shrinks a cluster.
    fn unlisted_members(&self) -> Result<Vec<&'a Member>> {
        let Survey {
            waiting, silent, ..
        } = self.survey;
        let is_listed = |member: &Member| {
            self.runs(member)
                || waiting.iter().any(|node| shares_address(member, node))
                || silent
                    .iter()
                    .any(|node| node.address.eq_ignore_ascii_case(&member.client))
        };
        let unlisted: Vec<_> = self
            .members
            .iter()
            .filter(|member| !is_listed(member))
            .collect();
        if !unlisted.is_empty() {
            // Wait for all nodes to answer: a silent node may be an unlisted member under another
            // name.
            self.survey.await_all()?;
        }
        let successors = waiting
            .iter()
            .filter(|node| self.member_at(node).is_none())
            .count();
        let alive = unlisted.iter().find(|member| !is_gone(member));
        match alive.or(unlisted.get(successors)) {
            Some(member) => Err(Refusal::Unlisted {
                node: member.id,
                address: member.client.clone(),
            }
            .into()),
            None => Ok(unlisted),
        }
    }

    fn runs(&self, member: &Member) -> bool {
        self.survey
            .identities()
            .any(|(_, identity)| identity.node == member.id)
    }

    fn member_at(&self, node: &WaitingNode) -> Option<&'a Member> {
        self.members
            .iter()
            .find(|member| shares_address(member, node))
    }
}

pub(crate) fn is_learner(member: &Member) -> bool {
    member.role == "learner"
}

/// Whether the leader reports the member as unreachable or lost.
fn is_gone(member: &Member) -> bool {
    matches!(member.state.as_str(), "unheard" | "lost")
}

fn addresses_of(member: &Member) -> [&String; 3] {
    [&member.client, &member.peer, &member.admin]
}

fn shares_address(member: &Member, node: &WaitingNode) -> bool {
    let is_taken = |new: &String| {
        addresses_of(member)
            .iter()
            .any(|old| old.eq_ignore_ascii_case(new))
    };
    node.candidate.addresses.iter().any(is_taken)
}

#[cfg(test)]
mod tests;
