//! This model rebuilds the trust bundle and the key offers from commands and outcomes. It checks
//! how each key enters and leaves the bundle.

use std::collections::{BTreeMap, BTreeSet};

use epoch_core::{Bundle, BundleKey, KeyId, KeyOffer, NodeId, SignedBundle, TextKind};

use super::{CheckResult, Transition};
use crate::commands::{ChangeNode, OfferKey, PutBundle, RetireKey};
use crate::tests::machine::TestMachine;
use crate::{Command, CommandError, NodeChange, OFFERS_MAX, Outcome, State};

#[derive(Debug, Clone)]
pub(super) struct TrustModel {
    /// The newest bundle.
    bundle: Option<Bundle>,
    /// All bundles from the last one that the root key signed.
    chain: Vec<Bundle>,
    /// Keys that were retired or have left the bundle. The state remembers only some of them.
    gone: BTreeSet<KeyId>,
    /// The keys of removed nodes, each with the time until which it still verifies certificates.
    leaving: BTreeMap<KeyId, u64>,
    /// The nodes that were asked to rotate their key, and have not offered a new key yet.
    requested: BTreeSet<NodeId>,
    /// Offers that may enter the next bundle.
    endorsed: BTreeMap<NodeId, KeyId>,
    /// Offers that need an operator or the root key.
    unendorsed: BTreeMap<NodeId, KeyId>,
}

impl TrustModel {
    pub(super) fn of(state: &State) -> Self {
        let keys = |endorsed| {
            let offers = state
                .rows
                .offers
                .values()
                .filter(move |offer| offer.endorsed == endorsed);
            offers.map(|offer| (offer.node, offer.key.id())).collect()
        };
        let chain = state.bundles_after(0);
        let retired = state.rows.retired.values();
        let retired = retired.map(|retired| (retired.kid, retired.time_ms));
        let (gone, leaving): (BTreeMap<_, _>, _) =
            retired.partition(|(_, until_ms)| *until_ms <= state.now_ms());
        Self {
            chain: chain.map(|signed| signed.bundle().clone()).collect(),
            bundle: state.bundle().map(|newest| newest.bundle().clone()),
            gone: gone.into_keys().collect(),
            leaving,
            requested: state.rows.rotations.keys().copied().collect(),
            endorsed: keys(true),
            unendorsed: keys(false),
        }
    }

    pub(super) fn follow(&mut self, step: &Transition<'_>) -> CheckResult {
        let now_ms = step.after.now_ms();
        let left = self.leaving.extract_if(.., |_, until| *until <= now_ms);
        self.gone.extend(left.map(|(kid, _)| kid));
        for (command, outcome) in step.results() {
            self.learn(command, outcome, now_ms)
                .map_err(|why| format!("{why}: {command:?} got {outcome:?}"))?;
        }
        let actual = Self::of(step.after);
        let same = self.bundle == actual.bundle
            && self.requested == actual.requested
            && self.endorsed == actual.endorsed
            && actual.gone.is_subset(&self.gone);
        ensure!(same, "expected {self:?}, but it is {actual:?}");
        Ok(())
    }

    fn learn(&mut self, command: &Command, outcome: &Outcome, now_ms: u64) -> CheckResult {
        let now_s = now_ms / 1_000;
        match (command, outcome) {
            (Command::PutBundle(PutBundle { bundle, .. }), Outcome::Done { .. }) => {
                self.put(bundle)?
            }
            (Command::OfferKey(OfferKey { offer }), Outcome::Done { .. }) => self.offered(offer),
            (Command::RotateKeys(_), Outcome::RotationWanted { nodes }) => {
                let without = |node: &&NodeId| !self.endorsed.contains_key(node);
                self.requested.extend(nodes.iter().filter(without));
            }
            (Command::RetireKey(RetireKey { kid, .. }), Outcome::Done { changed: retired }) => {
                ensure!(self.gone.insert(*kid) == *retired, "wrong `retired`");
                self.leaving.remove(kid);
                self.endorsed.retain(|_, offered| offered != kid);
                self.unendorsed.retain(|_, offered| offered != kid);
                // Check that enough signers remain only if this command has just retired a key of
                // the bundle. Retiring any other key cannot reduce the number of signers.
                let bundle = self.bundle.as_ref();
                if *retired && bundle.is_some_and(|bundle| bundle.find(*kid).is_some()) {
                    self.can_sign(now_s)?;
                }
            }
            (
                Command::RetireKey(RetireKey { kid, .. }),
                Outcome::Refused(CommandError::LastKey),
            ) => {
                let mut without = self.clone();
                without.gone.insert(*kid);
                ensure!(without.can_sign(now_s).is_err(), "the key was not needed");
            }
            (Command::ChangeNode(ChangeNode { change, .. }), outcome) => {
                self.changed(*change, outcome, now_ms);
            }
            _ => {}
        }
        Ok(())
    }

