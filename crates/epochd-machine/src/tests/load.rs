//! These tests check that stored rows either load as the state that was stored, or are refused.

use epoch_core::{Holder, KeyId, OpenId};
use uuid::Uuid;

use super::golden::{
    ROOT, bundle, empty_state, epoch, key, principal, request_id, scope, verifying,
};
use crate::AnyRow::{self, *};
use crate::{
    AUDIT_KEPT, BUNDLES_MAX, LIMITED_MAX, NODES_KEPT, OFFERS_MAX, PERMISSIONS_MAX,
    PERMISSIONS_OF_ONE_MAX, RETIRED_KEPT, SPENT_IDS_KEPT, TOKENS_MAX, TOKENS_OF_ONE_MAX,
};
use crate::{
    BundleRow, FormatRow, LoadError, Loader, LockDelay, NodeRow, OfferRow, Prefix, RotationRow,
    Row, ScopeRow, ScopeStatus, State, StateHeader, TokenLabel, Verb, Verbs, proto, rows,
};

/// The state, stored and loaded again.
pub(super) fn reloaded(state: &State) -> Result<State, LoadError> {
    let mut loader = Loader::new(StateHeader::decode(
        &StateHeader::encode(state),
        state.format(),
    )?);
    for row in state.stored_rows() {
        loader.add(Row::decode(&row, state.format())?)?;
    }
    loader.finish()
}

/// Takes the sample row of a kind, binds `pattern` to it, runs `change`, and yields the changed
/// row.
macro_rules! sample {
    ($kind:ident) => {
        rows::$kind::tests::sample()
    };
    ($kind:ident, $pattern:pat => $change:expr) => {{
        let mut row = sample!($kind);
        if let $pattern = &mut row {
            $change;
        }
        row
    }};
}

/// Session 3/1 holds `reports/held` under request id 9 and has spent id 5. Session 4/0 waits for
/// that scope under id 1.
fn consistent_rows() -> Vec<AnyRow> {
    let other = sample!(session, Session(at, row) => {
        *at = key(4, 0);
        row.open_id = OpenId(Uuid::from_u128(0x1102_0304_0506_0708_090a_0b0c_0d0e_0f10));
        row.holder = Holder::parse("other").unwrap();
        row.principal = Some(principal("root"));
        row.stall_limit = None;
        row.holder_key = None;
        row.forgotten = 0;
    });
    let free = Scope(
        scope("reports/free"),
        ScopeRow::free(epoch(2), LockDelay::default()),
    );
    vec![
        sample!(session),
        other,
        sample!(scope),
        free,
        sample!(spent),
        sample!(wait),
        sample!(record),
        sample!(permission),
        sample!(token),
        sample!(limits),
        sample!(audit),
        sample!(bundle),
        sample!(offer),
        sample!(rotation),
        sample!(retired),
        sample!(statement),
    ]
}

/// Loads `rows` under a header that has the correct row counts, but the hash of the empty state.
fn load(rows: Vec<AnyRow>) -> Result<State, LoadError> {
    let mut head: proto::SnapshotHead = crate::decode_whole(&StateHeader::encode(&empty_state()))?;
    let count = |kind| rows.iter().filter(|row| row.key_bytes()[0] == kind).count() as u64;
    [
        head.sessions,
        head.scopes,
        head.spent,
        head.waits,
        head.records,
        head.admin,
    ] = [1, 2, 3, 4, 5, 6].map(count);
    let header = prost::Message::encode_to_vec(&head);
    let mut loader = Loader::new(StateHeader::decode(&header, crate::Format::FIRST)?);
    for row in rows {
        loader.add(Row::decode(&row.encode(), crate::Format::DRILL)?)?;
    }
    loader.finish()
}

/// Adds the rows `added` to the consistent rows, and returns the error with which loading fails.
fn refusal(added: impl IntoIterator<Item = AnyRow>) -> String {
    let mut rows = consistent_rows();
    rows.extend(added);
    rows.sort_by_key(AnyRow::key_bytes);
    load(rows).unwrap_err().to_string()
}

/// The expected value is from a separate implementation of the hash.
#[test]
fn the_hash_of_a_fixed_state_never_changes_and_another_one_is_refused() {
    let error = load(consistent_rows()).unwrap_err().to_string();
    assert!(
        error.starts_with("the state's hash is 9591d59878df58d328b5c757ee4d2252;"),
        "{error}"
    );
}

