//! Trust bundles and statements: the SQL adopts exactly what epoch-core adopts.

use anyhow::Result;
use epoch_core::{Pin, Pins, Reason, SignedBundle, Trust};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use tokio_postgres::Client;

use super::{
    CLUSTER, ROOT, admit, bundle, certificate, claims, connect, first_bundle, guarded, key, now_s,
    pin, refusal, signed,
};

const BUNDLE: &str = "epoch-bundle+jwt";
/// The keys, as (node, seed), after node 1 has rotated its key.
const ROTATED: [(u64, u8); 3] = [(1, 5), (2, 2), (3, 3)];

/// Imports a chain. Returns whether anything was new, or `None` if the chain is refused.
async fn import(client: &Client, chain: &Value) -> Result<Option<bool>> {
    let sql = "SELECT epoch_guard.import_bundles($1::text::jsonb)";
    match client.query_one(sql, &[&chain.to_string()]).await {
        Ok(row) => Ok(Some(row.get(0))),
        refused => refusal(refused).map(|_refusal| None),
    }
}

async fn needs_bundles(client: &Client, certificate: &str) -> Result<bool> {
    let sql = "SELECT epoch_guard.needs_bundles($1)";
    Ok(client.query_one(sql, &[&certificate]).await?.get(0))
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn chains_are_judged_as_epoch_core_judges_them() -> Result<()> {
    let now = now_s();
    let first = first_bundle(now);
    let next = |seeds: &[u8], sequence, member: &str, value: Value| {
        let mut bundle = bundle(sequence, now, &ROTATED);
        bundle[member] = value;
        signed(seeds, BUNDLE, &bundle)
    };
    let plain = |seeds: &[u8], sequence| next(seeds, sequence, "iat", json!(now));
    let incarnation = |n| json!(format!("018f4d1c-0000-7000-8000-00000000000{n}"));
    let root_as_node = bundle(2, now, &[(1, ROOT)])["keys"].clone();
    let other_root = json!(key(9).verifying_key().to_base64url());
    let other_issuer = json!("epochd:018f4d1c-0000-7000-8000-000000000001");
    let other_type = signed(&[ROOT], "epoch+jwt", &bundle(2, now, &ROTATED));
    let two_more = vec![first.clone(), plain(&[1, 2], 2), plain(&[5, 3], 3)];
    let mut forged = plain(&[1, 2], 2);
    forged.replace_range(forged.len() - 9.., "AAAAAAAAA");
    let (good, same, refused) = (Some(true), Some(false), None);
    let cases = [
        (same, vec![first.clone()]),
        (good, two_more),
        (good, vec![plain(&[ROOT], 7)]),
        (good, vec![next(&[ROOT], 1, "incarnation", incarnation(6))]),
        (refused, vec![plain(&[1], 2)]),
        (refused, vec![plain(&[3, 4], 2)]),
        (refused, vec![plain(&[5, 2], 2)]),
        (refused, vec![forged]),
        (refused, vec![plain(&[1, 2], 3)]),
        (refused, vec![plain(&[1, 2], 2), plain(&[1, 2], 3)]),
        (refused, vec![plain(&[ROOT], 3), plain(&[ROOT], 2)]),
        (refused, vec![plain(&[ROOT], 1)]),
        (
            refused,
            vec![next(&[ROOT], 9, "incarnation", incarnation(4))],
        ),
        (
            refused,
            vec![next(&[1, 2], 2, "incarnation", incarnation(6))],
        ),
        (refused, vec![next(&[1, 2], 2, "exp", json!(now + 9_999))]),
        (refused, vec![next(&[1, 2], 2, "max_age", json!(1))]),
        (refused, vec![next(&[1, 2], 2, "root", other_root)]),
        (refused, vec![next(&[ROOT], 2, "iss", other_issuer)]),
        (refused, vec![next(&[ROOT], 2, "keys", root_as_node)]),
        (refused, vec![next(&[ROOT], 2, "keys", json!([]))]),
        (refused, vec![next(&[ROOT], 2, "keys", json!([1]))]),
        (refused, vec![next(&[ROOT], 2, "sequence", json!("2"))]),
        (refused, vec![next(&[ROOT], 2, "other", json!(1))]),
        (refused, vec![other_type]),
    ];

    let postgres = guarded(&first).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    for (number, (expected, chain)) in cases.into_iter().enumerate() {
        let mut trust = Trust::new(pin());
        trust.adopt(&[SignedBundle::parse(&first)?])?;
        let parsed: Result<Vec<_>, _> = chain.iter().map(|b| SignedBundle::parse(b)).collect();
        let by_core = parsed.ok().and_then(|chain| trust.adopt(&chain).ok());
        app.batch_execute("BEGIN").await?;
        let by_sql = import(&app, &json!({ "bundles": chain })).await?;
        app.batch_execute("ROLLBACK").await?;
        assert_eq!((by_core, by_sql), (expected, expected), "case {number}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_new_key_a_retired_one_an_expired_bundle_and_a_statement_take_effect() -> Result<()> {
    let (now, invalid) = (now_s(), Some(Reason::CertificateInvalid));
    let postgres = guarded(&first_bundle(now - 7_200)).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let (by_old, by_new) = (
        certificate("a", 1),
        signed(&[5], "epoch+jwt", &claims("a", 1)),
    );
    assert!(needs_bundles(&app, &by_old).await?);
    assert_eq!(admit(&app, &by_old, "a").await?, invalid);

    let renewed = signed(&[1, 2], BUNDLE, &bundle(2, now, &[(1, 1), (2, 2), (3, 3)]));
    assert_eq!(
        import(&app, &json!({"bundles": [renewed]})).await?,
        Some(true)
    );
    assert!(!needs_bundles(&app, &by_old).await? && needs_bundles(&app, &by_new).await?);
    assert_eq!(admit(&app, &by_old, "a").await?, None);

    let rotated = signed(&[1, 2], BUNDLE, &bundle(3, now, &ROTATED));
    assert_eq!(
        import(&app, &json!({"bundles": [rotated]})).await?,
        Some(true)
    );
    assert_eq!(admit(&app, &by_old, "a").await?, invalid);
    assert_eq!(admit(&app, &by_new, "a").await?, None);

    let mut restored_since = claims("a", 1);
    restored_since["fence"]["incarnation"] = json!("018f4d1c-0000-7000-8000-000000000004");
    assert!(!needs_bundles(&app, &signed(&[9], "epoch+jwt", &restored_since)).await?);

    let far = signed(
        &[2],
        "epoch+jwt",
        &claims("a", ((now + 2 * 86_400) * 1_000) << 10),
    );
    let statement = json!({
        "iss": format!("epochd:{CLUSTER}"), "iat": now, "exp": now + 600, "jti": "1",
        "statement": {"kind": "max_future", "seconds": 3 * 86_400},
    });
    for (seed, imported, expected) in [(2, None, invalid), (ROOT, Some(true), None)] {
        let statement = signed(&[seed], "epoch-statement+jwt", &statement);
        let chain = json!({"bundles": [], "statements": [statement]});
        assert_eq!(import(&app, &chain).await?, imported);
        assert_eq!(admit(&app, &far, "a").await?, expected);
    }
    Ok(())
}

/// Takes random steps with four root keys: the owner gives pins, and a writer imports bundles.
#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn lists_of_pins_move_as_they_do_in_epoch_core() -> Result<()> {
    let mut random = epoch_tests::seed::rng(0)?;
    let now = now_s();
    let postgres = guarded(&first_bundle(now)).await?;
    let owner = connect(&postgres.url("test", "db")).await?;
    let app = connect(&postgres.url("app", "db")).await?;
    let mut trust = Trust::new(pin());
    trust.adopt(&[SignedBundle::parse(&first_bundle(now))?])?;
    let root_of = |seed: u8| key(seed).verifying_key().to_base64url();
    let roots = [ROOT, 101, 102, 103];
    let mut changes_of_root = 0;
    let mut known = Vec::new();
    for step in 0..200 {
        known.extend(trust.pins().iter().cloned());
        let is_former =
            |pin: &Pin| known.contains(pin) && trust.pins().starting_at(&pin.root).is_none();
        if random.random_bool(0.4) {
            let count = random.random_range(1..=3);
            let spell = |seed: &u8| format!("epochd-root:{CLUSTER}:{}", root_of(*seed));
            let text: Vec<_> = roots.sample(&mut random, count).map(spell).collect();
            let text = text.join(", ");
            let given: Pins = text.parse()?;
            let replace = random.random_bool(0.4);
            let expected = match replace {
                true => Some(given),
                false => trust
                    .pins()
                    .updated_by(&given)
                    .filter(|pins| !pins.iter().any(is_former)),
            };
            let pinned = owner
                .execute("SELECT epoch_guard.pin($1, $2)", &[&text, &replace])
                .await;
            assert_eq!(
                refusal(pinned)?.is_none(),
                expected.is_some(),
                "step {step}"
            );
            trust = expected.into_iter().fold(trust, Trust::repinned);
        } else {
            let root = roots[random.random_range(0..roots.len())];
            let signer = if random.random_bool(0.8) { root } else { ROOT };
            let mut payload = bundle(random.random_range(2..1_000) * 1_000 + step, now, &ROTATED);
            payload["root"] = json!(root_of(root));
            let text = signed(&[signer], BUNDLE, &payload);
            let before = trust.pin().clone();
            let expected = trust.adopt(&[SignedBundle::parse(&text)?]).ok();
            assert_eq!(
                import(&app, &json!({"bundles": [text]})).await?,
                expected,
                "step {step}"
            );
            changes_of_root += usize::from(before != *trust.pin());
        }
        let status = owner
            .query_one("SELECT epoch_guard.status()::text", &[])
            .await?;
        let status: Value = serde_json::from_str(status.get(0))?;
        let next: Vec<_> = trust
            .pins()
            .iter()
            .skip(1)
            .map(ToString::to_string)
            .collect();
        let sequence = trust.bundle().map(|bundle| bundle.terms().sequence);
        assert_eq!(
            json!([status["pin"], status["next_pins"], status["bundle"]]),
            json!([trust.pin().to_string(), next, sequence]),
            "step {step}"
        );
    }
    assert!(changes_of_root > 0);
    Ok(())
}
