//! Valid inputs of each kind, and a few that are nearly valid.

mod history;
mod requests;

use std::num::NonZeroU64;

use epoch_core::{
    BundleKey, Epoch, GrantHandle, OpenId, Principal, RequestId, RootKey, Scope, SessionId,
    SignedBundle, Statement, StatementKind, TextKind, Validity,
};
use epoch_fuzz::world::{
    self, HOLDER, METHOD, NOW_S, ROOT, URL, cluster, forged, holder, incarnation, key, key_set,
    pin, signed_by, trust,
};
use epochd_machine::commands::{
    Acquire, AcquireMany, AddToken, Close, GrantPermission, Open, PutBundle, Release, RetireKey,
    RotateKeys, Transfer, TransferLeader, WriteRecord,
};
use epochd_machine::{
    Batch, Command, GrantTerms, IntentDigest, Leadership, LockDelay, Metadata, Permission, Prefix,
    Scopes, TokenHash, TokenLabel, Ttl, Value, Verbs, Wait, Wanted, WantedRef,
};
use serde_json::json;
use uuid::Uuid;

const ADDRESS_FILE: &str = r#"{"format":1,"incarnation":"0199c82c-c000-7000-8000-000000000002","book":{
"records":{"1":{"addresses":{"client":"a:1","peer":"a:2","admin":"a:3"},"since":7}},
"moves":{"1":{"addresses":{"client":"b:1","peer":"b:2","admin":"b:3"},"after":9}}}}"#;

const JOIN_TOKEN: &str = r#"{"cluster_id":"0199c82c-c000-4000-8000-000000000001",
"incarnation":"0199c82c-c000-7000-8000-000000000002","node":4,"nodes":{
"4":{"client":"peer-cas","peer":"old new","admin":"old"},
"4":{"client":"a:1","peer":"a:2","admin":"a:3"}}}"#;

