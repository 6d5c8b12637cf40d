//! These helpers make signing keys, which tests name by small numbers, and the texts that the keys
//! sign.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use epoch_core::{
    Bundle, BundleKey, BundleTerms, KeyId, KeyOffer, NodeId, Pin, SignedBundle, SigningKey,
    Statement, StatementKind, TextKind, Trust, Validity, VerifyingKey,
};

use super::machine::{TestMachine, WALL_MS};
use super::{CheckResult, named};
use crate::commands::{OfferKey, PutBundle, RetireKey, RotateKeys};
use crate::{Command, Outcome, State};

/// The number of the root key.
pub(super) const ROOT: u8 = 200;
pub(super) const DONE: Outcome = Outcome::Done { changed: true };
pub(super) const NOW_S: u64 = WALL_MS / 1_000;
pub(super) const LIFE_S: u64 = 30 * 86_400;
pub(super) const AGE_S: u64 = 600;

static KEYS: LazyLock<Vec<SigningKey>> = LazyLock::new(|| {
    let key = |number| SigningKey::from_seed(&[number; 32]).unwrap();
    (0..=u8::MAX).map(key).collect()
});
static NUMBERS: LazyLock<BTreeMap<KeyId, u8>> =
    LazyLock::new(|| (0..=u8::MAX).map(|number| (kid(number), number)).collect());

pub(super) fn signing(number: u8) -> &'static SigningKey {
    &KEYS[usize::from(number)]
}

pub(super) fn verifying(number: u8) -> VerifyingKey {
    signing(number).verifying_key().clone()
}

pub(super) fn kid(number: u8) -> KeyId {
    signing(number).id()
}

pub(super) fn number_of(kid: KeyId) -> u8 {
    NUMBERS[&kid]
}

pub(super) fn bundle_key(node: NodeId, number: u8, since_s: u64) -> BundleKey {
    BundleKey {
        node,
        key: verifying(number),
        since_s,
    }
}

/// The header of a bundle for the state's cluster and incarnation.
pub(super) fn terms(state: &State, sequence: u64, issued_at_s: u64) -> BundleTerms {
    BundleTerms {
        cluster: state.cluster_id(),
        incarnation: state.incarnation(),
        sequence,
        root: verifying(ROOT),
        issued_at_s,
        expires_at_s: issued_at_s + LIFE_S,
        lifetime_s: LIFE_S,
        max_age_s: AGE_S,
    }
}

pub(super) fn signed(bundle: &Bundle, signers: &[u8]) -> Arc<SignedBundle> {
    let payload = bundle.to_json();
    let signatures = signers.iter().map(|number| {
        let key = signing(*number);
        (key.id(), key.signature(TextKind::Bundle, &payload))
    });
    Arc::new(SignedBundle::from_parts(payload.clone(), signatures.collect()).unwrap())
}

/// Makes bundle keys that may sign at once. Each pair gives a node and the number of its key.
pub(super) fn old_keys(keys: &[(NodeId, u8)]) -> Vec<BundleKey> {
    let keys = keys.iter();
    keys.map(|(node, number)| bundle_key(*node, *number, 0))
        .collect()
}

/// Offers key `number` as the node's next key.
pub(super) fn offer(
    state: &State,
    node: NodeId,
    number: u8,
    endorser: Option<u8>,
) -> Arc<KeyOffer> {
    let endorser = endorser.map(signing);
    let cluster = state.cluster_id();
    let incarnation = state.incarnation();
    let offer = signing(number).offer(cluster, incarnation, node, endorser);
    Arc::new(offer.unwrap())
}

pub(super) fn statement(
    state: &State,
    kind: StatementKind,
    (issued_at_s, expires_at_s): (u64, u64),
    signer: u8,
) -> Arc<str> {
    let validity = Validity {
        issued_at_s,
        expires_at_s,
        jti: "jti".to_owned(),
    };
    let statement = Statement::new(state.cluster_id(), validity, kind).unwrap();
    signing(signer).sign_statement(&statement).unwrap().into()
}

/// Checks that a verifier that knows only the root key accepts the chain up to the newest bundle.
pub(super) fn check_chain(state: &State) -> CheckResult {
    let Some(newest) = state.bundle() else {
        return Ok(());
    };
    let mut trust = Trust::new(Pin {
        cluster: state.cluster_id(),
        root: newest.bundle().terms().root.clone(),
    });
    let chain: Vec<_> = state.bundles_after(0).cloned().collect();
    named("the chain", trust.adopt(&chain))?;
    let end = trust.bundle();
    ensure!(end == Some(newest.bundle()), "the chain ends at {end:?}");
    Ok(())
}

impl TestMachine {
    pub(super) fn put_bundle(&mut self, bundle: Arc<SignedBundle>) -> Outcome {
        let outcome = self.one(Command::PutBundle(PutBundle { by: None, bundle }));
        check_chain(&self.state).unwrap();
        outcome
    }

    /// Builds bundle 1, in which nodes 1 to 3 have keys 1 to 3. The keys may sign at once.
    pub(super) fn first_bundle(&mut self) -> Arc<SignedBundle> {
        let keys = old_keys(&[(1, 1), (2, 2), (3, 3)]);
        let bundle = Bundle::new(terms(&self.state, 1, NOW_S), keys).unwrap();
        let bundle = signed(&bundle, &[ROOT]);
        assert_eq!(self.put_bundle(Arc::clone(&bundle)), DONE);
        bundle
    }

    /// A machine with bundle 1.
    pub(super) fn with_bundle() -> Self {
        let mut machine = Self::new();
        machine.first_bundle();
        machine
    }

    pub(super) fn now_s(&self) -> u64 {
        self.wall_ms / 1_000
    }

    /// The bundle that is due now.
    pub(super) fn due(&self) -> Option<Bundle> {
        self.state.due_bundle(self.now_s())
    }

    /// Puts the due bundle, signed by these keys.
    pub(super) fn renew(&mut self, signers: &[u8]) -> Outcome {
        let due = self.due().expect("nothing is due");
        self.put_bundle(signed(&due, signers))
    }

    /// Returns a successor of the newest bundle, issued now, whether or not one is due.
    pub(super) fn next(&self, keys: Vec<BundleKey>) -> Bundle {
        let current = self.state.bundle().unwrap().bundle();
        current.next(self.now_s(), keys).unwrap()
    }

    pub(super) fn offer(&mut self, node: NodeId, number: u8, endorser: Option<u8>) -> Outcome {
        let offer = offer(&self.state, node, number, endorser);
        self.one(Command::OfferKey(OfferKey { offer }))
    }

    pub(super) fn rotate(&mut self, node: Option<NodeId>) -> Outcome {
        self.one(Command::RotateKeys(RotateKeys { by: None, node }))
    }

    pub(super) fn retire(&mut self, number: u8) -> Outcome {
        let kid = kid(number);
        self.one(Command::RetireKey(RetireKey { by: None, kid }))
    }
}
