//! This file compares the table of calls in the API's documentation with the proto, and with a
//! running node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use epoch_core::Reason;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::json;

const DOCUMENT: &str = include_str!("../../../crates/epochd/docs/reference/api.md");
const ERRORS: &str = include_str!("../../../crates/epochd/docs/reference/errors.md");
/// Routes that no proto describes.
const PLAIN: [(&str, &str); 8] = [
    ("GET", "/"),
    ("GET", "/.well-known/jwks.json"),
    ("GET", "/livez"),
    ("GET", "/openapi.json"),
    ("GET", "/readyz"),
    ("GET", "/v1/sessions/{id}/losses"),
    ("POST", "/v1/keepalives"),
    ("POST", "/v1/losses"),
];

/// A row of the table.
#[derive(Debug)]
pub(crate) struct ApiRow {
    /// The call's name, as `Service.Method`.
    pub(crate) call: String,
    pub(crate) method: String,
    /// The route's path, with `{id}` in place of the session id.
    pub(crate) path: String,
    /// The fields in the query.
    pub(crate) query: BTreeSet<String>,
    /// The fields in the request column.
    pub(crate) request: BTreeSet<String>,
    answer: BTreeSet<String>,
}

impl ApiRow {
    /// All fields of the request, whether in the path, the query or the body.
    pub(crate) fn fields(&self) -> BTreeSet<String> {
        let mut fields = &self.request | &self.query;
        fields.extend(self.path.contains("{id}").then(|| "session_id".to_owned()));
        fields
    }
}

/// The texts between backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The field names between backticks, such as `ttl`, or `open_id?` for an optional field.
fn names(text: &str) -> BTreeSet<String> {
    let is_name = |text: &&str| {
        let mut letters = text.bytes();
        !text.is_empty() && letters.all(|letter| letter == b'_' || letter.is_ascii_lowercase())
    };
    let names = quoted(text).map(|name| name.trim_end_matches('?'));
    names.filter(is_name).map(str::to_owned).collect()
}

pub(crate) fn rows() -> Result<Vec<ApiRow>> {
    let table = DOCUMENT
        .lines()
        .skip_while(|line| !line.starts_with("| call |"))
        .skip(2)
        .take_while(|line| line.starts_with('|'));
    let mut rows = Vec::new();
    for line in table {
        let cells: Vec<_> = line.trim().split('|').map(str::trim).collect();
        let ["", call, json, request, answer, ""] = cells.as_slice() else {
            anyhow::bail!("not four cells: {line}");
        };
        let Some(call) = quoted(call).find(|call| call.contains("Service.")) else {
            continue;
        };
        let json = quoted(json).next().context("no JSON form")?;
        let (method, target) = json.split_once(' ').context("no method")?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query = query.split('&').filter_map(|part| part.strip_suffix('='));
        rows.push(ApiRow {
            call: call.to_owned(),
            method: method.to_owned(),
            path: path.to_owned(),
            query: query.map(str::to_owned).collect(),
            request: names(request),
            answer: names(answer),
        });
    }
    Ok(rows)
}

/// Returns the request and response fields of each call of the proto.
fn calls() -> Result<BTreeMap<String, [BTreeSet<String>; 2]>> {
    let set = FileDescriptorSet::decode(epoch_proto::PUBLIC_DESCRIPTORS)?;
    let file = set.file.iter().find(|file| file.package() == "epochd.v1");
    let file = file.context("no such package")?;
    let fields = |name: &str| {
        let name = name.trim_start_matches(".epochd.v1.");
        let message = file.message_type.iter().filter(|it| it.name() == name);
        let fields = message.flat_map(|message| &message.field);
        fields.map(|field| field.name().to_owned()).collect()
    };
    let mut calls = BTreeMap::new();
    for service in &file.service {
        for method in &service.method {
            let name = format!("{}.{}", service.name(), method.name());
            calls.insert(
                name,
                [method.input_type(), method.output_type()].map(fields),
            );
        }
    }
    Ok(calls)
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_call_of_the_proto_has_its_row_with_every_field() -> Result<()> {
    let (calls, rows) = (calls()?, rows()?);
    let named: Vec<_> = rows.iter().map(|row| row.call.clone()).collect();
    let once: BTreeSet<_> = named.iter().cloned().collect();
    assert_eq!(named.len(), once.len(), "a call has two rows: {named:?}");
    assert_eq!(once, calls.keys().cloned().collect());
    for row in rows {
        let [request, response] = &calls[&row.call];
        assert_eq!(row.fields(), *request, "the request of {}", row.call);
        let missing = response - &row.answer;
        assert_eq!(missing, BTreeSet::new(), "the answer of {}", row.call);
    }
    Ok(())
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_reason_is_in_the_document() {
    let missing = Reason::ALL
        .iter()
        .filter(|reason| !ERRORS.contains(&format!("`{reason}`")));
    assert_eq!(missing.collect::<Vec<_>>(), Vec::<&Reason>::new());
}

/// Whether a node knows a field of a call. The test sends a value that never fits, so the call has
/// no effect.
async fn knows_field(client: &JsonClient, row: &ApiRow, name: &str) -> Result<bool> {
    let mut path = row.path.replace("{id}", "no-session");
    let mut body = String::new();
    match (&*row.method, &*row.call) {
        // Send an invalid cursor, because with a valid one the watch would never end.
        (_, "EpochService.Watch") if name != "after" => path += &format!("?after=none&{name}="),
        ("GET", _) => path += &format!("?{name}="),
        _ => body = json!({ name: [[]] }).to_string(),
    }
    let response = client.raw(&row.method, &path, body).await?;
    Ok(!response.text.contains("unknown field"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_has_exactly_the_routes_methods_and_fields_of_the_table() -> Result<()> {
    const SOURCE: &str = include_str!("../../../crates/epochd-api/src/rpcs.rs");
    let routes = SOURCE.split('"').skip(1).step_by(2);
    // The source also has the parts of the gRPC methods' paths.
    let is_json = |text: &&str| text.starts_with('/') && !text.starts_with("/epochd.v1.");
    let routes: BTreeSet<_> = routes.filter(is_json).collect();
    let rows = rows()?;
    let in_table: BTreeSet<_> = rows.iter().map(|row| row.path.as_str()).collect();
    let plain = PLAIN.into_iter().map(|(_, path)| path).collect();
    assert_eq!(
        routes,
        &in_table | &plain,
        "the routes and the table differ"
    );

    let mut shell = Shell::with_nodes(1).await?;
    let client = shell.http()?;
    for row in &rows {
        let names = if row.method == "GET" {
            &row.query
        } else {
            &row.request
        };
        for name in names {
            assert!(knows_field(&client, row, name).await?, "{name}: {row:?}");
        }
        let takes_any = !names.is_empty() && knows_field(&client, row, "no_such_field").await?;
        assert!(!takes_any, "{row:?}");
    }
    for path in in_table {
        let patch = client.request("PATCH", &path.replace("{id}", "no-session"))?;
        let refused = patch.send().await?;
        let allowed = refused.headers().get("allow").context("nothing allowed")?;
        let allowed: BTreeSet<_> = allowed.to_str()?.split(',').collect();
        let of_path = rows.iter().filter(|row| row.path == path);
        let mut methods: BTreeSet<_> = of_path.map(|row| row.method.as_str()).collect();
        if methods.contains("GET") {
            methods.insert("HEAD");
        }
        assert_eq!(allowed, methods, "the methods of {path}");
    }
    for (method, path) in PLAIN {
        assert!(DOCUMENT.contains(&format!("`{method} {path}`")), "{path}");
    }
    shell.cluster.unharmed()
}
