//! These tests cover the details of reads that a scenario script does not show: pages, positions
//! and permission checks.

use epoch_core::{Position, Scope, SessionId};

use super::consistent::consistent;
use super::machine::{LEADERSHIP, TestMachine, epoch, principal, scope};
use super::scenarios::Scenario;
use crate::commands::Revoke;
use crate::{Command, INTENT_KEPT_MS, Page, ScopeRecord, ScopeState, SessionItem, State, Verb};

fn state_after(lines: &[&str]) -> State {
    Scenario::after(lines).machine.state
}

/// Follows `page` to the end with each page size, and expects the same items each time.
#[track_caller]
fn assert_pages<Cursor>(
    expected: &[&str],
    page: impl Fn(Option<Cursor>, usize) -> (Vec<String>, Option<Cursor>),
) {
    for limit in 0..expected.len() + 2 {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let (items, next) = page(after, limit);
            assert!(items.len() <= limit.max(1), "pages of {limit}");
            all.extend(items);
            after = next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(all, expected, "pages of {limit}");
    }
}

fn names(page: &Page<ScopeState, Scope>) -> Vec<String> {
    page.items
        .iter()
        .map(|item| item.scope.to_string())
        .collect()
}

#[test]
fn a_grant_names_its_holder_and_the_entry_that_made_it() {
    let mut machine = TestMachine::new();
    let session = machine.open(1);
    let grant = machine.acquire("a", session, 9);
    let position = Position {
        group: machine.state.group(),
        term: LEADERSHIP.term,
        leader: LEADERSHIP.node,
        index: 2,
        offset: 0,
    };
    assert_eq!((grant.holder.as_str(), grant.position), ("agent", position));
    let held = machine.state.scope(&grant.scope, 0).held.unwrap();
    assert_eq!((held.session, held.position), (session.hash(), position));
    let state = &machine.state;
    let by_id = state.granted((&session).into(), grant.request_id.unwrap());
    let by_epoch = state.current_grant(&grant.scope, &session, grant.epoch);
    assert_eq!([by_id.unwrap(), by_epoch.unwrap()], [grant.clone(), grant]);
}

#[test]
fn held_scopes_are_paged_by_prefix_in_byte_order() {
    let state = state_after(&["open s", "acquire-many s a/3 a/1 b a A a0 id=1"]);
    for (prefix, expected) in [
        ("", &["A", "a", "a/1", "a/3", "a0", "b"][..]),
        ("a", &["a", "a/1", "a/3", "a0"]),
        ("a/", &["a/1", "a/3"]),
        ("c", &[]),
    ] {
        assert_pages(expected, |after, limit| {
            let page = state.list(prefix, None, after.as_ref(), limit);
            (names(&page), page.next)
        });
    }
    // The cursor may be any name: it need not be a held scope, and need not have the prefix.
    let after = |name| names(&state.list("a/", None, Some(&scope(name)), 100));
    assert_eq!(after("a/2"), ["a/3"]);
    assert_eq!(after("A"), ["a/1", "a/3"]);
    assert!(after("b").is_empty());
}

#[test]
fn a_page_over_many_free_rows_ends_early_and_can_be_continued() {
    let mut machine = TestMachine::new();
    machine.checked = false;
    let burn = |number| {
        Command::Revoke(Revoke {
            scope: scope(&format!("{number:05}")),
            epoch: None,
            by: None,
        })
    };
    machine.apply((0..25_000).map(burn).collect());
    let session = machine.open(1);
    machine.acquire("99999", session, 1);
    let page = |after: Option<&_>| machine.state.list("", None, after, 100);
    let pages = std::iter::successors(Some(page(None)), |previous| {
        Some(page(Some(previous.next.as_ref()?)))
    });
    let pages: Vec<_> = pages.map(|page| names(&page).join(",")).collect();
    assert_eq!(pages, ["", "", "99999"]);
}

#[test]
fn a_queue_is_shown_up_to_a_limit_and_a_sessions_items_are_paged() {
    let scenario = Scenario::after(&[
        "repeat 1..3 open s{n}",
        "repeat 1..3 acquire s{n} a id=1 wait=1s",
        "repeat 2..4 acquire s3 own/{n} id={n}",
        "acquire s2 given id=9",
        "transfer s2 given 0+1 to=s3",
    ]);
    let state = &scenario.machine.state;
    let ids = &scenario.names.ids;
    let waiters = [&ids["s2"], &ids["s3"]].map(SessionId::hash);
    for limit in 0..4 {
        let shown = state.scope(&scope("a"), limit);
        let queue: Vec<_> = shown.queue.iter().map(|wait| wait.session).collect();
        assert_eq!((&queue[..], shown.waiting), (&waiters[..limit.min(2)], 2));
    }
    let expected = ["given", "own/2", "own/3", "own/4", "a, 1 ahead"];
    assert_pages(&expected, |after, limit| {
        let page = state.session_page(&ids["s3"], after.as_ref(), limit);
        let page = page.unwrap();
        let items = page.items.iter().map(|item| match item {
            SessionItem::Grant(grant) => grant.scope.to_string(),
            SessionItem::Wait { wanted, ahead, .. } => format!("{wanted}, {ahead} ahead"),
        });
        (items.collect(), page.next)
    });
    let unknown = &ids["s3"];
    assert_eq!(
        TestMachine::new().state.session_page(unknown, None, 1),
        None
    );
}

