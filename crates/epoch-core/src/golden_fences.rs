//! Golden vectors for stored fences, in `fences.json`. `golden.rs` says how to rewrite them.

use serde_json::{Value, json};

use crate::golden::rewritten;
use crate::testing::*;
use crate::{
    Advance, FENCE_TEXT_BYTES, Fence, FenceText, GrantHash, Holder, ProposedWrite, Refusal, Scope,
    Verdict, admit, admit_barrier, decide, decide_advance,
};

/// An epoch of 16 digits. A store that keeps 15 digits merges it with its neighbours.
const EPOCH: u64 = 1_809_638_000_000_001;

fn fences() -> Vec<(&'static str, Fence)> {
    let changed = |change: fn(&mut Fence)| {
        let mut fence = fence(EPOCH, "writer-b");
        change(&mut fence);
        fence
    };
    let in_incarnation = |number, epoch| Fence {
        incarnation: incarnation(number),
        ..fence(epoch, "writer-b")
    };
    let other_holder = |fence: &mut Fence| {
        fence.grant.as_mut().unwrap().holder = Holder::parse("agents/\u{fc}ber \"b\"").unwrap();
    };
    let other_grant = |fence: &mut Fence| fence.grant.as_mut().unwrap().hash = GrantHash([1; 32]);
    vec![
        ("held", changed(|_| {})),
        ("short epoch", fence(42, "writer-a")),
        ("next epoch", fence(EPOCH + 1, "writer-c")),
        ("revoked", holderless(EPOCH + 2)),
        ("other position", changed(|at| at.position.offset += 1)),
        ("other holder", changed(other_holder)),
        ("other grant", changed(other_grant)),
        ("no holder", changed(|fence| fence.grant = None)),
        ("earlier incarnation", in_incarnation(0, EPOCH + 9)),
        ("later incarnation", in_incarnation(0xab, 1)),
    ]
}

fn certificates() -> Value {
    let vector = |(name, fence): (&str, Fence)| {
        let text = FenceText::from(&fence).to_string();
        assert_eq!(text.len(), FENCE_TEXT_BYTES);
        assert_eq!(text.parse(), Ok(FenceText::from(&fence)));
        let claims = claims_of(fence);
        let token = signing_key(1).sign(&claims).unwrap();
        let claims: Value = serde_json::from_str(&claims.to_json()).unwrap();
        json!({ "name": name, "token": token, "claims": claims, "text": text })
    };
    fences().into_iter().map(vector).collect()
}

/// Returns the verdicts on a write and on a barrier, after checking that `decide` agrees.
fn verdicts(presented: &Fence, fence: Option<&Fence>) -> [&'static str; 2] {
    let scope = &scope();
    let certificate = &certificate(presented.clone());
    let stored = fence.map(FenceText::from);
    let admitted = Ok(FenceText::from(presented));
    let decision = decide(&ProposedWrite {
        scope,
        fence,
        certificate,
        intent: None,
        recorded: None,
        expected_revision: None,
        revision: 0,
    });
    let write = match decision.verdict {
        Verdict::Refuse(refusal) => Err(refusal),
        Verdict::Admit | Verdict::Replay(_) => admitted.clone(),
    };
    let barrier = match decide_advance(scope, fence, certificate) {
        Advance::Refuse(refusal) => Err(refusal),
        Advance::Raise(_) | Advance::Unchanged => admitted,
    };
    assert_eq!(admit(scope, stored.as_ref(), certificate), write);
    assert_eq!(admit_barrier(scope, stored.as_ref(), certificate), barrier);
    [write, barrier].map(|result| result.map_or_else(|why| why.reason().as_str(), |_| "admitted"))
}

/// Returns one row for each certificate against no fence, and against each certificate's fence.
fn rows() -> Vec<Value> {
    let fences = fences();
    let mut rows = Vec::new();
    for (name, presented) in &fences {
        for stored in fences.iter().map(Some).chain([None]) {
            let [write, barrier] = verdicts(presented, stored.map(|(_, fence)| fence));
            let stored = stored.map(|(name, _)| name);
            let row =
                json!({ "presented": name, "stored": stored, "write": write, "barrier": barrier });
            rows.push(row);
        }
    }
    rows
}

fn damaged_texts() -> Value {
    let text = FenceText::from(&fence(EPOCH, "writer-b")).to_string();
    let epoch = |other| text.replace(&EPOCH.to_string(), other);
    let cut = |len| text.chars().take(len).collect::<String>();
    let vectors = [
        ("cut by one", cut(85)),
        ("cut to 64", cut(64)),
        ("no owner", cut(53)),
        ("one more digit", format!("{text}0")),
        ("one more part", format!("{text}:")),
        ("padded", format!("{text}  ")),
        ("leading space", format!(" {text}")),
        ("line feed", format!("{text}\n")),
        ("zero byte", format!("{text}\0")),
        ("quoted", format!("\"{text}\"")),
        ("upper case", text.to_uppercase()),
        ("upper case incarnation", text.replacen('f', "F", 1)),
        ("no hyphens", text.replace('-', "")),
        ("owner not hex", format!("{}g", cut(85))),
        ("epoch not padded", epoch("42")),
        ("epoch with sign", epoch("+000000000000042")),
        ("epoch as float", epoch("1.8096380000e+15")),
        ("epoch in other digits", epoch("000000000000004\u{662}")),
        ("epoch zero", epoch("0000000000000000")),
        ("epoch 2^53", epoch("9007199254740992")),
        ("only the epoch", EPOCH.to_string()),
        ("null as text", "null".to_owned()),
        ("space", " ".to_owned()),
    ];
    let vector = |(name, text): &(&str, String)| {
        text.parse::<FenceText>().unwrap_err();
        json!({ "name": name, "text": text })
    };
    vectors.iter().map(vector).collect()
}

#[test]
fn golden_fences_are_what_this_code_stores_admits_and_refuses() {
    let document = json!({
        "about": "Stored fences for resources in any language. The tokens verify with jwks.json. \
                  A verdict names two certificates: the presented one, and the one whose text is \
                  stored. If it is admitted, the presented one's text is the new fence. A damaged \
                  text is an error, and not a refusal.",
        "cluster": cluster(),
        "now_ms": NOW_MS,
        "scope": scope().as_str(),
        "certificates": certificates(),
        "verdicts": rows(),
        "damaged": damaged_texts(),
    });
    let document = format!("{document:#}\n");
    if !rewritten("fences.json", &document) {
        assert_eq!(include_str!("../../../tests/golden/fences.json"), document);
    }
}

#[test]
fn a_certificate_of_another_scope_is_not_admitted() {
    let other = Scope::parse("reports/Research-note").unwrap();
    let certificate = certificate(fence(42, "writer-b"));
    for rule in [admit, admit_barrier] {
        assert_err!(
            rule(&other, None, &certificate),
            Refusal::ScopeDiffers { .. }
        );
    }
}
