//! Makes every call in the API's table, once for each kind of caller that must be denied access to
//! the owner's scope.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use epoch_core::{BundleKey, ClusterId, FirstTerms, Incarnation, RootKey, VerifyingKey};
use epoch_proto::{reason_of, v1};
use epoch_tests::caller::channel;
use epoch_tests::cluster::{array, text};
use epoch_tests::json_client::JsonClient;
use epoch_tests::raw_grpc;
use prost::Message as _;
use serde_json::{Map, Value, json};
use tonic::transport::Channel;
use uuid::Uuid;

use super::{Tenants, removed_token, streams, token};
use crate::api_table::{ApiRow, rows};

/// Returns the reason for which a call is denied to a principal, or `None` if it is allowed.
///
/// Every caller has the owner's session id. `colleague` also has the owner's permissions.
fn expected_reason(principal: Option<&str>, call: &str) -> Option<&'static str> {
    let (service, method) = call.split_once("Service.")?;
    match (principal, service, method) {
        (_, "Trust", "Bundle") | (_, "Quorum", "Prove") => None,
        (None | Some("unknown"), ..) => Some("UNAUTHENTICATED"),
        (_, "Identity", "WhoAmI") => None,
        (Some("scraper"), ..) => Some("PERMISSION_DENIED"),
        // Closing a session that does not exist succeeds.
        (_, "Session", "List" | "Close") | (_, "Trust", "Keys") | (_, "Cluster", "Status") => None,
        (
            Some("reader" | "colleague"),
            "Epoch" | "Record" | "RecordList" | "History",
            "Get" | "List" | "Watch",
        ) => None,
        (_, "Session", "KeepAlive" | "Get")
        | (_, "Epoch", "CancelWait" | "Release" | "Transfer")
        | (Some("colleague"), "Epoch", "Acquire" | "AcquireMany" | "Certify")
        | (Some("colleague"), "Step", "Resume")
        | (Some("colleague"), "Record", "Put" | "Delete") => Some("SESSION_EXPIRED"),
        _ => Some("PERMISSION_DENIED"),
    }
}

/// Returns a well-formed bundle of another cluster. A denied caller must not even learn that the
/// bundle is foreign.
fn foreign_bundle() -> Result<String> {
    let cluster = ClusterId(Uuid::from_u128(1));
    let root = RootKey::from_seed(cluster, Incarnation(Uuid::from_u128(2)), &[3; 32])?;
    let terms = FirstTerms {
        issued_at_s: 1,
        lifetime_s: 60,
        max_age_s: 10,
    };
    let key = BundleKey {
        node: 1,
        key: VerifyingKey::new([4; 32]),
        since_s: 0,
    };
    Ok(root.sign_first(terms, vec![key])?.to_text())
}

/// Returns two sets of values for the requests' fields. The first set names things that exist, and
/// the second names things that do not.
async fn field_values(tenants: &Tenants) -> Result<[Value; 2]> {
    let owner = tenants.client(1, "owner")?;
    let kid = &owner.get("/v1/keys", &[]).await?.ok()?["keys"][0]["kid"];
    let node = &owner.cluster().await?["nodes"][0];
    let session = text(&tenants.session, "session_id")?;
    let existing = json!({
        "scope": "a/held", "scopes": ["a/held"], "prefix": "a/held", "epoch": tenants.epoch,
        "session_id": session, "to": tenants.session["session"], "holder": "owner/1",
        "principal": "owner", "label": "test", "kid": kid, "node": 1,

        "request_id": 7, "ttl": "10s", "value": "AA", "verbs": ["read"], "hash": kid, "format": 2,
        "task": "job", "attempt": 1, "step": 1, "name": "rule", "issuer": "issuer", "subject": "subject",
        "bundle": foreign_bundle()?, "statement": "a.b.c", "challenge": "random",
        "client": node["client"], "peer": node["peer"], "admin": node["admin"],
    });
    let (_, position) = session.split_once('.').context("no session id")?;
    let unknown = json!({
        "scope": "a/free", "scopes": ["a/free"], "prefix": "a/free", "epoch": tenants.epoch - 1,
        "session_id": format!("00000000-0000-4000-8000-000000000000.{position}"),
        "to": "A".repeat(43), "holder": "nobody/1",
        "principal": "nobody", "label": "none", "kid": "A".repeat(43), "node": 99,
    });
    let mut missing = existing.clone();
    for (name, value) in unknown.as_object().context("no object")? {
        missing[name] = value.clone();
    }
    Ok([existing, missing])
}

/// The named fields that have a value.
fn pick<'a>(values: &Value, names: impl Iterator<Item = &'a String>) -> Map<String, Value> {
    let fields = names.filter_map(|name| Some((name.clone(), values.get(name)?.clone())));
    let mut fields: Map<_, _> = fields.collect();
    // An identity rule needs `audience` as a string. Other calls have a list under that name.
    if fields.contains_key("issuer") {
        fields.insert("audience".to_owned(), "epochd".into());
    }
    // A watch takes either `scope` or `prefix`, not both.
    if fields.contains_key("scope") {
        fields.remove("prefix");
    }
    fields
}

/// All that a refusal shows: the HTTP status or gRPC code, the reason and the message.
type DenialShown = Option<(i32, String, String)>;

