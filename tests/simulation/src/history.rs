//! Checks a node's history of grants against its state, and against what the library's
//! workers saw.

use std::collections::BTreeMap;

use epoch_core::SessionHash;
use epoch_lab::LoggedGrant;
use epochd_history::{Block, Cause, Leaf, Query, Scopes};
use epochd_node::Node;

use crate::constants::WORK_PREFIX;
use crate::recording::{Recording, Release};

/// How many leaves the node's state counts.
pub(crate) fn size(node: &Node) -> u64 {
    node.state.read().history().map_or(0, |edge| edge.size())
}

/// Whether the node has every leaf of the history, and at least `size_min` leaves.
pub(crate) fn is_whole(node: &Node, size_min: u64) -> bool {
    let numbers = node.history.store.read(|view| Ok(view.unbroken())).unwrap();
    numbers.start == 0 && numbers.end >= size_min
}

/// The blocks after the last gap.
fn blocks(node: &Node) -> Vec<Block> {
    let read = node.history.store.read(|view| {
        let mut blocks = Vec::new();
        let mut next = view.unbroken().start;
        while let Some(block) = view.block(next)? {
            next = blocks.push_mut(block).numbers().end;
        }
        Ok(blocks)
    });
    read.unwrap()
}

/// Checks a node's history, and returns how many grants were compared. With `may_forget`, the
/// history may lack grants that workers saw.
pub(crate) fn check(node: &Node, seen: &Recording, may_forget: bool) -> Result<usize, String> {
    let blocks = blocks(node);
    let state = node.state.read();
    let Some(mut edge) = blocks.first().map(|block| block.start().clone()) else {
        return Ok(0);
    };
    let is_whole = edge.size() == 0;
    blocks
        .iter()
        .flat_map(Block::encoded_leaves)
        .for_each(|leaf| edge.push(leaf));
    if Some(&edge) != state.history() {
        return Err("does not hash to the edge in its state".to_owned());
    }
    let key = |grant: &LoggedGrant| {
        (
            grant.incarnation != node.bootstrap.incarnation,
            grant.scope.to_string(),
            grant.epoch.get(),
        )
    };
    let applied: BTreeMap<_, _> = seen
        .logged
        .keys()
        .map(|grant| (key(grant), grant))
        .collect();
    let mut causes = BTreeMap::new();
    for (_, leaf) in blocks.iter().flat_map(Block::leaves) {
        let (listed, cause) = match leaf {
            Leaf::Begun { .. } => continue,
            Leaf::Granted { grant, .. } => (grant, None),
            Leaf::Ended(ended) => (ended.grant, Some(ended.cause)),
        };
        if !listed.scope.starts_with(WORK_PREFIX) {
            continue;
        }
        let is_restored = cause == Some(Cause::Restore);
        let grant = applied.get(&(is_restored, listed.scope.to_string(), listed.epoch));
        let grant = *grant.ok_or_else(|| format!("invents {listed:?}"))?;
        let receipt = seen.receipts.get(grant);
        if listed.holder != seen.holders[&grant.session].as_str()
            || receipt.is_some_and(|receipt| receipt.position != listed.position)
        {
            return Err(format!("has {listed:?}, and its worker has {receipt:?}"));
        }
        let release = receipt.map(|receipt| receipt.release);
        if cause.is_some_and(|cause| !fits(cause, release, grant.session, seen, may_forget)) {
            return Err(format!(
                "gives the cause {cause:?} for {grant}, with {receipt:?}"
            ));
        }
        match (causes.insert(grant, cause), cause) {
            (None, None) | (Some(None), Some(_)) => {}
            (None, Some(_)) if is_restored || !is_whole => {}
            _ => return Err(format!("does not begin and end {grant} once")),
        }
    }
    for (grant, cause) in &causes {
        let query = Query {
            scopes: Scopes::One(grant.scope.to_string()),
            holder: None,
            epoch: Some(grant.epoch.get()),
            period_ms: 0..=u64::MAX,
        };
        if state.held_grants(&query, None, 1).items.is_empty() != cause.is_some() {
            return Err(format!("and its state differ on whether {grant} is held"));
        }
    }
    for (grant, receipt) in seen.receipts.iter().filter(|_| is_whole && !may_forget) {
        let is_applied = grant.incarnation == node.bootstrap.incarnation
            && receipt.position.index <= state.index();
        if is_applied && !causes.contains_key(grant) {
            return Err(format!("lacks {grant}"));
        }
    }
    Ok(causes.len())
}

/// Whether the cause of a grant's end fits what the worker did. `release` is `None` if the worker
/// never got the grant. Workers never stall, transfer or revoke, and only runs with steps have
/// their grants reissued, or their sessions closed or replaced.
fn fits(
    cause: Cause,
    release: Option<Release>,
    session: SessionHash,
    seen: &Recording,
    may_forget: bool,
) -> bool {
    match cause {
        // A release is possible even if the worker never got the grant: when the client library
        // gives up on an acquire, it releases the resulting grant.
        Cause::Released => release != Some(Release::NotSent),
        Cause::Ttl => {
            seen.timed_out.contains(&session) && (may_forget || release != Some(Release::Confirmed))
        }
        Cause::Unclaimed => may_forget || release.is_none(),
        Cause::Closed => seen.steps.has_session(session) && release != Some(Release::NotSent),
        Cause::Replaced | Cause::Reissued => seen.steps.has_session(session),
        Cause::Restore => true,
        _ => false,
    }
}