/// A target, the name of the file, and its content.
type Sample = (&'static str, String, Vec<u8>);

fn sample(target: &'static str, name: &str, content: impl AsRef<[u8]>) -> Sample {
    (target, name.to_owned(), content.as_ref().to_vec())
}

fn handles() -> [Sample; 3] {
    let session = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.42.0";
    let full = format!(
        r#"{{"session_id":"{session}","scope":"a/b","epoch":42,"audience":["db"],"signatures":2}}"#
    );
    let twice = full.replace("signatures", "epoch");
    let scope = Scope::parse("a").unwrap();
    let epoch = Epoch::new(1).unwrap();
    let plain = GrantHandle::new(session.parse().unwrap(), scope, epoch, Vec::new(), 1);
    [
        sample("grant_handle", "valid-text", format!("\u{feff}{plain}\r\n")),
        sample("grant_handle", "valid-json", full),
        sample("grant_handle", "refused-epoch-twice", twice),
    ]
}

fn fence_texts() -> [Sample; 2] {
    let text = |epoch| {
        format!("0199c82c-c000-7000-8000-000000000002:{epoch}:00112233445566778899aabbccddeeff")
    };
    [
        sample("fence_text", "valid-padded", text("0000000000000042")),
        sample("fence_text", "refused-signed", text("+000000000000042")),
    ]
}

pub(crate) fn all() -> Vec<Sample> {
    let mut all = certificates();
    all.extend(bundles());
    all.extend(statements());
    all.extend(proofs());
    all.extend(files());
    all.extend(fences());
    all.extend(fence_texts());
    all.extend(handles());
    let cluster = Uuid::from_u128(1);
    let incarnation = Uuid::from_u128(2);
    let name = epoch_proto::ClusterName {
        cluster: epoch_core::ClusterId(cluster),
        incarnation: epoch_core::Incarnation(incarnation),
    };
    let backup = |time| format!("epochd-{time}-{}.backup", world::incarnation());
    all.extend([
        sample("address_file", "valid-moved", ADDRESS_FILE),
        sample("backup_name", "valid-noon", backup("20260131T120000Z")),
        sample("backup_name", "refused-leap", backup("20261231T235960Z")),
        sample("join_token", "valid-with-cas", JOIN_TOKEN),
        sample("enrolment", "valid-node", "a:1,a:2,[::1]:3"),
        sample(
            "enrolment",
            "valid-request",
            r#"{"describe":{"client":"a:1","others":null}}"#,
        ),
        sample(
            "enrolment",
            "valid-ticket",
            format!("epochd-ticket-{}", "A".repeat(86)),
        ),
        sample(
            "enrolment",
            "valid-peer-cas",
            r#"{"deliver":{"challenge":"c","delivery":{"peer_cas":"pem"}}}"#,
        ),
        sample("enrolment", "refused-three-nodes", "a:1,b:1,c:1"),
        sample("cluster_name", "valid-header", name.to_string()),
        sample("cluster_name", "refused-half", cluster.to_string()),
        sample(
            "peer_message",
            "valid-append",
            b"\x07\x02\x01\0\x01\x07\x02\x09\x01\x03EPB\0",
        ),
        sample(
            "peer_message",
            "refused-cut",
            b"\x07\x02\x01\0\x01\x07\x02\x09\x01\x03EP",
        ),
        sample("text_file", "valid-utf16", b"\xff\xfeo\0k\0\r\0\n\0"),
        sample("text_file", "refused-surrogate", b"\xfe\xff\xd8\0\0k"),
        sample(
            "database_url",
            "valid-hosts",
            "postgresql://u:p@a:1,[::1]:2/db?sslmode=require",
        ),
        sample(
            "database_url",
            "refused-ports",
            "postgresql:///db?host=a,b,c&port=1,2",
        ),
        sample(
            "identity",
            "valid-jwt",
            "eyJhbGciOiJSUzI1NiJ9.eyJleHAiOjF9.AA",
        ),
        sample(
            "identity",
            "refused-none",
            "eyJhbGciOiJub25lIn0.eyJleHAiOjF9.",
        ),
        sample(
            "identity",
            "valid-keys",
            r#"{"keys":[{"kty":"EC","crv":"P-256","x":"AQ","y":"Ag"},{"kty":"RSA","n":"AQ"}]}"#,
        ),
        sample(
            "identity",
            "refused-rule",
            "r:{a}/{/b/0}*\n{\"a\":1,\"b\":[\"c\"]}",
        ),
        sample("gateway", "valid-answer", "http1 201\nlocation:/a\n\nbody"),
    ]);
    all.push(git_fence());
    all.extend(pins());
    all.extend(scope_sets());
    all.extend(batches());
    all.extend(history::all());
    all.extend(requests::all());
    all
}

/// Returns an input that `world::text` signs with the keys in `signers`.
fn unsigned(signers: &str, payload: &str) -> String {
    format!("!{signers}\n{payload}")
}

fn header(typ: &str, number: u8) -> String {
    let kid = key(number).id();
    format!(r#"{{"kid":"{kid}","typ":"{typ}","alg":"EdDSA"}}"#)
}

fn certificates() -> Vec<Sample> {
    let plain = world::claims(false).to_json();
    let bound = world::claims(true).to_json();
    let named = plain.replacen('{', r#"{"aud":["reports","files"],"#, 1);
    let by = |numbers: &[u8]| signed_by(TextKind::Certificate, numbers, &plain).unwrap();
    let of = |own: u8| unsigned(&format!("{own}{}", header("epoch+jwt", own)), &plain);
    vec![
        sample("certificate", "valid-text", by(&[1])),
        sample("certificate", "valid-claims", unsigned("2", &plain)),
        sample("certificate", "valid-bound", unsigned("3", &bound)),
        sample("certificate", "valid-audiences", unsigned("1", &named)),
        sample("certificate", "valid-header", of(1)),
        sample("certificate", "refused-root", unsigned("9", &plain)),
        sample("certificate", "refused-header", unsigned("1{}", &plain)),
        sample("quorum_certificate", "valid-text", by(&[1, 3])),
        sample(
            "quorum_certificate",
            "valid-claims",
            unsigned("321", &bound),
        ),
        sample("quorum_certificate", "refused-one", by(&[2])),
        sample("quorum_certificate", "refused-root", unsigned("19", &plain)),
        sample(
            "quorum_certificate",
            "refused-twice",
            [by(&[1]), by(&[1])].join(","),
        ),
    ]
}

fn bundles() -> Vec<Sample> {
    let first = world::bundle();
    let more = BundleKey {
        node: 2,
        key: key(4).verifying_key().clone(),
        since_s: NOW_S + 60,
    };
    let keys = [first.keys(), &[more]].concat();
    let second = first.next(NOW_S + 60, keys).unwrap();
    let first = first.to_json();
    let second = second.to_json();
    let text = |numbers: &[u8], payload| signed_by(TextKind::Bundle, numbers, payload).unwrap();
    let chain = [text(&[ROOT], &first), text(&[1, 3], &second)].join("\n\n");
    let payloads = [unsigned("9", &first), unsigned("23", &second)].join("\n\n");
    let few = [unsigned("9", &first), unsigned("2", &second)].join("\n\n");
    let offer = |own: u8, endorser| {
        let offer = key(own).offer(cluster(), incarnation(), 2, endorser);
        offer.unwrap().to_text().to_owned()
    };
    let payload =
        epoch_core::KeyOffer::payload(cluster(), incarnation(), 2, key(4).verifying_key());
    vec![
        sample("bundle", "valid-first", text(&[ROOT], &first)),
        sample("bundle", "valid-chain", chain),
        sample("bundle", "valid-payloads", payloads),
        sample("bundle", "refused-minority", few),
        sample("bundle", "refused-nodes", unsigned("123", &first)),
        sample("key_offer", "valid-text", offer(4, Some(&key(2)))),
        sample("key_offer", "valid-payload", unsigned("42", &payload)),
        sample("key_offer", "refused-unendorsed", offer(4, None)),
        sample("key_offer", "refused-another", unsigned("43", &payload)),
    ]
}

fn validity() -> Validity {
    Validity {
        issued_at_s: NOW_S,
        expires_at_s: NOW_S + 3_600,
        jti: "statement-1".to_owned(),
    }
}

fn statements() -> Vec<Sample> {
    let payload = |kind| {
        let statement = Statement::new(cluster(), validity(), kind).unwrap();
        statement.to_json()
    };
    let clock = payload(StatementKind::Clock);
    let future = payload(StatementKind::MaxFuture { seconds: 172_800 });
    let text = signed_by(TextKind::Statement, &[ROOT], &future).unwrap();
    vec![
        sample("statement", "valid-text", text),
        sample("statement", "valid-clock", unsigned("9", &clock)),
        sample("statement", "valid-future", unsigned("9", &future)),
        sample("statement", "refused-node", unsigned("1", &clock)),
    ]
}

fn proofs() -> Vec<Sample> {
    let (certificate, _) = world::bound();
    let proof = |at_s| holder().proof(METHOD, URL, certificate, at_s, "jti-1");
    let jwk = holder().public_jwk();
    let made = proof(NOW_S);
    let encoded = made.split('.').nth(1).unwrap();
    let payload = world::decoded(encoded);
    let header = json!({ "typ": "dpop+jwt", "alg": "EdDSA", "jwk": jwk });
    let another = URL.replace("https", "http");
    let elsewhere = payload.replace(URL, &another);
    let of = |payload: &str| unsigned(&format!("{HOLDER}{header}"), payload);
    vec![
        sample("proof", "valid-text", &made),
        sample("proof", "valid-payload", of(&payload)),
        sample("proof", "valid-key", jwk.to_string()),
        sample("proof", "refused-late", proof(NOW_S - 61)),
        sample("proof", "refused-elsewhere", of(&elsewhere)),
        sample("proof", "refused-text", forged(1, b"{}", b"{}")),
    ]
}

fn files() -> Vec<Sample> {
    let root = RootKey::from_seed(cluster(), incarnation(), &[ROOT; 32]).unwrap();
    let mut with_statement = trust();
    let kind = StatementKind::MaxFuture { seconds: 172_800 };
    let statement = root.sign_statement(validity(), kind).unwrap();
    let now_ms = NOW_S * 1_000;
    with_statement.adopt_statement(&statement, now_ms).unwrap();
    let next = world::bundle()
        .next(NOW_S + 60, world::bundle().keys().to_vec())
        .unwrap();
    let next = signed_by(TextKind::Bundle, &[1, 2], &next.to_json()).unwrap();
    let mut later = trust();
    later.adopt(&[SignedBundle::parse(&next).unwrap()]).unwrap();
    let nothing = epoch_core::Trust::new(pin()).to_json();
    let root = root.to_json().unwrap();
    vec![
        sample("stored_trust", "valid-first", trust().to_json()),
        sample("stored_trust", "valid-statement", with_statement.to_json()),
        sample("stored_trust", "valid-later", later.to_json()),
        sample("stored_trust", "valid-pin", &nothing),
        sample(
            "stored_trust",
            "refused-format",
            nothing.replace("trust-1", "trust-2"),
        ),
        sample("root_key", "valid-file", &root),
        sample(
            "root_key",
            "refused-format",
            root.replace(r#""format":1"#, r#""format":2"#),
        ),
        sample("key_set", "valid-jwks", key_set().to_jwks().to_string()),
        sample("key_set", "refused-empty", "{}"),
    ]
}

fn session() -> SessionId {
    SessionId {
        open_id: OpenId(Uuid::from_u128(7)),
        index: 300,
        offset: 2,
    }
}

fn batches() -> Vec<Sample> {
    let encoded = |commands| {
        let batch = Batch {
            leadership: Leadership { term: 4, node: 2 },
            wall_ms: Some(NOW_S * 1_000),
            commands,
        };
        batch.encoded().encode(epochd_machine::Format::FIRST)
    };
    let calls = encoded(commands_of_sessions());
    let pool = epoch_core::ScopeSet::parse(["pool/1", "pool/2"]).unwrap();
    let any_of = Command::Acquire(Acquire {
        wanted: WantedRef::Given(Wanted::Any(pool)),
        session: session(),
        request_id: RequestId::FIRST,
        terms: GrantTerms::default(),
        wait: Wait::from_ms(30_000).unwrap(),
        reissue: false,
    });
    vec![
        sample("batch", "valid-set", encoded(vec![any_of])),
        sample("batch", "valid-empty", encoded(Vec::new())),
        sample("batch", "valid-calls", &calls),
        sample("batch", "valid-operators", encoded(commands_of_operators())),
        sample("batch", "refused-cut", &calls[..calls.len() - 1]),
        sample(
            "batch",
            "refused-newer-format",
            [&calls[..3], &[9], &calls[4..]].concat(),
        ),
    ]
}

fn commands_of_sessions() -> Vec<Command> {
    let scope = || Scope::parse("reports/research-note").unwrap();
    let request_id = RequestId::new(9).unwrap();
    let epoch = Epoch::new(1 << 50).unwrap();
    let terms = || GrantTerms {
        lock_delay: LockDelay::from_ms(1_000).unwrap(),
        metadata: Metadata::new("run 7").unwrap(),
    };
    let value = Value::new(b"draft").unwrap();
    let intent = epoch_core::IntentId::parse("intent").unwrap();
    vec![
        Command::Open(Open {
            open_id: OpenId(Uuid::from_u128(7)),
            holder: epoch_core::Holder::parse("agent-a").unwrap(),
            ttl: Ttl::from_ms(10_000).unwrap(),
            stall_limit: Some(Ttl::from_ms(60_000).unwrap()),
            principal: Some(Principal::parse("agent-a").unwrap()),
            holder_key: Some([7; 32]),
            attempt: None,
        }),
        Command::Acquire(Acquire {
            wanted: scope().into(),
            session: session(),
            request_id,
            terms: terms(),
            wait: Wait::from_ms(30_000).unwrap(),
            reissue: true,
        }),
        Command::AcquireMany(AcquireMany {
            scopes: Scopes::new(vec![scope(), Scope::parse("a").unwrap()]).unwrap(),
            session: session(),
            request_id,
            terms: terms(),
        }),
        Command::WriteRecord(WriteRecord {
            scope: scope(),
            session: session(),
            epoch,
            expected_revision: Some(0),
            intent: Some(IntentDigest::of(&intent, Some(&value))),
            value: Some(value),
            is_call_id: false,
            ttl: None,
            request_id: None,
        }),
        Command::Transfer(Transfer {
            scope: scope(),
            session: session(),
            epoch,
            to: session().hash(),
        }),
        Command::Release(Release {
            scope: scope(),
            session: session(),
            epoch,
            unclaimed: false,
        }),
        Command::Close(Close {
            session: session(),
            stalled: false,
        }),
    ]
}

fn commands_of_operators() -> Vec<Command> {
    let root = || Some(Principal::parse("root").unwrap());
    let agent = || Principal::parse("agent-a").unwrap();
    let text = signed_by(TextKind::Bundle, &[ROOT], &world::bundle().to_json()).unwrap();
    let bundle = SignedBundle::parse(&text).unwrap();
    vec![
        Command::GrantPermission(GrantPermission {
            by: root(),
            permission: Permission {
                principal: agent(),
                prefix: Prefix::parse("reports/").unwrap(),
                verbs: Verbs::OF_FIRST_FORMAT,
            },
        }),
        Command::AddToken(AddToken {
            by: root(),
            principal: agent(),
            label: TokenLabel::parse("ci-1").unwrap(),
            hash: TokenHash([8; 32]),
            expires_ms: NonZeroU64::new(1_900_000_000_000),
        }),
        Command::PutBundle(PutBundle {
            by: root(),
            bundle: bundle.into(),
        }),
        Command::RotateKeys(RotateKeys {
            by: None,
            node: Some(2),
        }),
        Command::RetireKey(RetireKey {
            by: root(),
            kid: key(4).id(),
        }),
        Command::TransferLeader(TransferLeader {
            by: root(),
            node: 2,
        }),
    ]
}

fn fences() -> [Sample; 7] {
    let id = incarnation();
    let digest = "ab".repeat(32);
    let position = json!({"group": 0, "index": 1, "leader": 1, "offset": 0, "term": 1});
    let data = json!({"epoch": 7, "id": id, "incarnation": id});
    let pointer = json!({
        "objects": {"k": {"data": data, "revision": 1, "sha256": digest, "size": 3}},
        "sha256": digest,
        "state": {
            "cluster": id,
            "fence": {"epoch": 7, "incarnation": id, "position": position},
            "format": 3,
            "intents": [{"id": "i", "payload": digest, "revision": 1}],
            "revision": 1,
            "scope": "A/..",
        },
        "writes": [id],
    })
    .to_string();
    let older = json!([["cd".repeat(16), digest, 1, 2]]);
    let older = pointer.replace(r#"mat":3"#, &format!(r#"mat":4,"older_intents":{older}"#));
    let retention = r#"{"format":4,"intent_age_s":1,"floors":[]}"#;
    let push = "0014version=1\0atomic0000001000 ab refs/x00000005o0000";
    [
        sample("pointer", "valid-object", &pointer),
        sample("pointer", "valid-older-intents", older),
        sample(
            "pointer",
            "refused-format",
            pointer.replace(r#"mat":3"#, r#"mat":5"#),
        ),
        sample("retention", "valid-age", retention),
        sample("retention", "refused-zero", retention.replace('1', "0")),
        sample("proc_receive", "valid-push", push),
        sample("proc_receive", "refused-space", push.replace('/', " ")),
    ]
}

fn git_fence() -> Sample {
    let message = concat!(
        "s\n\nafter a s\ndetails 1 {}\nreplaced ID-9\ndates [1,{}]\n",
        r#"{"state":{"format":3,"scope":"a","cluster":"ID","fence":{"incarnation":"ID","epoch":7,"#,
        r#""position":{"group":0,"term":1,"leader":1,"index":1,"offset":0}},"#,
        r#""revision":1,"intents":[]},"refs":[],"id":"ID"}"#,
    );
    let id = Uuid::nil().to_string();
    sample("git_fence", "valid-tag", message.replace("ID", &id))
}

fn scope_sets() -> [Sample; 2] {
    [
        sample("scope_set", "valid-unsorted", "pool/\né2\nè1\né2"),
        sample("scope_set", "refused-empty", "pool/"),
    ]
}

fn pins() -> [Sample; 2] {
    let [old, new] = [1, 2].map(|number| epoch_core::Pin {
        root: epoch_core::VerifyingKey::new([number; 32]),
        ..pin()
    });
    [
        sample("pins", "valid-two", format!("{old}, {new}\r\n")),
        sample("pins", "refused-twice", format!("{old},{old}")),
    ]
}