    fn changed(&mut self, change: NodeChange, outcome: &Outcome, now_ms: u64) {
        let is_done = matches!(outcome, Outcome::NodeChanged { .. });
        match change {
            NodeChange::Admit(node) if is_done => {
                let offered = self.unendorsed.remove(&node);
                let bundle = self.bundle.as_ref();
                match offered {
                    Some(kid) if bundle.is_some_and(|its| !its.nodes().contains(&node)) => {
                        self.endorsed.insert(node, kid);
                    }
                    // The node is already in the bundle, so admitting it does not endorse its key.
                    Some(kid) => drop(self.unendorsed.insert(node, kid)),
                    None => {}
                }
            }
            NodeChange::Remove(node) if is_done => {
                let bundle = self.bundle.iter();
                let until_ms = now_ms + 1_000 * (12 * 3_600 + 600);
                for key in bundle.flat_map(|bundle| bundle.keys_of(node)) {
                    let kid = key.key.id();
                    if !self.gone.contains(&kid) {
                        self.leaving.entry(kid).or_insert(until_ms);
                    }
                }
                self.unendorsed.remove(&node);
                self.endorsed.remove(&node);
                self.requested.remove(&node);
            }
            NodeChange::Add | NodeChange::Admit(_) | NodeChange::Remove(_) => {}
        }
    }

    /// Checks that enough nodes can sign certificates and the next bundle. A node erases its older
    /// keys once a newer one starts to sign, even if the newer one is retired later.
    fn can_sign(&self, now_s: u64) -> CheckResult {
        let Some(bundle) = &self.bundle else {
            return Ok(());
        };
        let has_begun = |key: &BundleKey| key.since_s <= now_s;
        let order = |key: &BundleKey| (key.since_s, *key.key.as_bytes());
        // A key is erased once a newer key of its node starts to sign. A newer key that was dropped
        // from the bundle before its start time does not count.
        let is_erased = |key: &BundleKey| {
            (0..self.chain.len()).any(|place| {
                let next = self.chain.get(place + 1);
                let until_s = next.map_or(now_s, |next| next.terms().issued_at_s);
                let mut others = self.chain[place].keys_of(key.node);
                others.any(|other| other.since_s <= until_s && order(other) > order(key))
            })
        };
        let left = bundle.keys().iter();
        let left = left.filter(|key| !self.gone.contains(&key.key.id()) && !is_erased(key));
        let left = left.filter(|key| !self.leaving.contains_key(&key.key.id()));
        let left = left.filter(|key| !self.unendorsed.contains_key(&key.node));
        let nodes: BTreeSet<_> = left.clone().map(|key| key.node).collect();
        let majority = nodes.len() * 2 > bundle.nodes().len();
        ensure!(majority, "too few nodes can sign the next bundle");
        ensure!(left.clone().any(has_begun), "no node can sign certificates");
        Ok(())
    }

    fn offered(&mut self, offer: &KeyOffer) {
        let Some(bundle) = &self.bundle else {
            return;
        };
        let node = offer.node();
        let kid = offer.key().id();
        let endorsed = offer.check(bundle, |kid| !self.gone.contains(&kid)) == Ok(true);
        if bundle.find(kid).is_some() {
            return;
        }
        let nodes = bundle.nodes();
        let is_new = !self.unendorsed.contains_key(&node) && !self.endorsed.contains_key(&node);
        if is_new && self.unendorsed.len() + self.endorsed.len() >= OFFERS_MAX {
            // The offer of a node outside the bundle is evicted.
            let others = self.unendorsed.keys().copied();
            if let Some(last) = others.filter(|other| !nodes.contains(other)).max() {
                self.unendorsed.remove(&last);
            }
        }
        if endorsed && self.requested.remove(&node) {
            self.endorsed.insert(node, kid);
            self.unendorsed.remove(&node);
        } else if !self.endorsed.contains_key(&node) {
            self.unendorsed.insert(node, kid);
        }
    }