#[test]
fn rows_that_the_header_does_not_count_are_refused() {
    for at in [2, 4, 5, 6, 7] {
        let mut swapped = consistent_rows();
        swapped.swap(at - 1, at);
        assert!(matches!(load(swapped), Err(LoadError::Miscounted)), "{at}");
    }
    let mut state = empty_state();
    state.record_node(1, false);
    let header = StateHeader::decode(&StateHeader::encode(&state), state.format()).unwrap();
    assert!(matches!(
        Loader::new(header).finish(),
        Err(LoadError::Miscounted)
    ));
}

fn held(name: &str, index: u64, offset: u32, id: u64) -> AnyRow {
    sample!(scope, Scope(at, ScopeRow { status: ScopeStatus::Held(held), .. }) => {
        *at = scope(name);
        held.request_id = Some(request_id(id));
        held.session_index = index;
        held.session_offset = offset;
    })
}

fn spent(index: u64, offset: u32, id: u64) -> AnyRow {
    sample!(spent, Spent(at, _) => *at = (key(index, offset), request_id(id)))
}

fn wait(name: &str, index: u64, offset: u32, id: u64) -> AnyRow {
    sample!(wait, Wait(at, row) => {
        at.queue = crate::Queue::Scope(scope(name));
        at.index = 40;
        row.session = key(index, offset);
        row.request_id = request_id(id);
    })
}

fn permission(who: &str, prefix: &str, verb: Verb) -> AnyRow {
    sample!(permission, Permission(_, row) => {
        row.principal = principal(who);
        row.prefix = Prefix::parse(prefix).unwrap();
        row.verbs = Verbs::new([verb]).unwrap();
    })
}

fn token(owner: &str, byte: u8, label: &str) -> AnyRow {
    sample!(token, Token(_, row) => {
        row.hash.0[0] = byte;
        row.principal = principal(owner);
        row.label = TokenLabel::parse(label).unwrap();
    })
}

fn offer(node: u64, number: u8, endorsed: bool) -> AnyRow {
    let key = verifying(number);
    Offer(
        node,
        OfferRow {
            node,
            key,
            endorsed,
        },
    )
}

fn bundle_row(sequence: u64, signer: u8) -> AnyRow {
    Bundle(sequence, BundleRow(bundle(sequence, &[signer])))
}

#[test]
fn a_key_or_request_id_that_is_there_twice_is_refused() {
    let other_scope = || held("z", 3, 1, 20);
    let mut cases: Vec<_> = consistent_rows().into_iter().map(|row| vec![row]).collect();
    cases.extend(
        [
            sample!(session, Session(at, _) => at.index = 5),
            sample!(session, Session(_, row) => row.open_id = OpenId(Uuid::nil())),
            held("reports/held", 3, 1, 20),
            held("z", 3, 1, 9),
            held("z", 3, 1, 5),
            held("z", 4, 0, 1),
            spent(3, 1, 9),
            spent(4, 0, 1),
            wait("reports/held", 4, 0, 2),
            token("other", 9, "ci"),
            token("agent", 1, "ci-1"),
            offer(3, 11, false),
        ]
        .map(|row| vec![row]),
    );
    cases.extend([
        vec![other_scope(), wait("z", 4, 0, 1)],
        vec![other_scope(), wait("z", 3, 1, 5)],
    ]);
    // In this case two grants have the same request id, and thousands of rows lie between them.
    cases.push(
        (10..4_900)
            .chain([11])
            .zip(0..)
            .map(|(id, n)| held(&format!("{n:05}"), 3, 1, id))
            .collect::<Vec<_>>(),
    );
    for rows in cases {
        let last = rows.last().cloned();
        let error = refusal(rows);
        assert!(error.contains("two rows for"), "{last:?}: {error}");
    }
}

