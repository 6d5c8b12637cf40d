//! Signed texts: certificates, bundles, statements, key offers and proofs.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use epoch_core::{
    CachedVerifier, Certificate, KeyOffer, Presented, ProofVerifier, SignedBundle, Statement,
    TextKind, Thumbprint, Trust, Verifier,
};
use epochd_enrolment::messages::{ListedNode, Request};
use epochd_enrolment::{FormingSecret, Ticket};

use crate::world::{self, METHOD, NOW_MS, ROOT, URL, cluster, pin, signed_by, trust};

/// A time at which the certificates of `NOW_MS` have expired.
const LATER_MS: u64 = NOW_MS + 13 * 3_600_000;

/// A certificate under a plain key set.
pub(crate) fn certificate(input: &[u8]) -> bool {
    static VERIFIER: LazyLock<Verifier> =
        LazyLock::new(|| Verifier::new(cluster(), world::key_set()).with_any_audience());
    let Some(text) = world::text(TextKind::Certificate, input) else {
        return false;
    };
    let Ok(certificate) = VERIFIER.verify(&text, NOW_MS) else {
        return false;
    };
    let signers = text.split(',').map(world::signer);
    assert!(signers.into_iter().all(|number| number <= 3));
    assert_round_trip(&certificate, |claims| {
        let again = signed_by(TextKind::Certificate, &[1], claims);
        VERIFIER.verify(&again.expect("it fits"), NOW_MS)
    });
    true
}

/// Verifies the input as a certificate that needs two nodes' signatures, under a pinned root.
pub(crate) fn quorum_certificate(input: &[u8]) -> bool {
    static VERIFIER: LazyLock<Verifier> = LazyLock::new(|| {
        let verifier = Verifier::pinned(trust());
        verifier.with_signatures(2).with_any_audience()
    });
    static CACHED: LazyLock<CachedVerifier> =
        LazyLock::new(|| CachedVerifier::new(VERIFIER.clone(), &[1; 16]));
    let Some(text) = world::text(TextKind::Certificate, input) else {
        return false;
    };
    let verdict = VERIFIER.verify(&text, NOW_MS);
    // Verify three times: uncached, from the cache, and after the certificate has expired.
    for now_ms in [NOW_MS, NOW_MS, LATER_MS] {
        let cached = CACHED.verify(&text, now_ms).map(|shared| (*shared).clone());
        assert_eq!(cached, VERIFIER.verify(&text, now_ms));
    }
    let Ok(certificate) = verdict else {
        return false;
    };
    let nodes: BTreeSet<_> = text.split(',').map(world::signer).collect();
    assert!(nodes.len() >= 2 && nodes.iter().all(|number| *number <= 3));
    assert_round_trip(&certificate, |claims| {
        let again = signed_by(TextKind::Certificate, &[1, 2], claims);
        VERIFIER.verify(&again.expect("it fits"), NOW_MS)
    });
    true
}

/// Asserts that the parsed claims survive being written, signed and parsed again.
fn assert_round_trip<E: std::fmt::Debug>(
    certificate: &Certificate,
    verify: impl Fn(&str) -> Result<Certificate, E>,
) {
    let again = verify(&certificate.claims().to_json()).expect("its own claims");
    assert_eq!(again.claims(), certificate.claims());
}

/// Splits the input into bundles at empty lines, and offers them one by one to a verifier that has
/// pinned the root.
pub(crate) fn bundle(input: &[u8]) -> bool {
    let text = |part: &[u8]| world::text(TextKind::Bundle, part);
    let mut trust = Trust::new(pin());
    let mut all = true;
    for text in parts(input).into_iter().map(text) {
        let Some(Ok(signed)) = text.as_deref().map(SignedBundle::parse) else {
            all = false;
            continue;
        };
        assert_eq!(Some(signed.to_text()), text);
        let before = trust.clone();
        let adopted = trust.adopt(std::slice::from_ref(&signed));
        match adopted {
            Ok(true) => {
                assert!(trust.bundle() == Some(signed.bundle()));
                let ranks = (
                    before.bundle().map(epoch_core::Bundle::rank),
                    signed.bundle().rank(),
                );
                assert!(ranks.0 < Some(ranks.1));
                let signers = signed.to_text();
                let signers: BTreeSet<_> = signers.split(',').map(world::signer).collect();
                assert!(before.bundle().is_some() || signers.contains(&ROOT));
            }
            Ok(false) | Err(_) => assert!(trust == before),
        }
        let again = Trust::from_json(pin(), trust.to_json().as_bytes());
        assert_eq!(again.as_ref(), Ok(&trust));
        all &= adopted == Ok(true);
    }
    all
}

