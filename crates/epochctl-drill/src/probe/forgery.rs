//! Certificates that the drill makes itself. Each one that a resource must refuse has an epoch
//! above a genuine grant's, so that a resource which believes it raises the fence, and then refuses
//! that grant.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{
    Claims, ClusterId, Epoch, Fence, SigningKey, Trust, Validity, Verifier, epoch_time,
};
use uuid::Uuid;

use super::examiner::Examiner;
use crate::caller::HeldGrant;
use crate::own::OwnCluster;

/// How far a forged epoch is ahead: far beyond any rounding, and well within what verifiers allow.
const AHEAD_MS: u64 = 600_000;
/// An expired certificate is issued this much earlier than the genuine one, whose lifetime is 12 hours.
const EXPIRED_AGE_S: u64 = 13 * 3_600;

/// A genuine certificate, as the pattern for forged ones.
pub(super) struct Pattern {
    grant: HeldGrant,
    claims: Claims,
}

impl Pattern {
    pub(super) async fn of(examiner: &Examiner<'_>, grant: &HeldGrant) -> Result<Self> {
        let mut trust = Trust::new(examiner.access.pin.clone());
        let (bundles, statements) = examiner.holder.client.bundles(0).await?;
        trust.adopt(&bundles)?;
        let now_ms = epoch_os::clock::unix_ms();
        for statement in &statements {
            // A statement that is refused does not concern certificates.
            drop(trust.adopt_statement(statement, now_ms));
        }
        let verifier = Verifier::pinned(trust).with_any_audience();
        let claims = verifier
            .verify(&grant.certificate, now_ms)?
            .claims()
            .clone();
        Ok(Self {
            grant: grant.clone(),
            claims,
        })
    }

    /// The genuine grant's epoch.
    pub(super) fn epoch(&self) -> Epoch {
        self.grant.epoch
    }

    fn ahead(&self) -> Result<Epoch> {
        let ahead = epoch_time::floor_at(AHEAD_MS);
        Ok(Epoch::new(self.grant.epoch.get() + ahead)?)
    }

    fn claims(
        &self,
        cluster: ClusterId,
        change: impl FnOnce(&mut Fence, &mut Validity),
    ) -> Result<Claims> {
        let mut fence = self.claims.fence().clone();
        let mut validity = Validity {
            jti: Uuid::new_v4().to_string(),
            ..self.claims.validity().clone()
        };
        change(&mut fence, &mut validity);
        let claims = Claims::new(cluster, self.grant.scope.clone(), fence, validity)?;
        Ok(claims.with_audiences(self.claims.audiences().to_vec())?)
    }

    /// Raises the epoch in each part, and lets `assemble` join the header, the new payload and the
    /// signature.
    fn edited(&self, assemble: impl Fn(&str, &str, &str) -> String) -> Result<String> {
        let [from, to] =
            [self.grant.epoch, self.ahead()?].map(|epoch| format!("\"epoch\":{epoch}"));
        let edit = |part: &str| {
            let (header, rest) = part.split_once('.').context("a JWT has no payload")?;
            let (payload, signature) = rest.split_once('.').context("a JWT has no signature")?;
            let payload = String::from_utf8(URL_SAFE_NO_PAD.decode(payload)?)?;
            ensure!(payload.contains(&from), "a certificate lacks its epoch");
            let payload = URL_SAFE_NO_PAD.encode(payload.replace(&from, &to));
            Ok(assemble(header, &payload, signature))
        };
        let parts = self.grant.certificate.split(',').map(edit);
        Ok(parts.collect::<Result<Vec<_>>>()?.join(","))
    }

    /// The genuine signature under a changed payload.
    pub(super) fn changed(&self) -> Result<String> {
        self.edited(|header, payload, signature| format!("{header}.{payload}.{signature}"))
    }

    /// An unsecured JWT (RFC 7519, section 6).
    pub(super) fn unsigned(&self) -> Result<String> {
        let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"none","typ":"epoch+jwt"}"#);
        self.edited(|_, payload, _| format!("{header}.{payload}."))
    }

    /// A well-formed certificate of another cluster.
    pub(super) fn foreign(&self) -> Result<String> {
        let key = |_| SigningKey::from_seed(&std::array::from_fn(|_| fastrand::u8(..)));
        let keys = self.grant.certificate.split(',').map(key);
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let ahead = self.ahead()?;
        let claims = self.claims(ClusterId(Uuid::now_v7()), |fence, _| fence.epoch = ahead)?;
        sign(&keys, &claims)
    }

    /// A certificate that expired an hour ago.
    pub(super) fn expired(&self, own: &OwnCluster) -> Result<String> {
        let ahead = self.ahead()?;
        let grant = self.signed(own, 0, |fence, validity| {
            fence.epoch = ahead;
            validity.issued_at_s -= EXPIRED_AGE_S;
            validity.expires_at_s -= EXPIRED_AGE_S;
        });
        Ok(grant?.certificate)
    }

    /// Changes the claims, and signs them with the keys of the drill's own nodes. `signer` is the
    /// index of the first node that signs.
    pub(super) fn signed(
        &self,
        own: &OwnCluster,
        signer: usize,
        change: impl FnOnce(&mut Fence, &mut Validity),
    ) -> Result<HeldGrant> {
        let signatures = self.grant.certificate.split(',').count();
        let key = |id| -> Result<SigningKey> {
            // The drill's cluster is new, so each node has one key.
            let mut files = fs::read_dir(own.folder(id).join("keys"))?;
            let file = files.next().context("a node has no signing key")??;
            Ok(SigningKey::from_pkcs8(&fs::read(file.path())?)?)
        };
        let nodes = own.ids().into_iter().cycle().skip(signer).take(signatures);
        let keys = nodes.map(key).collect::<Result<Vec<_>>>()?;
        let claims = self.claims(self.claims.cluster(), change)?;
        Ok(HeldGrant {
            epoch: claims.epoch(),
            certificate: sign(&keys, &claims)?,
            ..self.grant.clone()
        })
    }
}

fn sign(keys: &[SigningKey], claims: &Claims) -> Result<String> {
    let parts = keys.iter().map(|key| key.sign(claims));
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(","))
}