    fn put(&mut self, signed: &SignedBundle) -> CheckResult {
        let new = signed.bundle();
        let is_new = |before: &Bundle| new.rank() > before.rank();
        if !self.bundle.as_ref().is_none_or(is_new) {
            return Ok(());
        }
        let has_signed = |(kid, signature): &(KeyId, [u8; 64]), by: &Bundle| {
            let key = by.find(*kid);
            key.is_some_and(|by| {
                let payload = signed.payload();
                by.key.has_signed(TextKind::Bundle, payload, signature)
            })
        };
        let root = &new.terms().root;
        let by_root = signed.signatures().iter().any(|(kid, signature)| {
            *kid == root.id() && root.has_signed(TextKind::Bundle, signed.payload(), signature)
        });
        let before = self.bundle.replace(new.clone());
        if by_root {
            self.chain.clear();
        }
        self.chain.push(new.clone());
        let before_kids = before.iter().flat_map(Bundle::keys).map(|key| key.key.id());
        let left: Vec<_> = before_kids.filter(|kid| new.find(*kid).is_none()).collect();
        match &before {
            Some(before) if !by_root => {
                let good = signed.signatures().iter();
                let good = good.filter(|one| has_signed(one, before));
                let signers = before.nodes_among(good.map(|(kid, _)| *kid));
                ensure!(signers * 2 > before.nodes().len(), "too few signatures");
                for key in new.keys() {
                    let kid = key.key.id();
                    let known = before.find(kid) == Some(key);
                    ensure!(!self.gone.contains(&kid), "{kid} is retired");
                    let allowed = known || self.endorsed.remove(&key.node) == Some(kid);
                    ensure!(allowed, "{kid} was never offered");
                }
            }
            Some(before) => {
                if *root != before.terms().root {
                    self.gone.insert(before.terms().root.id());
                }
                // If the root-signed bundle leaves out a node's offered key, that node must offer a
                // key again.
                let passed = std::mem::take(&mut self.endorsed).into_iter();
                let passed = passed
                    .filter(|(node, kid)| new.find(*kid).is_none() && new.nodes().contains(node));
                self.requested.extend(passed.map(|(node, _)| node));
            }
            None if !by_root => return Err("the root did not sign it".to_owned()),
            None => {}
        }
        self.leaving.retain(|kid, _| !left.contains(kid));
        self.gone.extend(left);
        self.unendorsed.retain(|_, kid| new.find(*kid).is_none());
        self.requested.retain(|node| {
            let keys: Vec<_> = new.keys_of(*node).map(|key| key.key.id()).collect();
            let known = |kid: &KeyId| {
                before
                    .as_ref()
                    .is_some_and(|bundle| bundle.find(*kid).is_some())
            };
            (1..3).contains(&keys.len()) && keys.iter().all(known)
        });
        Ok(())
    }
}

#[test]
fn a_model_rebuilt_after_a_rollback_expects_a_removed_nodes_key_to_leave() {
    let mut machine = TestMachine::with_bundle();
    let change = NodeChange::Remove(3);
    machine.one(Command::ChangeNode(ChangeNode { by: None, change }));
    let before = machine.state.clone();
    machine.wall_ms += 24 * 3_600 * 1_000;
    let (entry, batch) = machine.next_entry(Vec::new());
    machine.apply(Vec::new());
    assert_eq!(TrustModel::of(&machine.state).gone.len(), 1);
    let step = Transition {
        before: &before,
        after: &machine.state,
        entry,
        batch: &batch,
        outcomes: &[],
        events: &[],
    };
    assert_eq!(TrustModel::of(&before).follow(&step), Ok(()));
}
