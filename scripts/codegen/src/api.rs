//! Generates the messages, clients and servers of `epoch-proto`, and the descriptors for reflection.

use std::fs;
use std::path::Path;

use anyhow::Result;
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorSet};

/// The fields that JSON writes as `null` when they are absent. Any other absent field is left out.
const NULL_WHEN_ABSENT: &[&str] = &[
    "Grant.position",
    "GrantPermissionRequest.prefix",
    "HistoryGrant.position",
    "Member.process",
    "RevokePermissionRequest.prefix",
    "SessionGrant.position",
    "StatusResponse.clock",
];

pub(crate) fn generate(sources: &Path, out: &Path) -> Result<()> {
    let public = "epochd/v1/epochd.proto";
    let batch = "epochd/v1/batch.proto";
    let internal = "epochd/raft/v1/raft.proto";
    let descriptors = protox::compile([public, batch, internal], [sources])?;

    // Reflection serves only the public part.
    let reflected = protox::compile([public], [sources])?;
    fs::write(out.join("public.bin"), reflected.encode_to_vec())?;
    fs::write(out.join("unary.rs"), unary_impls(&reflected))?;
    let batch = protox::compile([batch], [sources])?;
    fs::write(out.join("batch.bin"), batch.encode_to_vec())?;

    // JSON uses the names of the public messages, and refuses unknown fields. An absent field gets its
    // default value, which the handler then checks as it does over gRPC.
    let json = "#[derive(serde::Serialize, serde::Deserialize)] \
                #[serde(default, deny_unknown_fields)]";
    let mut builder = tonic_prost_build::configure()
        .out_dir(out)
        .codec_path("crate::codec::SmallBuffers")
        .bytes(".epochd.raft.v1")
        .btree_map(".epochd.v1")
        .type_attribute(".epochd.v1", json)
        // Users' programs rely on these traits, so derive them explicitly. prost omits them if a
        // message has a repeated message field.
        .type_attribute(".epochd.v1.KeepAliveResponse", "#[derive(Eq, Hash)]");
    let files = reflected.file.iter();
    for file in files.filter(|file| file.package() == "epochd.v1") {
        for message in &file.message_type {
            for field in &message.field {
                let name = format!("{}.{}", message.name(), field.name());
                let path = format!(".epochd.v1.{name}");
                for attribute in serde_attributes(&name, field) {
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
            "#[serde(with = \"crate::base64url::option\")]",
        );
    // The manual shows these lists as optional: JSON leaves them out when they are empty.
    for list in [
        "KeepAliveResponse.lost",
        "Node.cannot_reach",
        "Node.disks",
        "StatusResponse.records_near_limit",
        "StatusResponse.tasks_near_limit",
    ] {
        builder = builder.field_attribute(
            format!("epochd.v1.{list}"),
            "#[serde(skip_serializing_if = \"Vec::is_empty\")]",
        );
    }
    // Only `epochctl cluster form` needs `peer_cas`, and it calls over gRPC. JSON has no such field.
    builder = builder.field_attribute(
        "epochd.v1.MembersResponse.peer_cas",
        "#[serde(skip_serializing)]",
    );
    builder.compile_fds(descriptors)?;
    Ok(())
}

/// Returns the serde attributes of the field `name`. They leave an absent field out, and also accept
/// protobuf's own JSON: the camel-case name, a quoted number, and `null`.
fn serde_attributes(name: &str, field: &FieldDescriptorProto) -> Vec<String> {
    let mut attributes = Vec::new();
    if field.json_name() != field.name() {
        attributes.push(format!("alias = {:?}", field.json_name()));
    }
    if field.type_name() == ".google.protobuf.Duration" {
        attributes.push(r#"with = "crate::duration""#.to_owned());
    }
    let is_message = field.r#type() == Type::Message && field.label() != Label::Repeated;
    if (is_message || field.proto3_optional()) && !NULL_WHEN_ABSENT.contains(&name) {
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

/// Returns the source that implements `Unary` for the request of each RPC without a stream.
fn unary_impls(public: &FileDescriptorSet) -> String {
    let rust_path = |message: &str| message.replace(".epochd.v1.", "crate::v1::");
    let mut source = "// This file is @generated by epochd-codegen.\n".to_owned();
    for service in public.file.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            if method.client_streaming() || method.server_streaming() {
                continue;
            }
            let request = rust_path(method.input_type());
            let reply = rust_path(method.output_type());
            let path = format!("/epochd.v1.{}/{}", service.name(), method.name());
            source += &format!(
                "impl Unary for {request} {{\n    type Reply = {reply};\n    \
                 const PATH: &'static str = {path:?};\n}}\n"
            );
        }
    }
    source
}
