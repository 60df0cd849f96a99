use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "types",
        "control",
        "containers",
        "history",
        "live",
        "builds",
        "library",
        "networks",
        "volumes",
        "files",
        "faults",
        "scheduler",
        "inventory",
        "checks",
        "dispatch",
        "cluster",
    ]
    .map(|name| format!("roster/v1/{name}.proto"));
    let descriptors = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // gRPC reflection serves this file.
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    // Much larger than the other variants of their messages.
    let boxed = [
        "ContainerAnswer.answer.usage",
        "ContainerRequest.request.prepare",
        "Request.request.prepare",
        "InventoryChange.change.service",
        "InventoryChange.change.task",
        "InventoryChange.change.node",
        "InventoryChange.change.network",
        "InventoryChange.change.earlier_spec",
    ];
    // These messages hold secrets, which must not be logged: `convert::files` implements a redacted `Debug` for them.
    let secret = [
        "StackFile",
        "FileContent",
        "CreateFileRequest",
        "FilesKeyRequest",
        "FilesKeyResponse",
        "BuildOrder",
        "RegistryLogin",
    ]
    .map(|message| format!("roster.v1.{message}"));
    let builder = tonic_prost_build::configure().btree_map(".").bytes(".").skip_debug(secret);
    boxed
        .iter()
        .fold(builder, |builder, field| builder.boxed(format!("roster.v1.{field}")))
        .compile_fds(descriptors)?;
    println!("cargo::rerun-if-changed=proto");
    Ok(())
}
