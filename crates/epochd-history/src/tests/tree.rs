//! This file tests the tree against the recursive definitions of RFC 6962. A long system test compares
//! the tree with Go's implementation.

use super::*;

fn halves(leaves: &[u8]) -> (&[u8], &[u8]) {
    leaves.split_at(leaves.len().next_power_of_two() / 2)
}

/// The reference implementation of the tree's hash, for leaves of one byte each.
fn tree_hash(leaves: &[u8]) -> Hash {
    match (leaves, halves(leaves)) {
        ([], _) => Hash::of(&[]),
        ([leaf], _) => Hash::of(&[0, *leaf]),
        (_, (left, right)) => {
            Hash::of(&[&[1][..], &tree_hash(left).0, &tree_hash(right).0].concat())
        }
    }
}

fn subproof(old: usize, leaves: &[u8], is_known: bool) -> Vec<Hash> {
    let (left, right) = halves(leaves);
    if old == leaves.len() {
        (!is_known)
            .then(|| tree_hash(leaves))
            .into_iter()
            .collect::<Vec<_>>()
    } else if old <= left.len() {
        [subproof(old, left, is_known), vec![tree_hash(right)]].concat()
    } else {
        [
            subproof(old - left.len(), right, false),
            vec![tree_hash(left)],
        ]
        .concat()
    }
}

#[test]
fn roots_and_proofs_of_all_small_trees_follow_the_rfc_and_need_no_older_leaf() {
    let leaves: Vec<_> = (0..70).collect();
    let mut edges = vec![Edge::default()];
    for leaf in &leaves {
        edges.push_mut(edges.last().unwrap().clone()).push(&[*leaf]);
    }
    for (size, edge) in edges.iter().enumerate() {
        assert_eq!(edge.root(), tree_hash(&leaves[..size]));
        for old in 1..=size {
            let proof = consistency_proof(&edges[old], edge.size(), |number| {
                let at = usize::try_from(number).unwrap();
                let leaf = (edges[at].clone(), Hash::of_leaf(&[leaves[at]]));
                (at >= old).then_some(leaf).ok_or("pruned")
            });
            assert_eq!(
                proof,
                Ok(subproof(old, &leaves[..size], true)),
                "{old} {size}"
            );
        }
    }
}