async fn over_json(client: &JsonClient, row: &ApiRow, values: &Value) -> Result<DenialShown> {
    let path = row.path.replace("{id}", text(values, "session_id")?);
    let mut request = client.request(&row.method, &path)?;
    request = request.query(&pick(values, row.query.iter()));
    if row.method != "GET" {
        request = request.json(&pick(values, row.request.iter()));
    }
    let (status, problem) = if row.call == "EpochService.Watch" {
        // The body of an allowed watch never ends, so read only the body of a refusal.
        match request.send().await? {
            stream if stream.status() == 200 => return Ok(None),
            refused => (refused.status().as_u16(), refused.json().await?),
        }
    } else {
        let response = client.send(request).await?;
        (response.status, response.body)
    };
    let field = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
    Ok((status != 200).then(|| (status.into(), field("reason"), field("detail"))))
}

async fn over_grpc(
    channel: &Channel,
    token: Option<&str>,
    row: &ApiRow,
    values: &Value,
) -> Result<DenialShown> {
    let answer = raw_grpc::call(channel, &row.call, grpc_request(row, values)?, token);
    denial_in(row, answer.await?)
}

pub(super) fn grpc_request(row: &ApiRow, values: &Value) -> Result<Bytes> {
    raw_grpc::request(&row.call, pick(values, row.fields().iter()).into())
}

pub(super) fn denial_in(row: &ApiRow, answer: tonic::Result<Bytes>) -> Result<DenialShown> {
    Ok(match answer {
        // A keepalive is refused in a message, not by a status.
        Ok(message) if row.call == "SessionService.KeepAlive" => {
            let response = v1::KeepAliveResponse::decode(message)?;
            let message = response.message.unwrap_or_default();
            response.reason.map(|reason| (0, reason, message))
        }
        Ok(_message) => None,
        Err(status) => {
            let reason = reason_of(&status).with_context(|| format!("{}: {status}", row.call))?;
            Some((
                status.code().into(),
                reason.to_string(),
                status.message().to_owned(),
            ))
        }
    })
}

/// What the calls in the table could change.
async fn all_that_is_stored(tenants: &Tenants) -> Result<Vec<Value>> {
    let (operator, mut stored) = (tenants.client(1, "ops")?, Vec::new());
    for (path, field) in [
        ("scopes", "scopes"),
        ("permissions", "principals"),
        ("identity", "rules"),
        ("bundle", "bundles"),
    ] {
        let listed = operator.get(&format!("/v1/{path}"), &[]).await?.ok()?;
        stored.push(array(&listed, field)?.clone().into());
    }
    let sessions = operator.get("/v1/sessions", &[]).await?.ok()?;
    stored.extend(
        array(&sessions, "sessions")?
            .iter()
            .map(|it| it["session"].clone()),
    );
    stored.push(
        operator
            .get("/v1/record", &[("scope", "a/held")])
            .await?
            .body,
    );
    Ok(stored)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_call_is_denied_alike_whether_or_not_its_subject_exists() -> Result<()> {
    let mut tenants = Tenants::start(3).await?;
    let [existing, missing] = &field_values(&tenants).await?;
    // JSON goes through a follower, which forwards the credentials. gRPC goes to the leader.
    let leader = tenants.cluster.leader().await?;
    let follower = tenants.cluster.client(tenants.cluster.all_but(leader)[0])?;
    let channel = &channel(tenants.cluster.client(leader)?.url())?;
    let (rows, before) = (&rows()?, all_that_is_stored(&tenants).await?);
    let check = async |principal: Option<&str>| {
        let token = principal.map(token);
        let (client, token) = (&follower.with_token(token.as_deref()), token.as_deref());
        for row in rows {
            let json = async |values| over_json(client, row, values).await;
            let grpc = async |values| over_grpc(channel, token, row, values).await;
            for (of_existing, of_missing) in [
                (json(existing).await?, json(missing).await?),
                (grpc(existing).await?, grpc(missing).await?),
            ] {
                let case = format!("{} by {principal:?}: {of_existing:?}", row.call);
                let reason = of_existing.as_ref().map(|(_, reason, _)| reason.as_str());
                assert_eq!(reason, expected_reason(principal, &row.call), "{case}");
                assert_eq!(of_existing, of_missing, "{case}");
            }
        }
        anyhow::Ok(())
    };
    let principals = ["unknown", "neighbour", "reader", "colleague", "scraper"].map(Some);
    futures::future::try_join_all(principals.into_iter().chain([None]).map(check)).await?;
    tenants.cluster.call_as(&token("ops"));
    tenants.cluster.agreed().await?;
    for (principal, path, status) in [
        ("scraper", "/metrics", 200),
        ("ops", "/metrics", 200),
        ("reader", "/metrics", 403),
        ("reader", "/ui", 200),
        ("scraper", "/ui", 403),
    ] {
        let admin = tenants
            .cluster
            .admin(1)?
            .with_token(Some(&token(principal)));
        assert_eq!(
            admin.get(path, &[]).await?.status,
            status,
            "{principal} {path}"
        );
    }
    removed_token::ends_every_call(&tenants, rows, existing).await?;
    assert_eq!(
        all_that_is_stored(&tenants).await?,
        before,
        "a denied call had an effect"
    );
    streams::tell_only_those_who_still_have_access(&tenants).await?;
    tenants.cluster.unharmed()
}
