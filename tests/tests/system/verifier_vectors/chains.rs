//! Scenarios about pins, bundles and their chains.

use epoch_core::TextKind;

use super::scenario::Scenario;
use super::texts::{
    CLUSTER, DAY_S, Edit as _, NEXT_ROOT, NODES, NOW_S, OTHER_CLUSTER, ROOT, bundle, claims,
    damaged, encode, first_bundle, header, incarnation, key, part, pin, public, terms, token,
    with_signature,
};

pub(super) fn scenarios() -> Vec<Scenario> {
    let mut scenarios = vec![contents(), first(), successors(), history(), new_root()];
    scenarios.extend(pins());
    scenarios
}

fn pins() -> Vec<Scenario> {
    let old = pin(ROOT);
    let new = pin(NEXT_ROOT);
    let elsewhere = new.replace(CLUSTER, OTHER_CLUSTER);
    let many: Vec<_> = (0..65).map(pin).collect();
    [
        ("pasted pins", format!("\u{feff} {old} ,\r\n{new}\u{85}")),
        ("only a comma", ",".to_owned()),
        ("a padded pin", format!("{old}=")),
        ("upper case", old.replace(CLUSTER, &CLUSTER.to_uppercase())),
        ("a pin twice", format!("{old},{new},{old}")),
        ("two clusters", format!("{old},{elsewhere}")),
        ("65 pins", many.join(",")),
    ]
    .map(|(name, pins)| Scenario::new(name, &pins, None, 1))
    .into()
}

