//! Compiles the protocol with a pure Rust compiler: a fresh machine needs no protoc.

use std::error::Error;
use std::path::PathBuf;

use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::{Label, Type};

/// Fields that JSON leaves out where they are absent.
const OPTIONALS: &[&str] = &[
    "OpenRequest.open_id",
    "OpenRequest.task",
    "OpenRequest.attempt",
    "OpenRequest.acquire",
    "FirstAcquire.seen",
    "Session.grant",
    "Session.task",
    "Session.attempt",
    "SessionState.task",
    "SessionState.attempt",
    "SessionSummary.task",
    "SessionSummary.attempt",
    "GetTaskRequest.principal",
    "TaskState.kept_until_ms",
    "ClearTaskRequest.principal",
    "Event.replaced_by",
    "HistoryGrant.replaced_by",
    "KeepAliveRequest.grants",
    "KeepAliveRequest.progress",
    "GetSessionRequest.page",
    "SessionState.next_page",
    "ListSessionsRequest.page",
    "ListSessionsResponse.next_page",
    "CancelWaitResponse.epoch",
    "ScopeState.metadata",
    "WatchRequest.after",
    "Event.ended",
    "Event.holder",
    "Event.session",
    "PutRecordRequest.expected_revision",
    "PutRecordRequest.intent_id",
    "PutRecordRequest.request_id",
    "PutRecordResponse.request_id",
    "Record.epoch",
    "Record.expires_ms",
    "ListRecordsRequest.page",
    "ListRecordsResponse.next_page",
    "RecordInfo.expires_ms",
    "RecordInfo.principal",
    "RecordUsage.principal",
    "Limits.record_bytes",
    "Principal.record_bytes",
    "SetLimitsResponse.record_bytes",
    "DeleteRecordRequest.expected_revision",
    "DeleteRecordRequest.intent_id",
    "DeleteRecordRequest.request_id",
    "DeleteRecordResponse.request_id",
    "KeepAliveResponse.reason",
    "KeepAliveResponse.message",
    "RevokeRequest.epoch",
    "ScopeState.epoch",
    "ScopeState.holder",
    "ScopeState.session",
    "ScopeState.position",
    "ListRequest.page",
    "ListResponse.next_page",
    "ListResponse.delayed",
    "StatusResponse.leader",
    "StatusResponse.tasks_percent",
    "StatusResponse.forwards",
    "StatusResponse.expiring_tokens",
    "ExpiringTokens.principal",
    "ExpiringTokens.label",
    "BundleStatus.chain_percent",
    "Health.tolerated_failures",
    "Node.key_too_new",
    "Node.flush_us",
    "Node.formats",
    "Node.recorded_addresses",
    "Node.round_trip_us",
    "OpenRequest.holder_key",
    "Session.holder_key",
    "ListPermissionsRequest.page",
    "ListPermissionsResponse.next_page",
    "Principal.limits",
    "Token.expires_ms",
    "Limits.sessions",
    "Limits.grants",
    "Limits.waits",
    "Limits.requests_per_second",
    "SetLimitsRequest.limits",
    "AuditRequest.page",
    "AuditResponse.next_page",
    "AuditRecord.principal",
    "Member.matched",
    "AcquireRequest.seen",
    "StatusResponse.rollback",
    "StatusResponse.not_ready",
    "StatusResponse.bundle",
    "StatusResponse.health",
    "PromoteMemberRequest.replaces",
    "PutIdentityRuleRequest.keys",
    "PutIdentityRuleRequest.ca",
    "IssuerState.fetched_ms",
    "IssuerState.error",
    "WhoAmIResponse.principal",
    "WhoAmIResponse.rule",
    "WhoAmIResponse.issuer",
    "WhoAmIResponse.subject",
    "WhoAmIResponse.label",
    "WhoAmIResponse.expires_ms",
    "Event.cause",
    "Node.version",
    "StatusResponse.history",
    "ListHistoryResponse.next_page",
    "ListHistoryRequest.epoch",
    "ListHistoryRequest.at_ms",
    "ListHistoryRequest.since_ms",
    "ListHistoryRequest.until_ms",
    "ListHistoryRequest.page",
    "HistoryGap.rolled_back",
    "HistoryGrant.holder",
    "HistoryGrant.principal",
    "HistoryGrant.metadata",
    "HistoryGrant.end_ms",
    "HistoryGrant.cause",
    "HistoryGrant.revoked_by",
];

