//! The suite's stand-in for a cluster: a root key, one node's key, and certificates.

use std::time::{SystemTime, UNIX_EPOCH};

use epoch_core::{
    BundleKey, Claims, ClusterId, Epoch, Fence, FirstTerms, Grant, GrantHash, Holder, Incarnation,
    PayloadDigest, Pin, Position, RootKey, Scope, SignedBundle, SigningKey, Validity,
};
use uuid::Uuid;

use super::resource::Failure;

/// How long bundles and certificates are valid: longer than any run.
const LIFETIME_S: u64 = 12 * 3_600;

#[derive(Debug)]
pub(super) struct SuiteIssuer {
    cluster: ClusterId,
    root: RootKey,
    key: SigningKey,
    bundle: SignedBundle,
    /// The time of issue. It is fixed, so that equal claims give equal tokens and a guard's cache
    /// is exercised.
    pub(super) now_s: u64,
}

fn random_secret() -> [u8; 32] {
    let random = [Uuid::new_v4().into_bytes(), Uuid::new_v4().into_bytes()];
    PayloadDigest::of(random.as_flattened()).0
}

impl SuiteIssuer {
    pub(super) fn new() -> Result<Self, Failure> {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let cluster = ClusterId(Uuid::now_v7());
        let root = RootKey::from_seed(cluster, Incarnation(Uuid::now_v7()), &random_secret())?;
        let key = SigningKey::from_seed(&random_secret())?;
        let bundle = first_bundle(&root, &key, now_s)?;
        Ok(Self {
            cluster,
            root,
            key,
            bundle,
            now_s,
        })
    }

    pub(super) fn pin(&self) -> Pin {
        self.root.pin()
    }

    pub(super) fn bundle(&self) -> &SignedBundle {
        &self.bundle
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.root.incarnation()
    }

    /// Returns the incarnation that [`restore`](Self::restore) will begin.
    pub(super) fn next_incarnation(&self) -> Incarnation {
        Incarnation(Uuid::from_u128(self.incarnation().0.as_u128() + 1))
    }

    /// Replaces the node's key. The next bundle is the first to name it.
    pub(super) fn replace_key(&mut self) -> Result<(), Failure> {
        self.key = SigningKey::from_seed(&random_secret())?;
        Ok(())
    }

    /// Begins the next incarnation, with its first bundle.
    pub(super) fn restore(&mut self) -> Result<(), Failure> {
        // `for_new_incarnation` consumes the key, so it gets a copy.
        let root = RootKey::from_json(self.root.to_json()?.as_bytes())?;
        self.root = root.for_new_incarnation(self.next_incarnation())?;
        self.bundle = first_bundle(&self.root, &self.key, self.now_s)?;
        Ok(())
    }

    /// Builds a grant in the current incarnation. Its position and hash are the same for every
    /// epoch and holder, so that a case can make two grants that differ in one part only.
    pub(super) fn fence(&self, epoch: u64, holder: Option<&str>) -> Result<Fence, Failure> {
        let hash = GrantHash([7; 32]);
        let holder = holder.map(Holder::parse).transpose()?;
        Ok(Fence {
            incarnation: self.incarnation(),
            epoch: Epoch::new(epoch)?,
            position: Position {
                group: 0,
                term: 3,
                leader: 1,
                index: 1_000,
                offset: 2,
            },
            grant: holder.map(|holder| Grant { holder, hash }),
        })
    }

    pub(super) fn claims(
        &self,
        scope: &Scope,
        fence: Fence,
        issued_at_s: u64,
    ) -> Result<Claims, Failure> {
        let validity = Validity {
            issued_at_s,
            expires_at_s: issued_at_s + LIFETIME_S,
            jti: format!("conformance-{issued_at_s}"),
        };
        Ok(Claims::new(self.cluster, scope.clone(), fence, validity)?)
    }

    pub(super) fn sign(&self, claims: &Claims) -> Result<String, Failure> {
        Ok(self.key.sign(claims)?)
    }

    pub(super) fn certificate(&self, scope: &Scope, fence: Fence) -> Result<String, Failure> {
        self.sign(&self.claims(scope, fence, self.now_s)?)
    }
}

fn first_bundle(root: &RootKey, key: &SigningKey, now_s: u64) -> Result<SignedBundle, Failure> {
    let terms = FirstTerms {
        issued_at_s: now_s,
        lifetime_s: LIFETIME_S,
        max_age_s: 600,
    };
    let key = BundleKey {
        node: 1,
        key: key.verifying_key().clone(),
        since_s: 0,
    };
    Ok(root.sign_first(terms, vec![key])?)
}
