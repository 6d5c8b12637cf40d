//! This file has fixed test values, and the checks of the stored form that the tests of every kind
//! of row and command call.
//!
//! The expected bytes and hashes are those of format 1. If such a test fails, the change breaks
//! stored data and mixed clusters: undo it, do not update the test.

use std::fmt::Debug;
use std::sync::Arc;

use epoch_core::{
    Bundle, BundleKey, BundleTerms, ClusterId, Epoch, Incarnation, KeyOffer, OpenId, Principal,
    RequestId, Scope, SessionId, SignedBundle, SigningKey, TextKind, VerifyingKey,
};
use uuid::Uuid;

use crate::{AnyRow, Batch, Command, Format, GrantTerms, Leadership, LockDelay, Metadata};
use crate::{ROW_BYTES_MAX, Readable, RowHasher, SessionKey, State, Stored};

pub(crate) const CLUSTER: ClusterId =
    ClusterId(Uuid::from_u128(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff));
pub(crate) const INCARNATION: Incarnation =
    Incarnation(Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0001));
pub(crate) const NOW_MS: u64 = 1_800_000_000_000;
/// The number of the root key.
pub(crate) const ROOT: u8 = 200;
pub(crate) const READABLE: Readable = Readable {
    lowest: Format::FIRST,
    highest: Format::DRILL,
};

pub(crate) fn empty_state() -> State {
    let mut state = State::new(CLUSTER, INCARNATION, 7);
    state.now_ms = NOW_MS;
    state
}

pub(crate) fn key(index: u64, offset: u32) -> SessionKey {
    SessionKey { index, offset }
}

pub(crate) fn session() -> SessionId {
    key(300, 2).with(OpenId(Uuid::from_u128(7)))
}

/// The epoch with this counter at [`NOW_MS`].
pub(crate) fn epoch(counter: u64) -> Epoch {
    Epoch::new((NOW_MS << 10) + counter).unwrap()
}

pub(crate) fn request_id(number: u64) -> RequestId {
    RequestId::new(number).unwrap()
}

pub(crate) fn scope(name: &str) -> Scope {
    Scope::parse(name).unwrap()
}

/// An attempt that is remembered for a second.
pub(crate) fn attempt(task: &str, number: u64) -> crate::AttemptTerms {
    crate::AttemptTerms {
        task: task.parse().unwrap(),
        number: number.try_into().unwrap(),
        retention: crate::TaskRetention::from_ms(1_000).unwrap(),
    }
}

/// The same attempt, without a retention.
pub(crate) fn forgotten(attempt: crate::AttemptTerms) -> crate::AttemptTerms {
    crate::AttemptTerms {
        retention: crate::TaskRetention::NONE,
        ..attempt
    }
}

pub(crate) fn principal(name: &str) -> Principal {
    Principal::parse(name).unwrap()
}

pub(crate) fn grant_terms() -> GrantTerms {
    GrantTerms {
        lock_delay: LockDelay::from_ms(5_000).unwrap(),
        metadata: Metadata::new("run 7").unwrap(),
    }
}

fn signing(number: u8) -> SigningKey {
    SigningKey::from_seed(&[number; 32]).unwrap()
}

pub(crate) fn verifying(number: u8) -> VerifyingKey {
    signing(number).verifying_key().clone()
}

pub(crate) fn key_offer() -> Arc<KeyOffer> {
    Arc::new(signing(2).offer(CLUSTER, INCARNATION, 3, None).unwrap())
}

/// Builds a bundle in which node 1 has key 1 and node 2 has key 2. The keys numbered in `signers`
/// sign it.
pub(crate) fn bundle(sequence: u64, signers: &[u8]) -> Arc<SignedBundle> {
    let issued_at_s = NOW_MS / 1_000;
    let lifetime_s = 30 * 86_400;
    let terms = BundleTerms {
        cluster: CLUSTER,
        incarnation: INCARNATION,
        sequence,
        root: verifying(ROOT),
        issued_at_s,
        expires_at_s: issued_at_s + lifetime_s,
        lifetime_s,
        max_age_s: 600,
    };
    let keys = [1, 2].map(|node| BundleKey {
        node: node.into(),
        key: verifying(node),
        since_s: 0,
    });
    let payload = Bundle::new(terms, keys.into()).unwrap().to_json();
    let signers = signers.iter().map(|number| signing(*number));
    let signatures = signers
        .map(|key| (key.id(), key.signature(TextKind::Bundle, &payload)))
        .collect();
    Arc::new(SignedBundle::from_parts(payload, signatures).unwrap())
}

