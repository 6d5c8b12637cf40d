//! Defines mutations of a real history, which imitate what a faulty cluster or guard could do. Each
//! mutation follows from the text of a promise in `guarantees.md`. Many also change the
//! neighbouring lines, as the real fault would.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::sample::{Grant, Kind, Sample, number};

const STRANGER: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE";
const LATER_INCARNATION: &str = "0fffffff-0000-7000-8000-000000000001";

fn unknown() -> Value {
    json!({"outcome": "unknown", "error": "timed out"})
}

fn refused(reason: &str) -> Value {
    json!({"outcome": "refused", "reason": reason, "epoch": null})
}

/// Picks a random grant that has the same term and leader as the grants before and after it.
fn amid_a_term<'a>(s: &'a Sample, random: &mut StdRng) -> Option<&'a Grant> {
    let first = random.random_range(..s.grants.len() - 2);
    let three = &s.grants[first..first + 3];
    let position = |at: usize| &s.lines[three[at].answers[0]]["position"];
    let is_between = [0, 1].iter().all(|&at| {
        let (a, b) = (position(at), position(at + 1));
        (&a["term"], &a["leader"]) == (&b["term"], &b["leader"])
            && number(a, "index") < number(b, "index")
            && s.logged(&three[at], "incarnation") == s.logged(&three[at + 1], "incarnation")
    });
    is_between.then_some(&three[1])
}

/// Returns a write that was refused, and the first line that admits a newer holder of its scope.
fn late_write(s: &Sample, random: &mut StdRng) -> Option<(usize, usize)> {
    let late = s.any(&json!({"call": "write", "outcome": "refused"}), random)?;
    let rows = s.find(&json!({"event": "admitted", "scope": s.lines[late]["scope"]}));
    let own = rows
        .iter()
        .rposition(|at| s.lines[*at]["epoch"] == s.lines[late]["epoch"])?;
    Some((late, *rows.get(own + 1)?))
}

/// Returns two rows of one scope with different epochs, in their order.
fn rows(s: &Sample, random: &mut StdRng) -> Option<(usize, usize)> {
    let old = s.any(&json!({"event": "admitted"}), random)?;
    let new = s.any(
        &json!({"event": "admitted", "scope": s.lines[old]["scope"]}),
        random,
    )?;
    (old < new && s.lines[old]["epoch"] != s.lines[new]["epoch"]).then_some((old, new))
}

/// Returns a keepalive, and the next keepalive of its session, which follows within a second.
fn renewals(s: &Sample, random: &mut StdRng) -> Option<(usize, usize)> {
    let one = s.any(&json!({"call": "keepalive"}), random)?;
    let all = s.find(&json!({"call": "keepalive", "session": s.lines[one]["session"]}));
    let next = *all.iter().find(|at| **at > one)?;
    (s.at_us(next) < number(&s.lines[one], "sent_us") + 1_000_000).then_some((one, next))
}

/// Picks a handover in which the first holder releases the scope, and still renews its session
/// after the second holder's grant.
fn live_handover<'a>(s: &'a Sample, random: &mut StdRng) -> Option<(&'a Grant, &'a Grant)> {
    let (first, second) = s.handover(random)?;
    let renewals = s.find(&json!({"call": "keepalive", "session": s.logged(first, "session")}));
    let is_alive = *renewals.last()? > second.logged.max(second.answers[0]);
    (is_alive && !first.releases.is_empty()).then_some((first, second))
}

