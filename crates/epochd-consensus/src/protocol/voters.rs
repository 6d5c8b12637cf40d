//! The voters, and what counts as their majority.
//!
//! Invariant: during a membership change, a quorum needs a majority of the old voters and a
//! majority of the new voters, as in openraft's elections and commits. With a majority of their
//! union, two quorums might not overlap.

use std::collections::BTreeSet;

use epoch_core::NodeId;

/// The voters. During a change there are two sets, old and new, and a quorum needs a majority of
/// each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voters(Vec<BTreeSet<NodeId>>);

impl Voters {
    pub(crate) fn new(sets: Vec<BTreeSet<NodeId>>) -> Self {
        Self(sets)
    }

    /// One set, or two while the voters are being changed.
    pub fn sets(&self) -> &[BTreeSet<NodeId>] {
        &self.0
    }

    /// Whether a node is in either set.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.iter().any(|set| set.contains(&node))
    }

    /// Whether the voters for which `counts` is true form a majority.
    pub fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let is_majority = |set: &BTreeSet<NodeId>| {
            let counting = set.iter().filter(|voter| counts(**voter)).count();
            counting > set.len() / 2
        };
        !self.0.is_empty() && self.0.iter().all(is_majority)
    }
}

impl FromIterator<NodeId> for Voters {
    fn from_iter<I: IntoIterator<Item = NodeId>>(voters: I) -> Self {
        Self(vec![voters.into_iter().collect()])
    }
}

#[cfg(test)]
impl<const N: usize> From<[NodeId; N]> for Voters {
    fn from(voters: [NodeId; N]) -> Self {
        voters.into_iter().collect()
    }
}

#[cfg(test)]
impl Voters {
    pub(crate) fn joint<const N: usize, const M: usize>(
        before: [NodeId; N],
        to_come: [NodeId; M],
    ) -> Self {
        Self(vec![before.into(), to_come.into()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_one_of_each_set() {
        let joint = Voters::joint([1, 2, 3], [3, 4, 5]);
        for (counting, is_majority) in [
            (&[1, 2, 3][..], false),
            (&[3, 4, 5], false),
            (&[1, 2, 4], false),
            (&[1, 3, 4], true),
            (&[1, 2, 4, 5], true),
        ] {
            let has = joint.has_majority(|node| counting.contains(&node));
            assert_eq!(has, is_majority, "{counting:?}");
        }
    }

    #[test]
    fn half_of_the_voters_or_an_empty_set_is_no_majority() {
        assert!(!Voters::from([1, 2]).has_majority(|node| node == 1));
        assert!(!Voters::default().has_majority(|_| true));
    }
}