pub(crate) fn batch_of(command: impl Into<Command>) -> Batch {
    Batch {
        leadership: Leadership { term: 4, node: 2 },
        wall_ms: Some(NOW_MS),
        commands: vec![command.into()],
    }
}

/// Formats bytes as hexadecimal. Long values, which hold signed texts, are shown as their SHA-256.
pub(crate) fn hex(bytes: &[u8]) -> String {
    if bytes.len() > 200 {
        return format!("sha256:{}", hex(&epoch_core::PayloadDigest::of(bytes).0));
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn hash_of(row: &AnyRow) -> u128 {
    RowHasher::digest(CLUSTER, |hasher| row.hash(hasher))
}

/// Yields corrupted copies of `bytes`. Each copy has one bit flipped, and each byte is corrupted in
/// three ways.
fn corruptions(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let changes = (0..bytes.len()).flat_map(|at| [(at, 1), (at, 2), (at, 0x80)]);
    changes.map(|(at, bit)| {
        let mut changed = bytes.to_vec();
        changed[at] ^= bit;
        changed
    })
}

/// Checks a row's stored bytes, key and hash. Also checks that truncated or extended bytes are
/// refused, and that every stored field is part of the hash.
#[track_caller]
pub(crate) fn assert_row(row: &AnyRow, stored: &str, key: &str, hash: &str) {
    let bytes = row.encode();
    let decode = |bytes: &[u8]| AnyRow::decode(bytes, Format::DRILL);
    let found = [
        hex(&bytes),
        hex(&row.key_bytes()),
        format!("{:032x}", hash_of(row)),
    ];
    assert_eq!(found, [stored, key, hash]);
    assert_eq!(decode(&bytes).unwrap(), *row);
    assert!((0..bytes.len()).all(|end| decode(&bytes[..end]).is_err()));
    assert!((0..=255).all(|extra| decode(&[&bytes[..], &[extra]].concat()).is_err()));
    for other in corruptions(&bytes).filter_map(|changed| decode(&changed).ok()) {
        assert_eq!(
            other.encode().len(),
            bytes.len(),
            "bytes were dropped: {other:?}"
        );
        assert!(
            other == *row || hash_of(&other) != hash_of(row),
            "not hashed: {other:?}"
        );
    }
}

pub(crate) fn assert_fits(row: &AnyRow) {
    let bytes = row.encode();
    assert!(bytes.len() <= ROW_BYTES_MAX, "{}", bytes.len());
    assert_eq!(AnyRow::decode(&bytes, Format::NEWEST).unwrap(), *row);
}

/// Checks a command's stored bytes, and that malformed ones are refused rather than partly read.
#[track_caller]
pub(crate) fn assert_command(command: impl Into<Command>, stored: &str) {
    assert_command_since(Format::FIRST, command, stored);
}

/// Like `assert_command`, for a command that `format` added. Also checks that no batch with the
/// command can name an earlier format.
#[track_caller]
pub(crate) fn assert_command_since(format: Format, command: impl Into<Command>, stored: &str) {
    let batch = batch_of(command);
    let encoded = batch.encoded();
    let decode = |bytes: &[u8]| Batch::decode(bytes, READABLE);
    let bytes = encoded.encode(format);
    assert_eq!(encoded.encode(Format::FIRST), bytes);
    let start = bytes.len() - encoded.commands[0].size();
    assert_eq!(hex(&bytes[start..]), stored);
    assert_eq!(decode(&bytes).unwrap(), batch);
    assert!((start + 1..bytes.len()).all(|end| decode(&bytes[..end]).is_err()));
    assert!((0..=255).all(|extra| decode(&[&bytes[..], &[extra]].concat()).is_err()));
    for other in corruptions(&bytes).filter_map(|changed| decode(&changed).ok()) {
        let again = other.encoded().encode(format);
        assert_eq!(again.len(), bytes.len(), "bytes were dropped: {other:?}");
    }
}

#[track_caller]
pub(crate) fn assert_invalid<T: Stored<P> + Debug, P>(stored: impl IntoIterator<Item = P>) {
    for one in stored {
        T::parse_stored(one).unwrap_err();
    }
}