#[test]
fn permissions_are_paged_in_order_and_audit_records_newest_first() {
    let state = state_after(&[
        "add-token a ci token=0",
        "permit a operate",
        "permit b read prefix=x by=a",
        "permit a/b read by=a",
        "repeat 1..2 permit a read prefix={n} by=a",
    ]);
    assert_pages(&["a:", "a:1", "a:2", "a/b:", "b:x"], |after, limit| {
        let after: &Option<(_, _)> = &after;
        let page = state.permissions(after.as_ref().map(|(who, prefix)| (who, prefix)), limit);
        let items = page.items.iter();
        let items = items.map(|item| format!("{}:{}", item.principal, item.prefix.as_str()));
        (items.collect(), page.next)
    });
    assert_pages(&["6", "5", "4", "3", "2", "1"], |before, limit| {
        let page = state.audit(before, limit);
        let items = page.items.iter().map(|item| item.number.to_string());
        (items.collect(), page.next)
    });
    let count = |before| state.audit(Some(before), 9).items.len();
    assert_eq!([0, 1, u64::MAX].map(count), [0, 0, 6]);
}

#[test]
fn a_permission_covers_longer_prefixes_byte_by_byte() {
    let state = state_after(&[
        "permit root operate",
        "permit bot read,operate prefix=reports/ by=root",
        "permit bot read,acquire prefix=notes by=root",
    ]);
    let bot = principal("bot");
    let root = principal("root");
    for (prefix, read, acquire) in [
        ("", false, false),
        ("reports", false, false),
        ("reports/", true, false),
        ("reports/2", true, false),
        ("Reports/", false, false),
        ("note", false, false),
        ("notes", true, true),
        ("notes-too", true, true),
    ] {
        let allows = |verb| state.allows_prefix(Some(&bot), verb, prefix);
        let allowed = [Verb::Read, Verb::Acquire, Verb::Operate].map(allows);
        assert_eq!(allowed, [read, acquire, false], "{prefix}");
        assert!(!state.allows_prefix(None, Verb::Read, prefix));
    }
    assert!(state.allows_somewhere(Some(&bot), Verb::Acquire));
    assert!(!state.allows_somewhere(Some(&bot), Verb::Revoke));
    // The permission to operate counts only on the empty prefix.
    let operators = [Some(&root), Some(&bot), None].map(|who| state.may_operate(who));
    assert_eq!(operators, [true, false, false]);
    assert!(!state.has_operator_but(Some(&root)));
}

#[test]
fn everyone_may_do_everything_until_the_first_permission() {
    let mut state = state_after(&[
        "add-token bot ci token=1",
        "repeat 1..2 open s{n}",
        "repeat 1..2 acquire s{n} a id=1 wait=1s",
    ]);
    assert!(state.is_open() && state.may_operate(None));
    assert!(state.allows_prefix(None, Verb::Revoke, ""));
    assert!(state.allows_somewhere(Some(&principal("anyone")), Verb::Acquire));
    // A planted bug: the first permission does not cancel the wait that it forbids.
    let crate::AnyRow::Permission(key, root) = crate::rows::permission::tests::sample() else {
        unreachable!()
    };
    state.rows.permissions.put(key, root);
    assert!(!state.is_open());
    let found = consistent(&state).unwrap_err();
    assert!(found.contains("may not acquire"), "{found}");
}

/// This case needs a Rust test. A script cannot create this many deleted records, because they
/// exceed the byte limit that applies in tests.
#[test]
fn many_removed_records_are_forgotten_over_several_batches() {
    let mut machine = TestMachine::new();
    for n in 0..1_500 {
        let record = ScopeRecord {
            revision: epoch((machine.wall_ms << 10) + n),
            value: None,
            epoch: epoch(1),
            intents: [].into(),
            owner: None,
            expires_ms: None,
            postponed_to_ms: None,
            kept_for: None,
            older: None,
        };
        machine
            .state
            .rows
            .records
            .put(scope(&n.to_string()), record);
    }
    machine.wall_ms += INTENT_KEPT_MS + 1_000;
    for left in [1_500 - 1_024, 0] {
        machine.apply(Vec::new());
        assert_eq!(machine.state.counts().records, left);
    }
}
