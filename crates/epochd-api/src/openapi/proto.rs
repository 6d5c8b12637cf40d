//! The public proto's services and messages, each with its comment.

use std::collections::BTreeMap;

use prost::Message as _;
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

const PACKAGE: &str = "epochd.v1";
/// The field number of a file's messages in `descriptor.proto`. Source info locates a comment by a
/// path of such field numbers and of indexes.
const MESSAGES: i32 = 4;
const SERVICES: i32 = 6;
/// The field number of a message's fields, and also of a service's methods.
const MEMBERS: i32 = 2;

#[derive(Default)]
pub(super) struct Proto {
    /// The services' names and comments, in the proto's order.
    pub(super) services: Vec<(String, String)>,
    /// The methods, keyed by `Service.Method`.
    pub(super) methods: BTreeMap<String, Method>,
    pub(super) messages: BTreeMap<String, Message>,
    /// The value field of each map, keyed by the name of the entry message that protobuf generates
    /// for the map.
    pub(super) map_values: BTreeMap<String, Field>,
}

pub(super) struct Method {
    pub(super) comment: String,
    pub(super) request: String,
    pub(super) reply: String,
}

pub(super) struct Message {
    pub(super) comment: String,
    pub(super) fields: Vec<Field>,
}

pub(super) struct Field {
    pub(super) comment: String,
    pub(super) descriptor: FieldDescriptorProto,
}

impl Field {
    pub(super) fn name(&self) -> &str {
        self.descriptor.name()
    }

    /// Returns the name of the field's message type. The name is empty for a scalar field.
    pub(super) fn message(&self) -> &str {
        local(self.descriptor.type_name())
    }

    /// Whether a request must set this field. proto3 can say so only in the field's comment.
    pub(super) fn is_required(&self) -> bool {
        self.comment.starts_with("Required")
    }
}

impl Proto {
    pub(super) fn read() -> Option<Self> {
        let set = FileDescriptorSet::decode(epoch_proto::PUBLIC_DESCRIPTORS).ok()?;
        let mut proto = Self::default();
        for file in set.file.iter().filter(|file| file.package() == PACKAGE) {
            let locations = file.source_code_info.as_ref()?.location.iter();
            let comments: BTreeMap<_, _> = locations
                .map(|location| (location.path.as_slice(), location.leading_comments()))
                .collect();
            let comment = |path: &[i32]| {
                let words = comments.get(path).unwrap_or(&"").split_whitespace();
                words.collect::<Vec<_>>().join(" ")
            };
            for (index, service) in (0..).zip(&file.service) {
                let name = service.name();
                let about = comment(&[SERVICES, index]);
                proto.services.push((name.to_owned(), about));
                for (member, method) in (0..).zip(&service.method) {
                    let name = format!("{name}.{}", method.name());
                    let method = Method {
                        comment: comment(&[SERVICES, index, MEMBERS, member]),
                        request: local(method.input_type()).to_owned(),
                        reply: local(method.output_type()).to_owned(),
                    };
                    proto.methods.insert(name, method);
                }
            }
            for (index, message) in (0..).zip(&file.message_type) {
                proto.add(message, |path| {
                    comment(&[&[MESSAGES, index], path].concat())
                });
            }
        }
        Some(proto)
    }

    fn add(&mut self, message: &DescriptorProto, comment: impl Fn(&[i32]) -> String) {
        let name = message.name();
        let field = |descriptor: &FieldDescriptorProto, comment| Field {
            comment,
            descriptor: descriptor.clone(),
        };
        for entry in &message.nested_type {
            if let [_key, value] = entry.field.as_slice() {
                let entry = format!("{name}.{}", entry.name());
                self.map_values.insert(entry, field(value, String::new()));
            }
        }
        let fields = (0..).zip(&message.field);
        let fields =
            fields.map(|(member, descriptor)| field(descriptor, comment(&[MEMBERS, member])));
        let message = Message {
            comment: comment(&[]),
            fields: fields.collect(),
        };
        self.messages.insert(name.to_owned(), message);
    }

    pub(super) fn is_request(&self, message: &str) -> bool {
        self.methods
            .values()
            .any(|method| method.request == message)
    }

    /// Whether the message is a request, or part of one. The recursion ends, because no message
    /// contains itself.
    pub(super) fn is_input(&self, message: &str) -> bool {
        let contains =
            |outer: &Message| outer.fields.iter().any(|field| field.message() == message);
        let mut outers = self.messages.iter().filter(|(_, outer)| contains(outer));
        self.is_request(message) || outers.any(|(name, _)| self.is_input(name))
    }
}

fn local(type_name: &str) -> &str {
    type_name.trim_start_matches(".epochd.v1.")
}
