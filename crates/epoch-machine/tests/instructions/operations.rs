//! The operations that are counted. Each prepares its input, and calls [`counted`] once.

use std::hint::black_box;

use epoch_core::{
    Attempt, Claims, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, Incarnation, OpenId,
    Position, RequestId, Scope, SessionId, SigningKey, Validity, Verdict, Verifier,
};
use epoch_machine::commands::{Acquire, Open};
use epoch_machine::{
    Batch, Command, Entry, Format, GrantTerms, Leadership, Readable, State, Ttl, Wait,
};
use uuid::Uuid;

use crate::counted;

pub(crate) const OPERATIONS: [(&str, fn()); 5] = [
    ("apply", apply),
    ("encode", encode),
    ("decode", decode),
    ("certificate", certificate),
    ("decide", decide),
];
/// Calls of each operation, and so acquires in a batch.
pub(crate) const CALLS: u64 = 100;

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
const INCARNATION: Incarnation = Incarnation(Uuid::from_u128(2));
const LEADERSHIP: Leadership = Leadership { term: 3, node: 2 };
const NOW_MS: u64 = 1_800_000_000_000;

/// Names of 64 bytes, in no order.
fn scope(number: u64) -> Scope {
    let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Scope::parse(&format!("reports/{spread:016x}/{:0>39}", "")).unwrap()
}

fn holder() -> Holder {
    Holder::parse("agents/host-17/worker-3").unwrap()
}

/// The session that this command of entry 0 opens.
fn session(number: u64) -> SessionId {
    SessionId {
        open_id: OpenId(Uuid::from_u128(number.into())),
        index: 0,
        offset: number.try_into().unwrap(),
    }
}

fn batch(command: impl Fn(u64) -> Command) -> Batch {
    Batch {
        leadership: LEADERSHIP,
        wall_ms: Some(NOW_MS),
        commands: (0..CALLS).map(command).collect(),
    }
}

/// Each session acquires a fresh scope.
fn acquires(request_id: u64) -> Batch {
    batch(|number| {
        Command::Acquire(Acquire {
            scope: scope(request_id * CALLS + number),
            session: session(number),
            request_id: RequestId::new(request_id).unwrap(),
            terms: GrantTerms::default(),
            wait: Wait::default(),
            reissue: false,
        })
    })
}

/// An acquire of a fresh scope, with 1,000 held and changes tracked as in a node.
fn apply() {
    let mut state = State::new(CLUSTER, INCARNATION, 0);
    state.track_changes();
    let mut apply = |index, batch: &Batch| {
        let leadership = LEADERSHIP;
        epoch_machine::apply(&mut state, Entry { leadership, index }, batch).unwrap();
    };
    let open = |number| {
        Command::Open(Open {
            open_id: session(number).open_id,
            holder: holder(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: None,
            principal: None,
            holder_key: None,
        })
    };
    apply(0, &batch(open));
    (1..=10).for_each(|index| apply(index, &acquires(index)));
    let last = acquires(11);
    counted(&mut || apply(11, &last));
    assert_eq!(state.counts().grants, 1_100);
}

fn encode() {
    let batch = acquires(1);
    counted(&mut || drop(black_box(batch.encoded().encode(Format::FIRST))));
}

fn decode() {
    let bytes = acquires(1).encoded().encode(Format::FIRST);
    let (lowest, highest) = (Format::FIRST, Format::FIRST);
    counted(&mut || {
        drop(black_box(
            Batch::decode(&bytes, Readable { lowest, highest }).unwrap(),
        ))
    });
}

fn key_and_claims() -> (SigningKey, Claims) {
    let fence = Fence {
        incarnation: INCARNATION,
        epoch: Epoch::new(NOW_MS << 10).unwrap(),
        position: Position {
            group: 0,
            term: 3,
            leader: 2,
            index: 1_000_000,
            offset: 17,
        },
        grant: Some(Grant {
            holder: holder(),
            hash: GrantHash([5; 32]),
        }),
    };
    let validity = Validity {
        issued_at_s: NOW_MS / 1_000,
        expires_at_s: NOW_MS / 1_000 + 3_600,
        jti: "0197b2a4-5a51-7c3e-8a3d-0123456789ab".to_owned(),
    };
    let claims = Claims::new(CLUSTER, scope(1), fence, validity).unwrap();
    (SigningKey::from_seed(&[1; 32]).unwrap(), claims)
}

/// The claims' JSON and the token's text. The signature is not Rust code, so it does not count.
fn certificate() {
    let (key, claims) = key_and_claims();
    counted(&mut || (0..CALLS).for_each(|_| drop(black_box(key.sign(&claims).unwrap()))));
}

/// A further write under the grant that raised the fence.
fn decide() {
    let (key, claims) = key_and_claims();
    let keys = [key.verifying_key().clone()].into_iter().collect();
    let token = key.sign(&claims).unwrap();
    let certificate = Verifier::new(CLUSTER, keys).verify(&token, NOW_MS).unwrap();
    let attempt = Attempt {
        scope: &scope(1),
        fence: Some(&certificate.fence().clone()),
        certificate: &certificate,
        intent: None,
        recorded: None,
        expected_revision: Some(7),
        revision: 7,
    };
    let admit = |_| {
        assert_eq!(
            epoch_core::decide(black_box(&attempt)).verdict,
            Verdict::Admit
        )
    };
    counted(&mut || (0..CALLS).for_each(admit));
}
