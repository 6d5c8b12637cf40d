//! This file tests the PostgreSQL guard's SQL and `epochctl guard`. The guard's decisions are
//! tested in `conformance`.

mod arrivals;
mod bulk;
mod bystanders;
mod command_line;
mod database;
pub(crate) mod dumps;
mod durability;
mod first_use;
mod inserters;
mod leaks;
mod migrations;
mod overrides;
mod partitions;
mod patience;
mod protect;
mod restore;
mod retention;
mod rewrites;
mod routine;
mod situations;
mod source;
mod swaps;
mod trust;
mod upgrade;
mod verify;
mod waits;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::{Pin, Reason, SigningKey};
use epoch_guard::postgres::SqlRefusal;
use epoch_tests::clock;
use epoch_tests::postgres::Postgres;
use serde_json::{Value, json};
use tokio_postgres::{Client, NoTls};

const CLUSTER: &str = "018f4d1c-0000-7000-8000-00000000000a";
const INCARNATION: &str = "018f4d1c-0000-7000-8000-000000000005";
/// The seed of the root key. Node n has the seed n.
const ROOT: u8 = 100;

fn key(seed: u8) -> SigningKey {
    SigningKey::from_seed(&[seed; 32]).expect("any 32 bytes are a seed")
}

fn pin() -> Pin {
    Pin {
        cluster: CLUSTER.parse().expect("a UUID"),
        root: key(ROOT).verifying_key().clone(),
    }
}

fn now_s() -> u64 {
    clock::unix_ms() / 1_000
}

/// Returns a JWS over any header and payload, as a broken or hostile issuer with a valid key could
/// make it.
fn jws(seed: u8, header: &str, payload: &[u8]) -> String {
    let signed = [header.as_bytes(), payload].map(|part| URL_SAFE_NO_PAD.encode(part));
    let signed = signed.join(".");
    let signature = key(seed).sign_bytes(signed.as_bytes());
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
}

fn header(seed: u8, typ: &str) -> String {
    let kid = key(seed).id();
    format!(r#"{{"alg":"EdDSA","typ":"{typ}","kid":"{kid}"}}"#)
}

fn signed(seeds: &[u8], typ: &str, payload: &Value) -> String {
    let payload = payload.to_string();
    let part = |seed: &u8| jws(*seed, &header(*seed, typ), payload.as_bytes());
    seeds.iter().map(part).collect::<Vec<_>>().join(",")
}

/// The payload of a bundle, with keys as (node, seed).
fn bundle(sequence: u64, issued_at_s: u64, keys: &[(u64, u8)]) -> Value {
    let x = |seed| key(seed).verifying_key().to_base64url();
    let keys = (0..).zip(keys);
    let keys =
        keys.map(|(since, (node, seed))| json!({"node": node, "x": x(*seed), "since": since}));
    json!({
        "iss": format!("epochd:{CLUSTER}"), "incarnation": INCARNATION, "sequence": sequence,
        "root": x(ROOT), "iat": issued_at_s, "exp": issued_at_s + 3_600, "lifetime": 3_600,
        "max_age": 600, "keys": keys.collect::<Vec<_>>(),
    })
}

/// The first bundle. Node 3 has two keys.
fn first_bundle(issued_at_s: u64) -> String {
    let bundle = bundle(1, issued_at_s, &[(1, 1), (2, 2), (3, 3), (3, 4)]);
    signed(&[ROOT], "epoch-bundle+jwt", &bundle)
}

/// The payload of a certificate.
fn claims(scope: &str, epoch: u64) -> Value {
    json!({
        "iss": format!("epochd:{CLUSTER}"), "sub": "worker", "iat": now_s(), "exp": now_s() + 3_600,
        "jti": "1",
        "fence": {
            "scope": scope, "incarnation": INCARNATION, "epoch": epoch, "group": 0, "term": 3,
            "leader": 2, "index": 1_000, "offset": 1, "grant": URL_SAFE_NO_PAD.encode([7; 32]),
        },
    })
}

fn certificate(scope: &str, epoch: u64) -> String {
    signed(&[1], "epoch+jwt", &claims(scope, epoch))
}

/// Returns a server whose database `db` has a guard that trusts `first_bundle`.
async fn guarded(first_bundle: &str) -> Result<Postgres> {
    let postgres = Postgres::start().await?;
    let chain = json!({ "bundles": [first_bundle] }).to_string();
    let pin = pin().to_string();
    postgres.guarded_database("db", &pin, &chain).await?;
    Ok(postgres)
}

async fn connect(url: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// The guard's refusal in `result`, if there is one. Any other error fails the test.
fn refusal<T>(result: Result<T, tokio_postgres::Error>) -> Result<Option<SqlRefusal>> {
    let find = |error| SqlRefusal::find(&error).with_context(|| format!("{error:?}"));
    result.err().map(find).transpose()
}

/// Submits a write with this certificate. Returns the guard's reason if it refuses the write. If it
/// admits the write, the admission is committed.
async fn admit(client: &Client, certificate: &str, scope: &str) -> Result<Option<Reason>> {
    let sql = "SELECT FROM epoch_guard.admit($1, $2)";
    let result = client.execute(sql, &[&certificate, &scope]).await;
    Ok(refusal(result)?.map(|refusal| refusal.reason))
}