#[test]
fn rows_that_contradict_each_other_are_refused() {
    let no_time = sample!(wait, Wait(at, row) => (at.index, row.request_id, row.wait) = (40, request_id(2), crate::Wait::default()));
    let taken = held("z", 4, 0, 2);
    for (rows, expected) in [
        (vec![held("z", 9, 0, 5)], "no session"),
        (vec![spent(9, 0, 5)], "no session"),
        (vec![wait("reports/held", 9, 0, 5)], "no session"),
        (vec![spent(3, 1, 4)], "was forgotten"),
        (vec![no_time], "lasts no time"),
        (vec![wait("z", 4, 0, 2)], "free scope"),
        (vec![wait("reports/free", 4, 0, 2)], "free scope"),
        (vec![taken.clone(), wait("z", 4, 0, 3)], "that it holds"),
        (vec![taken, wait("z", 3, 1, 10)], "may not acquire"),
        (
            vec![Limits(principal("p"), crate::Limits::default())],
            "limit nothing",
        ),
        (vec![bundle_row(3, 1)], "not a chain"),
        (vec![bundle_row(2, ROOT)], "not a chain"),
        (vec![Rotation(3, RotationRow { node: 3 })], "unknown node"),
        (vec![offer(2, 12, true)], "nobody may offer"),
        (
            vec![
                offer(3, 12, false),
                sample!(retired, Retired(_, row) => row.kid = verifying(12).id()),
            ],
            "nobody may offer",
        ),
        (vec![offer(3, 1, false)], "nobody may offer"),
        (vec![offer(3, ROOT, false)], "nobody may offer"),
        (vec![offer(0, 12, false)], "nobody may offer"),
        (vec![offer(1 << 53, 12, false)], "nobody may offer"),
        (
            vec![Format(
                (),
                FormatRow {
                    format: crate::Format::FIRST,
                },
            )],
            "first format",
        ),
        (
            vec![Format(
                (),
                FormatRow {
                    format: crate::Format::DRILL,
                },
            )],
            "another format",
        ),
    ] {
        let error = refusal(rows);
        assert!(error.contains(expected), "{expected}: {error}");
    }
    for (row, expected) in [
        (permission("root", "a", Verb::Operate), "nobody may operate"),
        (bundle_row(1, 1), "not a chain"),
        (sample!(offer), "nobody may offer"),
        (sample!(rotation), "unknown node"),
    ] {
        let error = load(vec![row]).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let mut foreign = empty_state();
    foreign.incarnation.0 = Uuid::nil();
    foreign.add_bundle(&bundle(1, &[ROOT]));
    assert!(
        reloaded(&foreign)
            .unwrap_err()
            .to_string()
            .contains("another cluster")
    );
}

#[test]
fn each_table_loads_up_to_its_bound_and_no_further() {
    fn name(number: u64) -> String {
        format!("p{number}")
    }
    type MakeRow = fn(u64, u8) -> AnyRow;
    // Each case has the number of rows that fit beside the consistent ones, and a function that
    // makes row number `n`.
    let cases: [(usize, MakeRow); 11] = [
        (SPENT_IDS_KEPT as usize - 1, |n, _| spent(3, 1, n + 10)),
        (PERMISSIONS_MAX - 1, |n, _| {
            permission(&name(n), "", Verb::Read)
        }),
        (PERMISSIONS_OF_ONE_MAX, |n, _| {
            permission("bot", &name(n), Verb::Read)
        }),
        (TOKENS_MAX - 1, |n, byte| token(&name(n), byte + 10, "ci")),
        (TOKENS_OF_ONE_MAX, |n, byte| {
            token("bot", byte + 10, &name(n))
        }),
        (
            LIMITED_MAX - 1,
            |n, _| sample!(limits, Limits(at, _) => *at = principal(&name(n))),
        ),
        (
            AUDIT_KEPT - 1,
            |n, _| sample!(audit, Audit(_, row) => row.number = n + 8),
        ),
        (BUNDLES_MAX - 1, |n, _| bundle_row(n + 2, 1)),
        (OFFERS_MAX - 1, |n, byte| offer(n + 3, byte + 20, false)),
        (
            RETIRED_KEPT - 1,
            |_, byte| sample!(retired, Retired(_, row) => row.kid = KeyId::from_bytes([byte; 32])),
        ),
        (NODES_KEPT, |node, _| {
            Node(
                node,
                NodeRow {
                    node,
                    removed: true,
                },
            )
        }),
    ];
    for (room, row) in cases {
        let rows = |count| (0..).take(count).map(|n: u64| row(n, n.to_le_bytes()[0]));
        let full = refusal(rows(room));
        let over = refusal(rows(room + 1));
        assert!(
            full.contains("state's hash") && over.contains("too many"),
            "{full}; {over}"
        );
    }
}

#[test]
fn the_byte_order_of_keys_is_the_order_of_rows() {
    let mut state = empty_state();
    for (name, number) in [("a", 256), ("a", 1), ("a ", 2), ("a/b", 3), ("b", 4)] {
        let Wait(mut at, mut row) = wait(name, number, 0, 1) else {
            unreachable!()
        };
        at.index = number;
        row.session.index = number;
        state.rows.waits.put(at, row);
        let Permission(_, row) = permission(name, &number.to_string(), Verb::Read) else {
            unreachable!()
        };
        state.rows.permissions.put(row.key(), row);
        state.record_node(number, true);
    }
    let keys: Vec<_> = state.rows.iter().map(|row| row.key_bytes()).collect();
    assert!(keys.len() == 15 && keys.is_sorted_by(|one, next| one < next));
}