fn main() -> Result<(), Box<dyn Error>> {
    // A link to the top of the checkout. `cargo package` copies the files behind it.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("proto");
    let public = "epochd/v1/epochd.proto";
    let batch = "epochd/v1/batch.proto";
    let internal = "epochd/raft/v1/raft.proto";
    for file in [public, batch, internal] {
        println!("cargo::rerun-if-changed={}", root.join(file).display());
    }

    let descriptors = protox::compile([public, batch, internal], [&root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // Reflection serves the public part only.
    let reflected = protox::compile([public], [&root])?;
    std::fs::write(out.join("public.bin"), prost_encode(&reflected))?;
    let batch = protox::compile([batch], [&root])?;
    std::fs::write(out.join("batch.bin"), prost_encode(&batch))?;

    // JSON mirrors the public messages: same names, unknown fields refused, what is absent is
    // the default (and then refused by the same check as over gRPC).
    let json = "#[derive(serde::Serialize, serde::Deserialize)] \
                #[serde(default, deny_unknown_fields)]";
    let mut builder = tonic_prost_build::configure()
        .codec_path("crate::codec::SmallBuffers")
        .bytes(".epochd.raft.v1")
        .btree_map(".epochd.v1")
        .type_attribute(".epochd.v1", json)
        // Programs rely on these traits. prost omits them if a message has a repeated message field.
        .type_attribute(".epochd.v1.KeepAliveResponse", "#[derive(Eq, Hash)]");
    let files = reflected.file.iter();
    for file in files.filter(|file| file.package() == "epochd.v1") {
        for message in &file.message_type {
            for field in &message.field {
                let path = format!(".epochd.v1.{}.{}", message.name(), field.name());
                for attribute in serde_attributes(field) {
                    builder = builder.field_attribute(&path, format!("#[serde({attribute})]"));
                }
            }
        }
    }
    builder = builder
        .field_attribute(
            "epochd.v1.PutRecordRequest.value",
            "#[serde(with = \"crate::base64url\")]",
        )
        .field_attribute(
            "epochd.v1.Record.value",
            "#[serde(with = \"crate::base64url::option\", skip_serializing_if = \"Option::is_none\")]",
        );
    // Older JSON clients refuse unknown fields, so these are left out when they are empty.
    for list in [
        "KeepAliveResponse.lost",
        "Node.cannot_reach",
        "Node.disks",
        "StatusResponse.records_near_limit",
    ] {
        builder = builder.field_attribute(
            format!("epochd.v1.{list}"),
            "#[serde(skip_serializing_if = \"Vec::is_empty\")]",
        );
    }
    // This one is never empty.
    builder = builder.field_attribute(
        "epochd.v1.MembersResponse.peer_cas",
        "#[serde(skip_serializing)]",
    );
    for optional in OPTIONALS {
        builder = builder.field_attribute(
            format!("epochd.v1.{optional}"),
            "#[serde(skip_serializing_if = \"Option::is_none\")]",
        );
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}

/// What lets a field be read from protobuf's own JSON, too: its camel-case name, a quoted number, null.
fn serde_attributes(field: &FieldDescriptorProto) -> Vec<String> {
    let mut attributes = Vec::new();
    if field.json_name() != field.name() {
        attributes.push(format!("alias = {:?}", field.json_name()));
    }
    if field.type_name() == ".google.protobuf.Duration" {
        attributes.push(r#"with = "crate::duration""#.to_owned());
        attributes.push(r#"skip_serializing_if = "Option::is_none""#.to_owned());
    }
    let reader = match (field.r#type(), field.proto3_optional()) {
        _ if field.label() == Label::Repeated => Some("nullable"),
        (Type::Uint64 | Type::Uint32, true) => Some("optional_number"),
        (Type::Uint64 | Type::Uint32, false) => Some("number"),
        (Type::String | Type::Bool, false) => Some("nullable"),
        _ => None,
    };
    attributes
        .extend(reader.map(|reader| format!(r#"deserialize_with = "crate::json::{reader}""#)));
    attributes
}

fn prost_encode(set: &impl prost::Message) -> Vec<u8> {
    set.encode_to_vec()
}
