use super::*;

fn on(host: &str) -> Addresses {
    Addresses {
        client: format!("{host}:1"),
        peer: format!("{host}:2"),
        admin: format!("{host}:3"),
    }
}

/// Node 1 is on "one", and node 2 on `host`.
fn roster(index: u64, host: &str) -> Roster {
    let nodes = BTreeMap::from([(1, on("one")), (2, on(host))]);
    Roster { index, nodes }
}

fn node(me: NodeId) -> Directory {
    let mut directory = Directory {
        me,
        ..Directory::default()
    };
    directory.on_recovered(roster(0, "old"));
    directory
}

/// Returns the directory of node 2 after that node has moved to the host "new".
fn moved() -> Directory {
    let mut two = node(2);
    two.book.plan_move(2, on("new"), &roster(0, "old"));
    two
}

fn ping(from: &Directory, to: &mut Directory) {
    let message = from.news_for(to.me).into_message();
    to.on_news(from.me, News::of(&message));
}

#[test]
fn a_peer_is_called_at_its_old_address_until_it_restarts() {
    let (mut one, mut two) = (node(1), node(2));
    two.take_own();
    ping(&two, &mut one);
    one.on_answer(2, "old:2");
    one.on_applied(roster(5, "new"));
    assert_eq!(one.locate(2, &on("new")), on("old"));
    assert!(
        one.proven_moves(false).is_empty(),
        "it would undo the update"
    );

    let mut restarted = node(2);
    ping(&one, &mut restarted);
    assert_eq!(restarted.take_own(), on("new"));
    ping(&restarted, &mut one);
    assert_eq!(one.route(2, "old:2"), "new:2");
}

#[test]
fn neither_a_replay_nor_a_lagging_peer_moves_a_node_back() {
    let (mut lagging, mut two) = (node(1), node(2));
    lagging.on_applied(roster(5, "between"));
    two.on_applied(roster(9, "old"));
    ping(&lagging, &mut two);
    assert_eq!(two.book.expected(2), Some(&on("old")));
    two.on_applied(roster(5, "between"));
    assert_eq!(two.take_own(), on("old"));
}

#[test]
fn a_move_is_proven_only_by_an_answer_at_its_address() {
    let (mut one, mut two) = (node(1), moved());
    two.take_own();
    for (address, proven) in [("old:2", 0), ("new:2", 1)] {
        ping(&two, &mut one);
        one.on_found(2, address);
        ping(&one, &mut two);
        assert_eq!(one.proven_moves(false).len(), proven);
        assert_eq!(two.proven_moves(false).len(), proven);
    }
    one.on_applied(roster(5, "later"));
    assert!(one.proven_moves(false).is_empty());
}

#[test]
fn a_move_outlasts_other_changes_of_the_membership_and_a_restart() {
    let mut two = moved();
    two.on_applied(roster(5, "old"));
    two.on_recovered(roster(5, "old"));
    assert_eq!(two.take_own(), on("new"));
}

#[test]
fn an_old_book_does_not_repeat_a_move_that_was_undone() {
    let [mut replayed, mut told, mut from_snapshot] = [moved(), moved(), moved()];
    let mut one = node(1);
    for directory in [&mut one, &mut replayed] {
        directory.on_applied(roster(5, "new"));
        directory.on_applied(roster(9, "old"));
    }
    ping(&one, &mut told);
    from_snapshot.on_recovered(roster(9, "old"));
    for mut two in [replayed, told, from_snapshot] {
        assert_eq!(two.take_own(), on("old"));
    }
}

#[test]
fn a_move_undoes_an_update_that_is_logged_but_not_yet_applied() {
    let mut two = node(2);
    two.book.plan_move(2, on("old"), &roster(5, "typo"));
    two.on_applied(roster(5, "typo"));
    assert_eq!(two.take_own(), on("old"));
}
