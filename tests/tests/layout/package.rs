//! The workspace's packages, as `cargo metadata` describes them.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

/// The package that only unifies the features of third-party crates.
pub(crate) const TEST_DEPENDENCIES: &str = "test-dependencies";

pub(crate) struct Package {
    /// Without the prefix `roster-`.
    pub(crate) name: String,
    pub(crate) metadata: Value,
}

impl Package {
    pub(crate) fn all() -> Vec<Self> {
        let mut cargo = Command::new(env!("CARGO"));
        let output = cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
        let package = |metadata: &Value| Self { name: short(&metadata["name"]), metadata: metadata.clone() };
        metadata["packages"].as_array().unwrap().iter().map(package).collect()
    }

    pub(crate) fn dependencies(&self) -> impl Iterator<Item = &Value> {
        self.metadata["dependencies"].as_array().unwrap().iter()
    }

    /// The root files of its library and programs.
    pub(crate) fn crate_roots(&self) -> impl Iterator<Item = &Path> {
        let targets = self.metadata["targets"].as_array().unwrap().iter();
        let targets = targets.filter(|target| matches!(target["kind"][0].as_str(), Some("lib" | "bin")));
        targets.map(|target| Path::new(target["src_path"].as_str().unwrap()))
    }

    /// The text of all its Rust files, and of those that they include with `#[path]`.
    pub(crate) fn source(&self) -> String {
        fn read(directory: &Path, text: &mut String) {
            for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() && !path.join("Cargo.toml").exists() {
                    read(&path, text);
                } else if path.extension().is_some_and(|extension| extension == "rs") {
                    let own = fs::read_to_string(path).unwrap();
                    for included in own.lines().filter_map(|line| line.strip_prefix("#[path = \"")?.strip_suffix("\"]"))
                    {
                        text.push_str(&fs::read_to_string(directory.join(included)).unwrap());
                    }
                    text.push_str(&own);
                }
            }
        }
        let mut text = String::new();
        read(Path::new(self.metadata["manifest_path"].as_str().unwrap()).parent().unwrap(), &mut text);
        text
    }
}

pub(crate) fn short(name: &Value) -> String {
    name.as_str().unwrap().trim_start_matches("roster-").to_owned()
}
