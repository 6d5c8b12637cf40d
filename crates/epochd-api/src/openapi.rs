//! The OpenAPI 3.1 document, generated from the proto and from the table in [`rpcs`].

mod proto;
mod schemas;

use std::sync::LazyLock;

use epoch_core::Reason;
use serde_json::{Value, json};

use self::proto::{Field, Proto};
use crate::auth::needs::Needs;
use crate::error::{ApiError, Result};
use crate::rpcs::{self, JsonRoute};
use crate::transport::http::NDJSON;

const JSON: &str = "application/json";
const DESCRIPTION: &str = "Issues epochs: fencing tokens that only ever rise. Any node takes any call. \
    Open a session, keep it alive, and acquire scopes with its id. A certificate expires after 12 hours: \
    /v1/certify issues a fresh one. \
    After a time-out or a 503 the outcome is unknown: send the same call again, with the same ids. \
    Requests may also use protobuf's JSON: names in camel case, numbers in quotes, null for a default.";

/// Returns the OpenAPI document as JSON. It is built on first use.
pub(crate) fn document() -> Result<&'static str> {
    static DOCUMENT: LazyLock<Option<String>> = LazyLock::new(|| Some(build()?.to_string()));
    let mismatch = || ApiError::new(Reason::Internal, "the RPCs do not match the proto");
    DOCUMENT.as_deref().ok_or_else(mismatch)
}

/// Builds the document. Returns `None` if the table of RPCs does not match the proto.
fn build() -> Option<Value> {
    let proto = Proto::read()?;
    let mut paths = other_paths();
    let mut schemas = schemas::shared(&proto);
    for route in rpcs::JSON_ROUTES {
        paths[route.path][route.method.to_lowercase()] =
            rpc_operation(&proto, route, &mut schemas)?;
    }
    paths[rpcs::KEEP_ALIVE_MANY]["post"] = keep_alive_many(&proto, &mut schemas)?;
    paths[rpcs::LOSSES_OF_MANY.name]["post"] = losses_of_many(&mut schemas);
    let tags = proto.services.iter();
    let tags = tags.map(|(name, comment)| json!({"name": name, "description": comment}));
    let node = json!({"name": "Node", "description": "The node that answers."});
    Some(json!({
        "openapi": "3.1.0",
        "info": {
            "title": "epochd",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        },
        // The token is optional: a cluster without permissions needs none, nor does a client that
        // uses mutual TLS.
        "security": [{"token": []}, {}],
        "tags": tags.chain([node]).collect::<Value>(),
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Refusal": {
                "description": "The call was refused, or its outcome is unknown.",
                "content": {"application/problem+json": {"schema": schemas::reference("Problem")}},
            }},
            "securitySchemes": {"token": {
                "type": "http",
                "scheme": "bearer",
                "description": "A token of the cluster, or a JWT that matches one of its identity rules.",
            }},
        },
    }))
}

/// Describes one RPC's route, and adds the schema of its request body to `schemas`.
fn rpc_operation(proto: &Proto, route: &JsonRoute, schemas: &mut Value) -> Option<Value> {
    let method = proto.methods.get(route.rpc.name)?;
    let reply = schemas::reference(&method.reply);
    let (media_type, reply) = match route.rpc {
        rpcs::BACKUP => (
            "application/octet-stream",
            json!({"type": "string", "format": "binary"}),
        ),
        rpcs::WATCH => (
            NDJSON,
            json!({"oneOf": [reply, schemas::reference("WatchError")]}),
        ),
        _ => (JSON, reply),
    };
    let name = route.rpc.name;
    let needs = route.rpc.needs;
    let mut operation = operation(name, needs, &method.comment, media_type, &reply);
    let mut parameters = Vec::new();
    let mut body = Vec::new();
    let writes_record = matches!(route.rpc, rpcs::PUT_RECORD | rpcs::DELETE_RECORD);
    for field in &proto.messages.get(&method.request)?.fields {
        match field.name() {
            "session_id" if route.path.contains("{id}") => parameters.push(session_parameter()),
            // Only gRPC can send notices between the replies.
            "notify" if route.rpc == rpcs::KEEP_ALIVE => {}
            "scope" if writes_record => parameters.push(query_parameter(proto, field)),
            _ if route.method == "GET" => parameters.push(query_parameter(proto, field)),
            _ => body.push(field),
        }
    }
    if !parameters.is_empty() {
        operation["parameters"] = parameters.into();
    }
    if route.method == "POST" || !body.is_empty() {
        schemas[&method.request] = schemas::request(proto, &body);
        operation["requestBody"] = json!({
            "required": route.rpc != rpcs::KEEP_ALIVE,
            "content": {JSON: {"schema": schemas::reference(&method.request)}},
        });
    }
    Some(operation)
}