#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    ("P1", "the next holder gets the same epoch", |s, edit, random| {
        let (first, second) = s.handover(random)?;
        edit.renumber(second, first.epoch)
    }),
    ("P1", "the next holder gets a lower epoch", |s, edit, random| {
        let (first, second) = s.pair(random)?;
        edit.renumber(second, first.epoch - random.random_range(1..1_000))
    }),
    ("P1", "two successive epochs are swapped", |s, edit, random| {
        let (first, second) = s.pair(random)?;
        edit.renumber(first, second.epoch);
        edit.renumber(second, first.epoch)
    }),
    ("P1", "the log gives an epoch to two sessions, and one answer is unknown", |s, edit, random| {
        let (first, second) = s.handover(random)?;
        edit.renumber(second, first.epoch);
        edit.answer([first, second].choose(random)?, &unknown())
    }),
    ("P1", "the log gives an epoch to two sessions, and both answers are unknown", |s, edit, random| {
        let (first, second) = s.handover(random)?;
        edit.renumber(second, first.epoch);
        edit.answer(first, &unknown());
        edit.answer(second, &unknown())
    }),
    ("P1", "the log's epoch falls, and the answer is unknown", |s, edit, random| {
        let (first, second) = s.pair(random)?;
        edit.renumber(second, first.epoch - 1);
        edit.answer(second, &unknown())
    }),
    ("P1", "the log grants an epoch to its session again", |s, edit, random| {
        let grant = s.grant(random)?;
        let index = s.logged(grant, "index").as_u64()? + 1;
        edit.copy(grant.logged, grant.logged, &json!({"index": index}))
    }),
    ("P1", "the log also gives an epoch to a session without calls", |s, edit, random| {
        let grant = s.grant(random)?;
        edit.copy(grant.logged, grant.logged, &json!({"session": STRANGER}))
    }),
    ("P1", "a second session is answered with the same grant", |s, edit, random| {
        let (first, second) = s.handover(random)?;
        let other = json!({"session": s.logged(second, "session"), "request_id": 1_000_000});
        edit.copy(first.answers[0], first.answers[0], &other)
    }),
    ("P1", "a second request is answered with the same grant", |s, edit, random| {
        let answer = s.grant(random)?.answers[0];
        edit.copy(answer, answer, &json!({"request_id": 1_000_000}))
    }),
    ("P1", "after a rollback, an epoch is issued again", |s, edit, random| {
        let rollback = *s.find(&json!({"event": "rolled_back"})).first()?;
        let (before, after) = (s.grant(random)?, s.grant(random)?);
        let is_same = s.logged(before, "scope") == s.logged(after, "scope");
        (is_same && before.logged < rollback && rollback < after.logged).then_some(())?;
        edit.renumber(after, before.epoch);
        edit.answer(after, &unknown())
    }),
    ("P1", "the incarnation falls", |s, edit, random| {
        let (first, _) = s.pair(random)?;
        edit.set(&first.all, &json!({"incarnation": LATER_INCARNATION}))
    }),
    ("P1", "another session expires with the epoch", |s, edit, random| {
        edit.set(&[s.any(&json!({"kind": "expired"}), random)?], &json!({"session": STRANGER}))
    }),

    ("P2", "an answered grant is not in the log", |s, edit, random| {
        edit.remove(&[s.grant(random)?.logged])
    }),
    ("P2", "the client gets another epoch than the log has", |s, edit, random| {
        let grant = s.grant(random)?;
        edit.renumber(grant, grant.epoch + 1);
        edit.set(&[grant.logged], &json!({"epoch": grant.epoch}))
    }),
    ("P2", "the log has the grant for another scope", |s, edit, random| {
        edit.set(&[s.grant(random)?.logged], &json!({"scope": "drill/other"}))
    }),
    ("P2", "the log has the grant for another session", |s, edit, random| {
        let (first, second) = s.handover(random)?;
        edit.set(&[first.logged], &json!({"session": s.logged(second, "session")}))
    }),
    ("P2", "an answer names an entry beyond the end of the log", |s, edit, random| {
        let grant = s.grant(random)?;
        edit.remove(&[grant.logged]);
        edit.shift(&grant.answers, "index", 1_000_000)
    }),
    ("P2", "an answer names an incarnation that has no log", |s, edit, random| {
        let grant = s.grant(random)?;
        edit.remove(&[grant.logged]);
        edit.set(&grant.answers, &json!({"incarnation": LATER_INCARNATION}))
    }),
    ("P2", "a session releases an epoch that was never granted", |s, edit, random| {
        let grant = s.grant(random).filter(|it| !it.releases.is_empty())?;
        (s.lines[grant.releases[0]]["outcome"] == "ok").then_some(())?;
        edit.remove(&grant.answers);
        edit.remove(&[grant.logged])
    }),
    ("P2", "a kept scope is free", |s, edit, random| {
        edit.set(&[s.any(&json!({"event": "kept"}), random)?], &json!({"found": null}))
    }),
    ("P2", "a kept scope is held at another epoch", |s, edit, random| {
        let kept = s.any(&json!({"event": "kept"}), random)?;
        edit.set(&[kept], &json!({"found": number(&s.lines[kept], "epoch") + 1}))
    }),
    ("P2", "a kept grant was never made", |s, edit, random| {
        let kept = s.any(&json!({"event": "kept"}), random)?;
        let epoch = number(&s.lines[kept], "epoch") + 1;
        edit.set(&[kept], &json!({"epoch": epoch, "found": epoch}))
    }),
    ("P2", "a barrier has an epoch that was never granted", |s, edit, random| {
        let row = s.any(&json!({"event": "admitted"}), random)?;
        let epoch = s.grants.last()?.epoch + random.random_range(1..1_000);
        edit.copy(row, s.lines.len() - 2, &json!({"kind": "barrier", "epoch": epoch}))
    }),

    ("P3", "a retry gets the next epoch", |s, edit, random| {
        let (grant, _) = s.pair(random)?;
        let (after, next) = (grant.logged.max(grant.answers[0]), json!({"epoch": grant.epoch + 1}));
        edit.copy(grant.answers[0], after, &next);
        edit.copy(grant.logged, after, &next)
    }),
    ("P3", "a spent request id is granted again", |s, edit, random| {
        let (first, second) = (s.grant(random)?, s.grant(random)?);
        let is_same = s.logged(first, "session") == s.logged(second, "session");
        (is_same && first.logged < second.logged).then_some(())?;
        edit.set(&second.answers, &json!({"request_id": s.lines[first.answers[0]]["request_id"]}))
    }),
    // If the session has a refused request that may have been granted late, the checker attributes
    // the extra grant to that request. It then reports an early loss (P6) instead of P3.
    ("P3|P6", "a request is granted twice, and one answer is lost", |s, edit, random| {
        let (grant, _) = live_handover(s, random)?;
        edit.copy(grant.logged, grant.logged, &json!({"epoch": grant.epoch + 1}))
    }),
    ("P3|P6", "a request with an unknown outcome is granted twice", |s, edit, random| {
        let (grant, _) = live_handover(s, random)?;
        edit.answer(grant, &unknown());
        edit.copy(grant.logged, grant.logged, &json!({"epoch": grant.epoch + 1}))
    }),
    ("P3|P6", "a request that was refused is granted", |s, edit, random| {
        edit.answer(live_handover(s, random)?.0, &refused("SCOPE_HELD"))
    }),
    ("P3", "a request that had no effect is granted", |s, edit, random| {
        let grant = s.grant(random).filter(|it| s.next(it).is_none() && it.releases.is_empty())?;
        edit.answer(grant, &json!({"outcome": "failed", "error": "no connection"}))
    }),
    ("P3", "the log grants to a session that asked for nothing", |s, edit, random| {
        let (grant, _) = s.pair(random)?;
        edit.copy(grant.logged, grant.logged, &json!({"epoch": grant.epoch + 1, "session": STRANGER}))
    }),
    ("P3", "a grant is in the log before its request is sent", |s, edit, random| {
        let grant = s.grant(random).filter(|it| it.answers.len() == 1)?;
        let (answer, seen_us) = (grant.answers[0], s.at_us(grant.logged));
        (grant.releases.is_empty() && s.at_us(answer) > seen_us).then_some(())?;
        edit.set(&[answer], &json!({"sent_us": seen_us + 1}))
    }),

    ("P4", "a certificate does not verify", |s, edit, random| {
        edit.set(&s.grant(random)?.answers[..1], &json!({"certificate_fault": "unknown key"}))
    }),
    ("P4", "a certificate names a neighbouring entry", |s, edit, random| {
        edit.shift(&s.grant(random)?.answers, "index", *[-1, 1].choose(random)?)
    }),
    ("P4", "the grant is in another entry", |s, edit, random| {
        let grant = s.grant(random)?;
        edit.set(&[grant.logged], &json!({"index": s.logged(grant, "index").as_u64()? + 1}))
    }),
    ("P4", "a certificate names another term", |s, edit, random| {
        edit.shift(&amid_a_term(s, random)?.answers, "term", *[-1, 1].choose(random)?)
    }),
    ("P4", "a certificate names another leader", |s, edit, random| {
        edit.shift(&amid_a_term(s, random)?.answers, "leader", *[-1, 1].choose(random)?)
    }),
    ("P4", "a certificate names another group", |s, edit, random| {
        edit.shift(&s.grant(random)?.answers, "group", 1)
    }),
    ("P4", "a retry's certificate names another command", |s, edit, random| {
        edit.shift(s.grant(random)?.answers.get(1..2)?, "offset", 1)
    }),

    ("P5", "an old epoch is admitted after a new one", |s, edit, random| {
        let (old, new) = rows(s, random)?;
        let after = random.random_range(new..s.lines.len() - 1);
        let kind = *["write", "barrier"].choose(random)?;
        edit.copy(old, after, &json!({"kind": kind}))
    }),
    ("P5", "two writes take effect in the wrong order", |s, edit, random| {
        let (old, new) = rows(s, random)?;
        edit.remove(&[old]);
        edit.copy(old, new, &json!({}))
    }),
    ("P5", "a late write succeeds, and leaves no row", |s, edit, random| {
        edit.set(&[late_write(s, random)?.0], &json!({"outcome": "ok", "reason": null}))
    }),
    ("P5", "a late write succeeds, and its row is listed early", |s, edit, random| {
        let (late, new) = late_write(s, random)?;
        (number(&s.lines[late], "sent_us") > s.at_us(new)).then_some(())?;
        let own = s.find(&json!({"event": "admitted", "epoch": s.lines[late]["epoch"]}))[0];
        edit.copy(own, own, &json!({}));
        edit.set(&[late], &json!({"outcome": "ok", "reason": null}))
    }),
    ("P5", "a late write is refused, and takes effect under another name", |s, edit, random| {
        let (late, new) = late_write(s, random)?;
        let own = s.find(&json!({"event": "admitted", "epoch": s.lines[late]["epoch"]}))[0];
        edit.copy(own, late.max(new), &json!({"resource": "a copy"}))
    }),

    ("P6", "a keepalive finds its session expired", |s, edit, random| {
        edit.set(&[renewals(s, random)?.1], &refused("SESSION_EXPIRED"))
    }),
    ("P6", "an acquire finds its session expired", |s, edit, random| {
        let (grant, _) = live_handover(s, random)?;
        edit.copy(grant.answers[0], grant.answers[0], &refused("SESSION_EXPIRED"))
    }),
    ("P6", "the log expires a session that renews", |s, edit, random| {
        let (grant, _) = live_handover(s, random)?;
        edit.copy(grant.logged, grant.logged, &json!({"kind": "expired"}))
    }),
    ("P6", "a dead session expires too soon", |s, edit, random| {
        let expiry = s.any(&json!({"kind": "expired"}), random)?;
        let open = *s.find(&json!({"call": "open", "session": s.lines[expiry]["session"]})).first()?;
        let end_us = number(&s.lines[open], "sent_us") + number(&s.lines[open], "ttl_ms") * 1_000;
        let after = random.random_range(open..expiry);
        (s.at_us(after) + 2_000 < end_us).then_some(())?;
        edit.remove(&[expiry]);
        edit.copy(expiry, after, &json!({}))
    }),
    ("P6", "a keepalive is acknowledged after the expiry", |s, edit, random| {
        let expiry = s.any(&json!({"kind": "expired"}), random)?;
        let after = random.random_range(expiry..s.lines.len() - 1);
        let session = json!({"session": s.lines[expiry]["session"]});
        edit.copy(renewals(s, random)?.0, after, &session)
    }),
    ("P6", "a session expires early, after a close that had no effect", |s, edit, random| {
        let (one, next) = renewals(s, random)?;
        edit.copy(one, one, &json!({"call": "close", "outcome": "failed", "error": "no connection"}));
        edit.set(&[next], &refused("SESSION_EXPIRED"))
    }),
    ("P6", "a scope is granted while a live session holds it", |s, edit, random| {
        edit.remove(&live_handover(s, random)?.0.releases)
    }),
    ("P6", "a scope is granted before its holder releases it", |s, edit, random| {
        let (first, second) = live_handover(s, random)?;
        edit.remove(&first.releases);
        edit.copy(first.releases[0], second.logged.max(second.answers[0]), &json!({}))
    }),
    ("P6", "a retry finds a held grant superseded", |s, edit, random| {
        let (grant, _) = live_handover(s, random)?;
        (number(&s.lines[grant.releases[0]], "sent_us") > s.at_us(grant.answers[0])).then_some(())?;
        edit.copy(grant.answers[0], grant.answers[0], &refused("EPOCH_SUPERSEDED"))
    }),
];
