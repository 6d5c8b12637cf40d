//! Adding a trust bundle.

use std::sync::Arc;

use epoch_core::{Bundle, BundleTerms, Principal, SignedBundle, VerifyingKey};

use crate::{
    Applying, AuditAction, BUNDLES_MAX, CommandError, CommandKind, CommandResult, KEYS_OF_NODE_MAX,
    OfferRow, Outcome, RotationRow, Rule, State, stored_struct,
};

/// Adds the first trust bundle, or the successor of the newest. Its signatures authorise it, so no
/// permission is needed.
///
/// Exception: with [`Rule::NEW_ROOT_KEY`], a bundle may be signed by a new root key, which then
/// replaces the old one. Only an operator's permission authorises that. The old key has no say,
/// because it may be lost or stolen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutBundle {
    /// The operator who sent the command, if known.
    pub by: Option<Principal>,
    /// The bundle.
    pub bundle: Arc<SignedBundle>,
}

stored_struct!(PutBundle as PutBundle { by, bundle });

impl CommandKind for PutBundle {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let terms = self.bundle.bundle().terms();
        let by_root = self.bundle.names_signer(terms.root.id());
        let old_root = cx.state.pin().map(|pin| pin.root);
        let may_replace = by_root && cx.state.follows(Rule::NEW_ROOT_KEY);
        if let Some(old) = old_root
            .as_ref()
            .filter(|old| may_replace && **old != terms.root)
        {
            return self.replace_root(cx, old);
        }
        let result = self.put(cx.state, old_root.as_ref().unwrap_or(&terms.root), by_root);
        cx.check_clock();
        if !by_root {
            return result;
        }
        let target = format!("bundle {}, signed by the root key", terms.sequence);
        cx.audit(&self.by, AuditAction::BundlePut, &target, result)
    }
}

impl PutBundle {
    fn replace_root(&self, cx: &mut Applying<'_>, old: &VerifyingKey) -> CommandResult {
        let BundleTerms { sequence, root, .. } = self.bundle.bundle().terms();
        let target = format!(
            "bundle {sequence}, signed by the new root key {}",
            root.id()
        );
        cx.operate(&self.by, AuditAction::BundlePut, &target, |cx| {
            let outcome = self.put(cx.state, root, true)?;
            cx.state.drop_statements();
            // Remember the old key, so that no later backup is restored under it by mistake.
            cx.state.retire(old.id(), cx.state.now_ms);
            cx.check_clock();
            Ok(outcome)
        })
    }

    /// Adds the bundle, if it follows the newest one under `root`.
    fn put(&self, state: &mut State, root: &VerifyingKey, by_root: bool) -> CommandResult {
        let signed = &self.bundle;
        let new = self.bundle.bundle();
        let terms = new.terms();
        if (terms.cluster, terms.incarnation) != (state.cluster_id, state.incarnation) {
            return Err(CommandError::BundleInvalid);
        }
        // Look for this bundle in the whole chain, because a retry may arrive after later bundles
        // were added.
        if state
            .rows
            .bundles
            .get(&terms.sequence)
            .is_some_and(|row| row.0 == *signed)
        {
            return Ok(Outcome::Done { changed: false });
        }
        // Without the root key's signature, accept only the bundle that is due. So even someone who
        // has stolen a majority of the nodes' keys cannot add another key.
        if !by_root && state.due_bundle(terms.issued_at_s).as_ref() != Some(new) {
            return Err(CommandError::BundleInvalid);
        }
        if !by_root && state.rows.bundles.len() >= BUNDLES_MAX {
            return Err(CommandError::BundleLimit);
        }
        let old = state.bundle().map(|current| current.bundle().clone());
        let follows = old
            .as_ref()
            .is_none_or(|old| signed.check_successor(old, root).is_ok());
        // A root-signed bundle must also verify with the root key alone, because a new verifier
        // starts at that bundle and knows no other key.
        if !follows || (by_root && signed.check_first(&terms.root).is_err()) {
            return Err(CommandError::BundleInvalid);
        }
        while let Some(&(sequence, _)) = state.rows.bundles.first().filter(|_| by_root) {
            state.rows.bundles.remove(&sequence);
        }
        state.add_bundle(signed);
        settle_offers(state, old.as_ref(), new, by_root);
        let old_keys = old.iter().flat_map(Bundle::keys).map(|key| key.key.id());
        for kid in old_keys.filter(|kid| new.find(*kid).is_none()) {
            state.retire(kid, state.now_ms);
        }
        Ok(Outcome::Done { changed: true })
    }
}

/// Drops the offers and rotation requests that a new bundle has fulfilled or made invalid. A
/// root-signed bundle invalidates every endorsed offer that it leaves out, because it may have
/// dropped the key that endorsed the offer. The offer's node, if it is in the bundle, is then asked
/// for a new key.
fn settle_offers(state: &mut State, old: Option<&Bundle>, new: &Bundle, by_root: bool) {
    let rows = &mut state.rows;
    for OfferRow {
        node,
        key,
        endorsed,
    } in rows.offers.values().cloned().collect::<Vec<_>>()
    {
        let taken = new.find(key.id()).is_some();
        if taken || (by_root && endorsed) {
            rows.offers.remove(&node);
            if !taken && new.nodes().contains(&node) {
                rows.rotations.put(node, RotationRow { node });
            }
        }
    }
    for node in rows.rotations.keys().copied().collect::<Vec<_>>() {
        let done = new
            .keys_of(node)
            .any(|key| old.is_none_or(|old| old.find(key.key.id()).is_none()));
        if done || !(1..KEYS_OF_NODE_MAX).contains(&new.keys_of(node).count()) {
            rows.rotations.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::{ROOT, assert_command, bundle, principal};

    #[test]
    fn the_stored_form_never_changes() {
        let command = PutBundle {
            by: Some(principal("root")),
            bundle: bundle(1, &[ROOT]),
        };
        assert_command(
            command,
            "sha256:665fa9cdbe16e66573c1a7f5875ff2a81656796dc4733b665c86ae145eca27d2",
        );
    }
}
