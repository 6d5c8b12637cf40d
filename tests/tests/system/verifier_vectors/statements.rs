//! Scenarios about the operator's statements.

use epoch_core::TextKind;

use super::scenario::Scenario;
use super::texts::{
    CLUSTER, DAY_S, Edit as _, NEXT_ROOT, NODES, NOW_MS, NOW_S, OTHER_CLUSTER, ROOT, SCOPE, bundle,
    claims, damaged, exception, pin, public, signed, terms, token,
};

pub(super) fn scenarios() -> Vec<Scenario> {
    vec![refusals(), effects()]
}

fn statement(signers: &[u8], payload: &str) -> String {
    signed(TextKind::Statement, signers, payload)
}

fn refusals() -> Scenario {
    let mut case = Scenario::pinned("a statement's content");
    let usual = exception();
    case.statement("by a node", &statement(&[1], &usual));
    case.statement("by the root and a node", &statement(&[ROOT, 1], &usual));
    case.statement("a wrong signature", &damaged(&statement(&[ROOT], &usual)));
    let clock = usual.set_text("kind", "clock");
    for (name, payload) in [
        ("no object", "[]".to_owned()),
        ("an unknown member", usual.set("more", 1)),
        ("an unknown kind", usual.set_text("kind", "more")),
        ("the clock", clock.without("seconds")),
        ("the clock, with seconds", clock),
        ("0 s", usual.set("seconds", 0)),
        ("over 366 days", usual.set("seconds", 366 * DAY_S + 1)),
        ("no jti", usual.set_text("jti", "")),
        ("another cluster", usual.replace(CLUSTER, OTHER_CLUSTER)),
        ("expired", usual.set("iat", NOW_S - 1).set("exp", NOW_S)),
        ("31 s ahead", usual.set("iat", NOW_S + 31)),
        ("30 s ahead", usual.set("iat", NOW_S + 30)),
    ] {
        case.statement(name, &statement(&[ROOT], &payload));
    }
    case
}

fn effects() -> Scenario {
    let pins = format!("{},{}", pin(ROOT), pin(NEXT_ROOT));
    let mut case = Scenario::new("a statement's effect", &pins, None, 1).with_first_bundle();
    let ahead = |seconds: u64| {
        let epoch = (NOW_S + seconds) * 1_000 * 1_024;
        token(&[1], claims().set("epoch", epoch))
    };
    let far = ahead(2 * DAY_S);
    case.token("without a statement", &far);
    let allowing = statement(&[ROOT], &exception());
    case.statement("two days", &allowing);
    case.statement("the same again", &allowing);
    case.chain("a new bundle", &[&bundle(&[ROOT], terms(2, &NODES[..1]))]);
    case.token("two days ahead", &far);
    case.token("further ahead", &ahead(2 * DAY_S + 1));
    case.token_for("before the statement's exp", &far, SCOPE, NOW_MS + 599_999);
    case.token_for("at the statement's exp", &far, SCOPE, NOW_MS + 600_000);
    // UTF-16 would sort these two ids the other way round.
    let brief = exception().set("seconds", 1);
    for jti in ["\u{1f600}", "\u{ff5e}"] {
        let text = statement(&[ROOT], &brief.set_text("jti", jti));
        case.statement(&format!("one second, with the jti {jti}"), &text);
    }
    case.token("the last statement counts", &far);
    case.token("the default bound stays", &ahead(DAY_S));
    let later = statement(&[ROOT], &exception().set("iat", NOW_S + 1));
    case.statement("a later one", &later);
    let new = terms(3, &NODES[..1]).set_text("root", &public(NEXT_ROOT));
    case.chain("a new root key", &[&bundle(&[NEXT_ROOT], new)]);
    case.token("the old root's statement is dropped", &far);
    case
}