fn keep_alive_many(proto: &Proto, schemas: &mut Value) -> Option<Value> {
    let fields = proto.messages.get("KeepAliveRequest")?.fields.iter();
    let fields: Vec<_> = fields.filter(|field| field.name() != "notify").collect();
    schemas["SessionKeepAlive"] = schemas::request(proto, &fields);
    let list_of = |item| schemas::for_each_session("keepalives", &schemas::reference(item));
    schemas["KeepAliveManyRequest"] = list_of("SessionKeepAlive");
    schemas["KeepAliveManyResponse"] = list_of("KeepAliveResponse");
    let operation = operation(
        "SessionService.KeepAliveMany",
        rpcs::KEEP_ALIVE.needs,
        "Renews several sessions. Each keepalive gets one response, in order: with `ttl` if its \
         session was renewed, and otherwise with `reason`. If all are refused for one reason other \
         than SESSION_EXPIRED and SESSION_STALLED, the call fails with it.",
        JSON,
        &schemas::reference("KeepAliveManyResponse"),
    );
    Some(with_body(operation, "KeepAliveManyRequest", schemas))
}

fn losses_of_many(schemas: &mut Value) -> Value {
    let id = json!({"type": "string"});
    schemas["LossesOfManyRequest"] = schemas::for_each_session("session_ids", &id);
    let operation = operation(
        "SessionService.LossesOfMany",
        rpcs::LOSSES_OF_MANY.needs,
        "Streams the losses of several sessions. The lines are those of one session's stream. \
         SESSION_EXPIRED concerns only the line's session, which may have ended before the call. \
         The stream ends with its last session, or after a line with another reason. That line and \
         the heartbeats have an empty `session_id`.",
        NDJSON,
        &schemas::reference("KeepAliveResponse"),
    );
    with_body(operation, "LossesOfManyRequest", schemas)
}

/// Gives an operation a required body, in which a node refuses unknown fields.
fn with_body(mut operation: Value, request: &str, schemas: &mut Value) -> Value {
    schemas[request]["additionalProperties"] = false.into();
    let content = json!({JSON: {"schema": schemas::reference(request)}});
    operation["requestBody"] = json!({"required": true, "content": content});
    operation
}

/// Describes the routes that have no request body and are not in the proto.
fn other_paths() -> Value {
    let public = |name, description, media_type, reply| json!({"get": operation(name, Needs::Nothing, description, media_type, &reply)});
    let mut losses = operation(
        "SessionService.Losses",
        rpcs::LOSSES.needs,
        "Streams a session's losses as they happen. A line with `lost` names grants that have ended. \
         A line with `reason` is the last: stop after SESSION_EXPIRED, and otherwise open another \
         stream. A line with neither comes first, and then every 5 s. After the first line, send a \
         keepalive with `grants` to learn of earlier losses. The stream does not renew the session.",
        NDJSON,
        &schemas::reference("KeepAliveResponse"),
    );
    losses["parameters"] = json!([session_parameter()]);
    let object = json!({"type": "object"});
    let text = json!({"type": "string"});
    let keys = json!({"type": "array", "items": object});
    let keys = json!({"type": "object", "required": ["keys"], "properties": {"keys": keys}});
    let ready = "Succeeds if an acquire through this node would.";
    json!({
        rpcs::LOSSES.name: {"get": losses},
        rpcs::JWKS: public("TrustService.Jwks", "Returns the keys that sign certificates.", JSON, keys),
        rpcs::LIVE: public("Node.Live", "Succeeds while the process runs.", "text/plain", text.clone()),
        rpcs::READY: public("Node.Ready", ready, "text/plain", text),
        rpcs::OPENAPI: public("Node.OpenApi", "Returns this document.", JSON, object),
    })
}

/// Describes an operation, except for its parameters and request body. `name` is `Service.Method`.
fn operation(name: &str, needs: Needs, comment: &str, media_type: &str, reply: &Value) -> Value {
    let access = match needs {
        Needs::Nothing => "none".to_owned(),
        Needs::Credential => "none, but a valid credential".to_owned(),
        Needs::AnyPermission => "any but `metrics`".to_owned(),
        Needs::OwnSession => "the session must be the caller's".to_owned(),
        Needs::Verb(verb) => format!("`{}`", verb.as_str()),
    };
    let success = match media_type {
        NDJSON => "A stream with one JSON object a line. The schema describes a line.",
        _ => "The call succeeded.",
    };
    let refusal = json!({"$ref": "#/components/responses/Refusal"});
    json!({
        "operationId": name.replace('.', "_"),
        "tags": [name.split('.').next()],
        "summary": comment.split_inclusive(". ").next().map(str::trim),
        "description": format!("{comment}\n\nPermission: {access}."),
        "responses": {
            "200": {"description": success, "content": {media_type: {"schema": reply}}},
            "4XX": refusal,
            "5XX": refusal,
        },
    })
}

fn session_parameter() -> Value {
    json!({
        "name": "id",
        "in": "path",
        "required": true,
        "description": "The session id.",
        "schema": {"type": "string"},
    })
}

fn query_parameter(proto: &Proto, field: &Field) -> Value {
    let parameter = json!({
        "name": field.name(),
        "in": "query",
        "required": field.is_required(),
        "schema": schemas::of_field(proto, field),
    });
    schemas::described(parameter, &field.comment)
}
