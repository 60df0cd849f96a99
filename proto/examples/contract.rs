//! Prints the API contract, one line per item that clients may rely on: methods, fields with their numbers and types,
//! and enum values. `tests/released/make` uses it to record the contract of a release.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

#[allow(dead_code, reason = "the test has this file as a module")]
fn main() {
    for line in lines(roster_proto::wire::DESCRIPTORS) {
        println!("{line}");
    }
}

/// Lists the contract of an encoded `FileDescriptorSet`.
pub(crate) fn lines(descriptors: &[u8]) -> BTreeSet<String> {
    let files = FileDescriptorSet::decode(descriptors).expect("our own descriptors");
    let mut lines = BTreeSet::new();
    for file in &files.file {
        let package = file.package();
        file.message_type.iter().for_each(|message| note_message(package, message, &mut lines));
        file.enum_type.iter().for_each(|kind| note_enum(package, kind, &mut lines));
        file.service.iter().for_each(|service| note_service(package, service, &mut lines));
    }
    lines
}

fn note_message(within: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let name = format!("{within}.{}", message.name());
    lines.insert(format!("message {name}"));
    for field in &message.field {
        let oneof = field.oneof_index.filter(|_| !field.proto3_optional());
        let oneof = oneof.and_then(|index| message.oneof_decl.get(usize::try_from(index).ok()?));
        let oneof = oneof.map_or_else(String::new, |oneof| format!(", one of {}", oneof.name()));
        lines.insert(format!("field {name}.{} = {}: {}{oneof}", field.name(), field.number(), kind(field)));
    }
    message.nested_type.iter().for_each(|nested| note_message(&name, nested, lines));
    message.enum_type.iter().for_each(|nested| note_enum(&name, nested, lines));
}

fn kind(field: &FieldDescriptorProto) -> String {
    let label = match field.label() {
        Label::Repeated => "repeated ",
        _ if field.proto3_optional() => "optional ",
        _ => "",
    };
    match field.r#type() {
        Type::Message | Type::Enum => format!("{label}{}", field.type_name()),
        scalar => format!("{label}{}", scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase()),
    }
}

fn note_enum(within: &str, kind: &EnumDescriptorProto, lines: &mut BTreeSet<String>) {
    for value in &kind.value {
        lines.insert(format!("value {within}.{}.{} = {}", kind.name(), value.name(), value.number()));
    }
}

fn note_service(package: &str, service: &ServiceDescriptorProto, lines: &mut BTreeSet<String>) {
    let stream = |streams: bool| if streams { "stream " } else { "" };
    for method in &service.method {
        lines.insert(format!(
            "method {package}.{}/{}: {}{} -> {}{}",
            service.name(),
            method.name(),
            stream(method.client_streaming()),
            method.input_type(),
            stream(method.server_streaming()),
            method.output_type(),
        ));
    }
}
