//! JSON schemas of the proto's messages, in the form that `epoch-proto` reads and writes.

use epoch_core::Reason;
use epoch_proto::http_status;
use prost_types::field_descriptor_proto::{Label, Type};
use serde_json::{Value, json};

use super::proto::{Field, Proto};
use crate::fields::parse::SESSIONS_MAX;

const DURATION: &str = ".google.protobuf.Duration";
/// The repeated fields that the JSON form omits, either when they are empty or always.
const OMITTED_IF_EMPTY: [(&str, &str); 6] = [
    ("KeepAliveResponse", "lost"),
    ("MembersResponse", "peer_cas"),
    ("Node", "cannot_reach"),
    ("Node", "disks"),
    ("StatusResponse", "records_near_limit"),
    ("StatusResponse", "tasks_near_limit"),
];

pub(super) fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

pub(super) fn described(mut object: Value, comment: &str) -> Value {
    if !comment.is_empty() {
        object["description"] = comment.into();
    }
    object
}

/// Returns all schemas by name. Requests are left out, because a request's route decides which fields
/// are in its body. The returned schemas allow unknown fields, because later versions may add some.
pub(super) fn shared(proto: &Proto) -> Value {
    let mut schemas = beyond_the_proto();
    let messages = proto.messages.iter();
    for (name, message) in messages.filter(|(name, _)| !proto.is_request(name)) {
        let is_input = proto.is_input(name);
        let is_required = |field: &Field| match is_input {
            true => field.is_required(),
            false => {
                !may_be_unset(field) && !OMITTED_IF_EMPTY.contains(&(name.as_str(), field.name()))
            }
        };
        let schema = |field: &Field| match may_be_unset(field) && field.message() != DURATION {
            true => json!({"anyOf": [of_field(proto, field), {"type": "null"}]}),
            false => of_field(proto, field),
        };
        let fields: Vec<_> = message.fields.iter().collect();
        schemas[name] = described(object(&fields, is_required, schema), &message.comment);
    }
    schemas
}

pub(super) fn request(proto: &Proto, fields: &[&Field]) -> Value {
    let mut schema = object(fields, Field::is_required, |field| of_field(proto, field));
    schema["additionalProperties"] = false.into();
    schema
}

/// Returns the schema of an object whose only field is a list with an `item` for each session.
pub(super) fn for_each_session(field: &str, item: &Value) -> Value {
    let list = json!({"type": "array", "items": item, "minItems": 1, "maxItems": SESSIONS_MAX});
    json!({"type": "object", "required": [field], "properties": {field: list}})
}

fn object(
    fields: &[&Field],
    is_required: impl Fn(&Field) -> bool,
    schema: impl Fn(&Field) -> Value,
) -> Value {
    let required = fields.iter().filter(|field| is_required(field));
    let property = |field| described(schema(field), &field.comment);
    json!({
        "type": "object",
        "required": required.map(|field| field.name()).collect::<Value>(),
        "properties": fields.iter().map(|field| (field.name(), property(field))).collect::<Value>(),
    })
}

fn may_be_unset(Field { descriptor, .. }: &Field) -> bool {
    descriptor.proto3_optional()
        || descriptor.r#type() == Type::Message && descriptor.label() != Label::Repeated
}

pub(super) fn of_field(proto: &Proto, field: &Field) -> Value {
    if let Some(value) = proto.map_values.get(field.message()) {
        return json!({"type": "object", "additionalProperties": of_field(proto, value)});
    }
    let item = match field.descriptor.r#type() {
        Type::Message if field.message() == DURATION => reference("Duration"),
        Type::Message | Type::Group => reference(field.message()),
        Type::String => json!({"type": "string"}),
        Type::Bytes => json!({"type": "string", "contentEncoding": "base64url"}),
        Type::Bool => json!({"type": "boolean"}),
        Type::Double | Type::Float => json!({"type": "number"}),
        Type::Uint32 | Type::Fixed32 => {
            json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX})
        }
        // Name the format `int64`. Otherwise some code generators choose 32 bits, which is too small
        // for an epoch.
        Type::Uint64 | Type::Fixed64 => json!({"type": "integer", "format": "int64", "minimum": 0}),
        _signed => json!({"type": "integer", "format": "int64"}),
    };
    match field.descriptor.label() {
        Label::Repeated => json!({"type": "array", "items": item}),
        Label::Optional | Label::Required => item,
    }
}

/// Returns the schemas that have no message in the proto: durations and errors.
fn beyond_the_proto() -> Value {
    let row = |&reason: &Reason| {
        let status = http_status(reason);
        let next_step = reason.next_step();
        format!("\n- `{reason}` ({status}): {next_step}")
    };
    let reasons: String = Reason::ALL.iter().map(row).collect();
    let detail =
        json!({"type": "string", "description": "The cause and the next step, for people."});
    json!({
        "Duration": {
            "type": "string",
            "description": "Numbers with the units ms, s, m, h or d.",
            "examples": ["10s", "1m 30s", "4s 980ms"],
        },
        // `Reason` is not an enum, because a generated client would fail on a new reason.
        "Reason": {
            "type": "string",
            "description": format!("The stable name of a cause. Later versions may add names.\n{reasons}"),
        },
        "Problem": {
            "type": "object",
            "description": "A problem document (RFC 9457). Only the 503 that ends a long call behind a proxy has no reason.",
            "required": ["type", "title", "status", "detail"],
            "properties": {
                "type": {"type": "string"},
                "title": {"type": "string"},
                "status": {"type": "integer"},
                "reason": reference("Reason"),
                "detail": detail,
                "field": {"type": "string", "description": "The field of the request that is at fault."},
                "scope": {"type": "string", "description": "The scope that AcquireMany could not get."},
                "holder": {"type": "string", "description": "Who holds the scope, if the caller may read it."},
                "epoch": {"type": "integer", "format": "int64", "description": "The epoch in question."},
                "attempt": {"type": "integer", "format": "int64", "description": "The task's highest attempt."},
            },
        },
        "WatchError": {
            "type": "object",
            "description": "The last line of a watch.",
            "required": ["error"],
            "properties": {"error": {
                "type": "object",
                "required": ["reason", "detail"],
                "properties": {"reason": reference("Reason"), "detail": detail},
            }},
        },
    })
}
