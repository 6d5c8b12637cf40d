//! Signatures and certificates: the SQL accepts exactly what epoch-core accepts.

use anyhow::Result;
use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use epoch_core::{Reason, SignedBundle, Trust, Verifier};
use epoch_tests::{clock, wait};
use serde_json::{Value, json};

use super::{
    admit, certificate, claims, connect, first_bundle, guarded, header, jws, key, now_s, pin,
    refusal, signed,
};

const SCOPE: &str = "reports/é";
/// The order of the base point, little-endian.
const ORDER: [u8; 32] = [
    0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde, 0x14,
    0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
];

/// Returns the same signature with S replaced by S + L. The equation still holds, but RFC 8032
/// refuses the signature.
fn with_order_added(mut signature: [u8; 64]) -> [u8; 64] {
    let mut carry = 0;
    for (byte, order) in signature[32..].iter_mut().zip(ORDER) {
        [*byte, carry] = (u16::from(*byte) + u16::from(order) + u16::from(carry)).to_le_bytes();
    }
    signature
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn ed25519_agrees_with_the_library() -> Result<()> {
    let mut cases: Vec<([u8; 32], Vec<u8>, Vec<u8>)> = Vec::new();
    for seed in 10..16 {
        let public = *key(seed).verifying_key().as_bytes();
        for length in 0..8 {
            let message = vec![seed; length * 40];
            let good = key(seed).sign_bytes(&message);
            let mut changed = good;
            changed[length * 8 + 7] ^= 0x80 >> (seed - 10);
            let signatures = [&good[..], &changed, &with_order_added(good), &good[..63]];
            cases.extend(signatures.map(|s| (public, message.clone(), s.to_vec())));
        }
    }
    // Add points of small order, encodings that are not points (y = 2), and non-canonical encodings
    // (a sign bit with x = 0; y = p + 1).
    let point = |first, middle, last| {
        let mut bytes = [middle; 32];
        (bytes[0], bytes[31]) = (first, last);
        bytes
    };
    let odd = [
        (1, 0, 0),
        (0, 0, 0),
        (0xec, 0xff, 0x7f),
        (2, 0, 0),
        (1, 0, 0x80),
        (0xee, 0xff, 0x7f),
    ];
    let odd = odd.map(|(first, middle, last)| point(first, middle, last));
    for (public, r) in odd.iter().flat_map(|public| odd.map(|r| (*public, r))) {
        cases.push((public, b"message".to_vec(), [r, [0; 32]].concat()));
    }

    let postgres = guarded(&first_bundle(now_s())).await?;
    let owner = connect(&postgres.url("test", "db")).await?;
    let mut accepted = 0;
    for (n, (public, message, signature)) in cases.iter().enumerate() {
        let expected = UnparsedPublicKey::new(&ED25519, public).verify(message, signature);
        let verifies = async || {
            let sql = "SELECT epoch_guard.ed25519_verify($1, $2, $3)";
            let row = owner
                .query_one(sql, &[&&public[..], message, signature])
                .await;
            anyhow::Ok(row?.get::<_, bool>(0))
        };
        let store = "SELECT epoch_guard.store_comb($1)";
        owner.execute(store, &[&&public[..]]).await?;
        assert_eq!(
            verifies().await?,
            expected.is_ok(),
            "{public:?} {signature:?}"
        );
        // Also verify with half of the comb (the key's precomputed table) deleted. That is slow, so
        // do it only for every fifth case.
        if n % 5 == 0 {
            let damage = "BEGIN; DELETE FROM epoch_guard.comb_entry WHERE number >= 512";
            owner.batch_execute(damage).await?;
            assert_eq!(
                verifies().await?,
                expected.is_ok(),
                "{public:?} {signature:?}"
            );
            owner.batch_execute("ROLLBACK").await?;
        }
        accepted += usize::from(expected.is_ok());
    }
    assert!((48..cases.len() / 2).contains(&accepted), "{accepted}");
    Ok(())
}

/// Returns valid signatures over payloads that are odd or wrong. In the list of changes, `null`
/// removes a member.
fn odd_claims() -> Vec<String> {
    let (now, hash) = (now_s(), "A".repeat(43));
    let epoch_at = |seconds: u64| ((now + seconds) * 1_000) << 10;
    let incarnation = |n: u8| format!("018f4d1c-0000-7000-8000-00000000000{n}");
    let changes = json!({
        "/iss": [null, "epochd:018f4d1c-0000-7000-8000-00000000000b", 1],
        "/sub": [null, "", "a\n", "a\u{85}", "é".repeat(128), "é".repeat(129), 1],
        "/exp": [null, "9999999999", now - 5, now - 100, 1_u64 << 53, (1_u64 << 53) - 1],
        "/iat": [null, now + 20, now + 600, -1, 0],
        "/nbf": [now, now + 600, "1"],
        "/jti": [null, "", "x".repeat(64), "x".repeat(65), 1, 1.5],
        "/aud": ["db", ["db", "b"], ["b"], [], ["db", "db"], ["db", 1], [["db"]], {"db": 1}],
        "/cnf": [{"jkt": hash}, {"jkt": "x"}, {"jkt": hash, "jwk": 1}, {}, "x"],
        "/other": [{"a": [1.5, null]}],
        "/fence": [null, "x", [], 1],
        "/fence/epoch": [
            null, 0, -1, 1.5, "42", 1_u64 << 53, u64::MAX, [1], epoch_at(86_000), epoch_at(87_000),
        ],
        "/fence/scope": [null, "", "reports/e\u{301}", "Reports/é", "reports/", "a\0", 1],
        "/fence/grant": [null, "x", format!("{}B", &hash[1..]), 1],
        "/fence/incarnation": [null, incarnation(5).to_uppercase(), incarnation(4), incarnation(6)],
        "/fence/offset": [null, u32::MAX, 1_u64 << 32],
        "/fence/term": [null, "3"],
        "/fence/other": [1],
    });
    let mut tokens = Vec::new();
    for (path, values) in changes.as_object().expect("an object") {
        let (object, member) = path.rsplit_once('/').expect("a path");
        for value in values.as_array().expect("a list") {
            let mut claims = claims(SCOPE, 42);
            claims["iat"] = json!(now - 200);
            let object = claims.pointer_mut(object).and_then(Value::as_object_mut);
            let object = object.expect("an object");
            match value {
                Value::Null => object.remove(member),
                value => object.insert(member.to_owned(), value.clone()),
            };
            tokens.push(signed(&[1], "epoch+jwt", &claims));
        }
    }
    tokens
}

/// Returns valid signatures over texts that are odd or wrong, and valid texts with one character
/// changed.
fn odd_texts() -> Vec<String> {
    let (usual, payload) = (header(1, "epoch+jwt"), claims(SCOPE, 42).to_string());
    let deep = format!(r#"{{"a":{}{},"#, "[".repeat(200), "]".repeat(200));
    let mut texts = Vec::new();
    for (from, to) in [
        ("{", r#"{"jti":"2","#),
        ("{", r#"{"a":{"b":1,"\u0062":2},"#),
        ("{", r#"{"a":[{"b":1,"b":1}],"#),
        ("{", r#"{"":"","":"","#),
        ("{", " {\n"),
        ("{", "[{"),
        ("{", &deep),
        (":42,", r#":42,"epoch":43,"#),
        (":42,", ":42.0,"),
        (":42,", ":42e0,"),
        ("é", r"\u00e9"),
        ("é", r"\ud800"),
    ] {
        texts.push(jws(1, &usual, payload.replacen(from, to, 1).as_bytes()));
    }
    texts.extend([&b"\xff"[..], b"", b"null", b"[]"].map(|payload| jws(1, &usual, payload)));
    for (from, to) in [
        ("EdDSA", "none"),
        ("EdDSA", "HS256"),
        ("epoch+jwt", "epoch-bundle+jwt"),
        ("{", r#"{"jku":"x","#),
        ("{", r#"{"crit":["x"],"#),
        ("{", r#"{"alg":"none","#),
        ("{", "{ "),
    ] {
        texts.push(jws(1, &usual.replacen(from, to, 1), payload.as_bytes()));
    }
    let by = |seeds: &[u8]| signed(seeds, "epoch+jwt", &claims(SCOPE, 42));
    let quorums: [&[u8]; 7] = [
        &[1],
        &[1, 2],
        &[3, 4],
        &[1, 1],
        &[1, 9],
        &[9],
        &[super::ROOT],
    ];
    texts.extend(quorums.map(by));
    let good = by(&[1]);
    let other = signed(&[2], "epoch+jwt", &claims(SCOPE, 43));
    texts.extend([",", ".", "=", &format!(",{other}")].map(|end| format!("{good}{end}")));
    texts.extend(["", "..", "a.b.c", "é", &"a".repeat(1 << 20)].map(str::to_owned));
    // Count from the end, so as to include the last character, which has unused bits.
    for at in (0..good.len()).rev().step_by(23) {
        let mut bytes = good.clone().into_bytes();
        bytes[at] += 1;
        texts.push(String::from_utf8_lossy(&bytes).into_owned());
    }
    texts
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn certificates_are_judged_as_epoch_core_judges_them() -> Result<()> {
    let bundle = first_bundle(now_s());
    let postgres = guarded(&bundle).await?;
    let owner = connect(&postgres.url("test", "db")).await?;
    let mut trust = Trust::new(pin());
    trust.adopt(&[SignedBundle::parse(&bundle)?])?;
    let plain = Verifier::pinned(trust);
    let mut accepted = Vec::new();
    for (setting, verifier, make) in [
        ("'signatures', '1'", plain.clone(), odd_claims as fn() -> _),
        ("'signatures', '1'", plain.clone(), odd_texts),
        (
            "'signatures', '2'",
            plain.clone().with_signatures(2),
            odd_texts,
        ),
        ("'audience', 'db'", plain.with_audience("db"), odd_claims),
    ] {
        let mut count = 0;
        for token in make() {
            let begin = format!("BEGIN; SELECT epoch_guard.configure({setting})");
            owner.batch_execute(&begin).await?;
            let expected = match verifier.verify(&token, clock::unix_ms()) {
                Ok(certificate) if certificate.scope().as_str() == SCOPE => None,
                Ok(_other_scope) => Some(Reason::CertificateInvalid),
                Err(error) => Some(error.reason()),
            };
            let found = admit(&owner, &token, SCOPE).await?;
            assert_eq!(found, expected, "{setting}: {token:.2000}");
            count += u32::from(found.is_none());
            owner.batch_execute("ROLLBACK").await?;
        }
        accepted.push(count);
    }
    assert_eq!(accepted, [11, 6, 1, 2]);
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_certificate_is_verified_once_and_still_expires() -> Result<()> {
    let postgres = guarded(&first_bundle(now_s())).await?;
    let owner = connect(&postgres.url("test", "db")).await?;
    let count = "SELECT coalesce(pg_stat_get_xact_function_calls(
        'epoch_guard.ed25519_verify'::regproc), 0)";
    let (first, renewed) = (
        certificate("a", 1),
        signed(&[2], "epoch+jwt", &claims("a", 1)),
    );
    owner
        .batch_execute("SET track_functions = 'pl'; BEGIN")
        .await?;
    for (n, token) in [&first, &renewed].repeat(5).into_iter().enumerate() {
        let sql = "SELECT epoch_guard.admit($1, 'a'), epoch_guard.admit($1, 'a', $2),
            epoch_guard.advance($1, 'a')";
        owner.execute(sql, &[token, &n.to_string()]).await?;
    }
    assert_eq!(owner.query_one(count, &[]).await?.get::<_, i64>(0), 2);
    owner.batch_execute("COMMIT").await?;

    // A certificate is also accepted as a file may hold it, with a byte-order mark and a line end.
    assert_eq!(
        admit(&owner, &format!("\u{feff}{first}\r\n"), "a").await?,
        None
    );
    // A stricter setting also applies to certificates that the guard has verified before.
    let configure = async |setting| {
        let sql = format!("SELECT epoch_guard.configure({setting})");
        owner.batch_execute(&sql).await
    };
    let is_verified = async |token: &str, scope: &str| {
        let sql = "SELECT epoch_guard.is_verified($1, $2)";
        anyhow::Ok(
            owner
                .query_one(sql, &[&token, &scope])
                .await?
                .get::<_, bool>(0),
        )
    };
    assert!(is_verified(&first, "a").await?);
    assert!(!is_verified(&first, "b").await? && !is_verified("other", "a").await?);
    configure("'signatures', '2'").await?;
    assert!(!is_verified(&first, "a").await?);
    assert_eq!(
        admit(&owner, &first, "a").await?,
        Some(Reason::CertificateInvalid)
    );
    configure("'signatures', '1'").await?;

    configure("'skew', '0'").await?;
    let mut brief = claims("a", 2);
    brief["exp"] = json!(now_s() + 3);
    let brief = signed(&[1], "epoch+jwt", &brief);
    assert_eq!(admit(&owner, &brief, "a").await?, None);
    let refused = wait::until("it expires", async || {
        let result = owner
            .execute("SELECT epoch_guard.admit($1, 'a')", &[&brief])
            .await;
        refusal(result)?.ok_or_else(|| anyhow::anyhow!("admitted"))
    });
    assert_eq!(refused.await?.check, "expired");
    assert!(!is_verified(&brief, "a").await?);
    Ok(())
}