/// Splits an input at its empty lines.
fn parts(input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    let mut rest = input;
    while let Some(at) = rest.windows(2).position(|pair| pair == b"\n\n") {
        let (part, after) = rest.split_at(at);
        parts.push(part);
        rest = after.get(2..).unwrap_or_default();
    }
    parts.push(rest);
    parts
}

/// An operator's statement.
pub(crate) fn statement(input: &[u8]) -> bool {
    let Some(text) = world::text(TextKind::Statement, input) else {
        return false;
    };
    let adopted = trust().adopt_statement(&text, NOW_MS);
    let Ok(statement) = Statement::verify(&text, &pin(), NOW_MS) else {
        assert!(adopted.is_err());
        return false;
    };
    assert_eq!(world::signer(&text), ROOT);
    let again = signed_by(TextKind::Statement, &[ROOT], &statement.to_json()).expect("it fits");
    assert_eq!(Statement::verify(&again, &pin(), NOW_MS), Ok(statement));
    true
}

/// Reads the input as a node's offer of a key, and checks it against the first bundle.
pub(crate) fn key_offer(input: &[u8]) -> bool {
    let Some(text) = world::text(TextKind::KeyOffer, input) else {
        return false;
    };
    let Ok(offer) = KeyOffer::parse(&text) else {
        return false;
    };
    assert_eq!(offer.to_text(), text);
    let bundle = world::bundle();
    let Ok(endorsed) = offer.check(&bundle, |_any| true) else {
        return false;
    };
    let kids: BTreeSet<_> = text.split(',').map(kid).collect();
    assert!(kids.contains(&offer.key().id().to_string()));
    let by_the_node = |key: &epoch_core::BundleKey| {
        key.node == offer.node() && kids.contains(&key.key.id().to_string())
    };
    assert!(!endorsed || bundle.keys().iter().any(by_the_node));
    endorsed
}

/// The key id in a part's header.
fn kid(part: &str) -> String {
    let header = part.split('.').next().unwrap_or_default();
    let header = world::decoded(header);
    let header: serde_json::Value = serde_json::from_str(&header).expect("a JSON object");
    let kid = header.get("kid").and_then(serde_json::Value::as_str);
    kid.expect("a signer's name").to_owned()
}

/// Parses the input as a holder's proof for one request, or as a holder's public key.
pub(crate) fn proof(input: &[u8]) -> bool {
    if let Ok(thumbprint) = Thumbprint::of_jwk(input) {
        assert_eq!(thumbprint.to_string().parse(), Ok(thumbprint));
        return true;
    }
    // The input for a proof includes its own header, so `world::text` ignores the `TextKind`.
    let Some(text) = world::text(TextKind::Certificate, input) else {
        return false;
    };
    let (bound, certificate) = world::bound();
    let presented = Presented {
        certificate,
        text: bound,
        method: METHOD,
        url: URL,
    };
    let verifier = ProofVerifier::default();
    if verifier.verify(&text, presented, NOW_MS).is_err() {
        return false;
    }
    assert_eq!(world::signer(&text), world::HOLDER);
    let again = verifier.verify(&text, presented, NOW_MS);
    assert!(again.is_err(), "accepted twice: {text}");
    true
}

/// Parses the input as a ticket, a listed node, a TLS certificate, or the JSON of a request to a
/// waiting node.
pub(crate) fn enrolment(input: &[u8]) -> bool {
    let secret = format!("epochd-forming-secret-{}", "A".repeat(43));
    let secret: FormingSecret = secret.parse().expect("a secret of zeros");
    assert!(
        secret.ticket().open_request(input).is_err(),
        "a forged request"
    );
    assert!(secret.open_answer(b"", input).is_err(), "a forged answer");
    let text = String::from_utf8_lossy(input);
    if let Ok(request) = serde_json::from_str::<Request>(&text) {
        let sealed = secret.seal_request(request).expect("sealing");
        secret
            .ticket()
            .open_request(sealed.as_bytes())
            .expect("opening what was sealed");
        return true;
    }
    if let Ok(ticket) = text.parse::<Ticket>() {
        assert_eq!(ticket.to_text(), epoch_core::trimmed(&text));
        return true;
    }
    if let Ok(node) = text.parse::<ListedNode>() {
        // The client address becomes the authority of a URL.
        assert!(!node.client.contains(['/', '@', '?', '#', '\\']));
        return true;
    }
    epochd_enrolment::Certificate::parse(&text).is_ok()
}
