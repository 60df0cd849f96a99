use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "types",
        "control",
        "containers",
        "live",
        "builds",
        "library",
        "networks",
        "volumes",
        "files",
        "faults",
        "scheduler",
        "dispatch",
        "cluster",
    ]
    .map(|name| format!("roster/v1/{name}.proto"));
    let descriptors = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // gRPC reflection serves this file.
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    // Much larger than the other variants of the response.
    let boxed = "roster.v1.ContainerAnswer.answer.usage";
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
    tonic_prost_build::configure()
        .btree_map(".")
        .bytes(".")
        .boxed(boxed)
        .skip_debug(secret)
        .compile_fds(descriptors)?;
    println!("cargo::rerun-if-changed=proto");
    Ok(())
}