fn contents() -> Scenario {
    let mut case = Scenario::pinned("a bundle's content");
    let usual = terms(1, &NODES[..1]);
    for (member, number) in [
        ("sequence", 0),
        ("lifetime", 9),
        ("lifetime", 3_653 * DAY_S + 1),
        ("lifetime", 600),
        ("max_age", 0),
        ("max_age", DAY_S + 1),
        ("exp", NOW_S),
        ("node", 0),
        ("since", 1 << 53),
        ("more", 1),
    ] {
        let name = format!("{member} {number}");
        case.chain(&name, &[&bundle(&[ROOT], usual.set(member, number))]);
    }
    let own_nodes = |count| (1..=count).map(|n| (u64::from(n), n)).collect::<Vec<_>>();
    for (name, payload) in [
        ("no keys", terms(1, &[])),
        ("33 keys", terms(1, &own_nodes(33))),
        ("ten nodes", terms(1, &own_nodes(10))),
        ("a key twice", terms(1, &[(1, 1), (2, 1)])),
        ("the root as a node", terms(1, &[(1, ROOT)])),
        ("nodes out of order", terms(1, &[(2, 2), (1, 1)])),
        ("a member twice", usual.set("since", r#"0,"since":0"#)),
        ("a key's unknown member", usual.set("since", r#"0,"a":0"#)),
        ("4,097 bytes", format!("{usual:4097}")),
    ] {
        case.chain(name, &[&bundle(&[ROOT], payload)]);
    }
    let spaced = header(TextKind::Bundle, key(ROOT).id()).replace(',', ", ");
    case.chain(
        "an unusual header",
        &[&part(ROOT, &spaced, &encode(&usual))],
    );
    let short = with_signature(&bundle(&[ROOT], &usual), |bytes| bytes.truncate(63));
    case.chain("a short signature", &[&short]);
    // These two keys sort one way as bytes, and the other way as base64url.
    let mut pairs = (1..99).map(|number| [number, number + 1]);
    let bytes = |number| *key(number).verifying_key().as_bytes();
    let [one, other] = pairs
        .find(|&[one, other]| bytes(one) < bytes(other) && public(one) > public(other))
        .unwrap();
    for (name, keys) in [
        ("keys in the order of their text", [(1, other), (1, one)]),
        ("keys in the order of their bytes", [(1, one), (1, other)]),
    ] {
        case.chain(name, &[&bundle(&[ROOT], terms(1, &keys))]);
    }
    case
}

fn first() -> Scenario {
    let mut case = Scenario::pinned("the first bundle");
    let usual = terms(1, &NODES[..1]);
    case.chain("no bundle", &[]);
    case.chain("signed by its node", &[&bundle(&[1], &usual)]);
    case.chain("by the root and a node", &[&bundle(&[ROOT, 1], &usual)]);
    case.chain("a wrong signature", &[&damaged(&bundle(&[ROOT], &usual))]);
    let elsewhere = usual.replace(CLUSTER, OTHER_CLUSTER);
    case.chain("another cluster", &[&bundle(&[ROOT], elsewhere)]);
    let other = usual.set_text("root", &public(NEXT_ROOT));
    case.chain("another root", &[&bundle(&[NEXT_ROOT], other)]);
    let gap = bundle(&[1], terms(3, &NODES[..1]));
    case.chain(
        "a valid bundle and a gap",
        &[&bundle(&[ROOT], &usual), &gap],
    );
    case.token("nothing was adopted", &token(&[1], claims()));
    case
}

fn successors() -> Scenario {
    let mut case = Scenario::pinned("successors");
    let keys = terms(1, &[(1, 1), (2, 2), (2, 4)]).replace("\"since\":0}]", "\"since\":1}]");
    case.chain("two nodes with three keys", &[&bundle(&[ROOT], keys)]);
    let next = terms(2, &[(1, 5)]);
    case.chain("half of the nodes", &[&bundle(&[2, 4], &next)]);
    case.chain("its own new key", &[&bundle(&[1, 2, 5], &next)]);
    case.chain("a wrong signature", &[&damaged(&bundle(&[1, 2, 4], &next))]);
    let dated = |iat: u64| next.set("iat", iat).set("exp", iat + DAY_S);
    for (name, payload) in [
        ("a gap", next.set("sequence", 3)),
        ("a restore", next.set_text("incarnation", &incarnation(2))),
        ("another root", next.set_text("root", &public(NEXT_ROOT))),
        ("another lifetime", next.set("lifetime", DAY_S + 1)),
        ("another max_age", next.set("max_age", 601)),
        ("a later exp", next.set("exp", NOW_S + DAY_S + 1)),
        ("an earlier iat", dated(NOW_S - 1)),
        ("a later iat", dated(NOW_S + 1)),
    ] {
        case.chain(name, &[&bundle(&[1, 4], payload)]);
    }
    case.token("a retired key", &token(&[1], claims()));
    case.token("the new key", &token(&[5], claims()));
    case
}

fn history() -> Scenario {
    let mut case = Scenario::pinned("rollbacks, forks and a restore");
    let first = first_bundle();
    let payload = terms(2, &NODES[..1]);
    let second = bundle(&[1, 3], &payload);
    case.chain("two bundles", &[&first, &second]);
    case.chain("the same again", &[&first, &second]);
    case.chain("a rollback", &[&first]);
    let respelt = bundle(&[9], payload.replace(',', ", "));
    case.chain("the same content in another spelling", &[&respelt]);
    let fork = bundle(&[2], terms(2, &NODES[1..2]));
    case.chain("a fork", &[&fork]);
    case.chain("a made-up fork", &[&damaged(&fork)]);
    let ninth = bundle(&[ROOT], terms(9, &NODES[..1]).set("max_age", 1));
    case.chain("one bundle twice", &[&ninth, &ninth]);
    case.chain("the root skips numbers and changes terms", &[&ninth]);
    let restore = |payload: String| payload.set_text("incarnation", &incarnation(2));
    let restored = bundle(&[ROOT], restore(terms(1, &[(1, 6)])));
    case.chain("a restore", &[&restored]);
    case.chain("a node that the restore left behind", &[&ninth]);
    case.token("from before the restore", &token(&[1], claims()));
    case.token("from after the restore", &token(&[6], restore(claims())));
    case
}

fn new_root() -> Scenario {
    let pins = format!("{},{}", pin(ROOT), pin(NEXT_ROOT));
    let mut case = Scenario::new("a new root key", &pins, None, 1);
    let old = |sequence| bundle(&[ROOT], terms(sequence, &NODES[..1]));
    case.chain("under the old pin", &[&old(9)]);
    let new = terms(2, &[(1, 6)]).set_text("root", &public(NEXT_ROOT));
    case.chain("the old root signs for the new", &[&bundle(&[ROOT], &new)]);
    case.token("the old pin is in use", &token(&[1], claims()));
    case.chain(
        "a lower rank, under the new pin",
        &[&bundle(&[NEXT_ROOT], new)],
    );
    case.chain("the old pin is forgotten", &[&old(10)]);
    case.token("the old root's node", &token(&[1], claims()));
    case.token("the new root's node", &token(&[6], claims()));
    case
}
