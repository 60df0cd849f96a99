//! CPU architectures of nodes and images.

use std::collections::BTreeSet;

/// The architectures that an image is for, by their [normalized](normalize) names.
pub type Architectures = BTreeSet<String>;

/// The label with which an agent reports the architecture that its host emulates.
pub const EMULATES_LABEL: &str = "roster.emulates";

/// Normalizes an architecture name to the kernel's, because Go, images and users spell some differently.
pub fn normalize(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    match name.as_str() {
        "amd64" | "x86-64" => "x86_64".to_owned(),
        "arm64" => "aarch64".to_owned(),
        "386" | "x86" | "i386" | "i486" | "i586" => "i686".to_owned(),
        "loong64" => "loongarch64".to_owned(),
        _ if name.starts_with("armv") && name.ends_with('l') => "arm".to_owned(),
        _ => name,
    }
}

/// Whether a node runs an image without emulation. A 64-bit node also runs the corresponding 32-bit architecture.
pub fn runs(node: &str, image: &str) -> bool {
    let (node, image) = (normalize(node), normalize(image));
    node == image || matches!((node.as_str(), image.as_str()), ("x86_64", "i686") | ("aarch64", "arm"))
}

/// Whether a node runs one of an image's variants. A node that reports no architecture is assumed to.
pub fn runs_any(node: &str, image: &Architectures) -> bool {
    node.is_empty() || image.contains(node) || image.iter().any(|image| runs(node, image))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_runs_its_own_architecture_and_the_32_bit_one() {
        for (node, image) in [("x86_64", "amd64"), ("x86_64", "386"), ("aarch64", "arm"), ("armv7l", "arm")] {
            assert!(runs(node, image), "{image} on {node}");
        }
        for (node, image) in [("x86_64", "arm64"), ("aarch64", "386"), ("i686", "amd64"), ("armv7l", "arm64")] {
            assert!(!runs(node, image), "{image} on {node}");
        }
    }
}
