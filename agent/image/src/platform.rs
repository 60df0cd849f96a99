//! Selects the platform of a multi-platform image that best matches this host.
//!
//! The order is containerd's: the host's own architecture before an older compatible one, and the baseline variant
//! first, because it is the best tested. A variant that needs instructions that the CPU lacks is rejected.

use std::{fs, path::Path};

use oci_spec::image::{Descriptor, Platform};
use roster_model::architecture::{Architectures, normalize, runs};

use super::error::ImageError;

/// A host's CPU architecture and variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// The architecture by its Go name (`GOARCH`), which images use.
    pub(super) architecture: &'static str,
    /// The highest supported variant: 1 to 4 for amd64, 5 to 8 for arm, otherwise unused.
    variant: u32,
}

impl Host {
    pub(super) fn this() -> Self {
        let architecture = host_architecture();
        Self { architecture, variant: host_variant(architecture) }
    }

    /// The baseline CPU of one of the two common architectures.
    pub(super) fn baseline(architecture: &str) -> Option<Self> {
        BASELINES.into_iter().find(|host| normalize(host.architecture) == normalize(architecture))
    }

    /// The other common architecture, if this host emulates it.
    pub(super) fn emulated() -> Option<Self> {
        BASELINES.into_iter().find(|host| {
            host.architecture != host_architecture() && is_emulated(BINFMT_MISC.as_ref(), host.architecture)
        })
    }

    /// Ranks an image's platform: lower is better, and `None` means that the host cannot run it.
    fn rank(self, architecture: &str, variant: Option<&str>) -> Option<u32> {
        let variant = variant.unwrap_or_default();
        let number = |text: &str| text.strip_prefix('v').unwrap_or(text).parse::<u32>().ok();
        match (self.architecture, architecture) {
            ("amd64", "amd64") if variant.is_empty() => Some(0),
            ("amd64", "amd64") => number(variant).filter(|n| *n <= self.variant).map(|n| n.saturating_sub(1)),
            ("amd64", "386") => Some(OLDER),
            ("arm64", "arm64") => Some(u32::from(!matches!(variant, "" | "v8" | "8"))),
            ("arm64", "arm") => Some(OLDER + 8 - number(variant).unwrap_or(PLAIN_ARM).min(8)),
            // An image without a variant is assumed to be v7, but may still run on an older CPU.
            ("arm", "arm") if variant.is_empty() && self.variant < PLAIN_ARM => Some(OLDER),
            ("arm", "arm") => self.variant.checked_sub(number(variant).unwrap_or(PLAIN_ARM)),
            (own, other) => (own == other).then_some(u32::from(!variant.is_empty())),
        }
    }

    fn rank_of(self, platform: &Platform) -> Option<u32> {
        let is_linux = platform.os().to_string() == "linux";
        is_linux.then(|| self.rank(&platform.architecture().to_string(), platform.variant().as_deref())).flatten()
    }
}

/// The first rank of images for an older compatible architecture.
const OLDER: u32 = 100;
const PLAIN_ARM: u32 = 7;
const BASELINES: [Host; 2] = [Host { architecture: "amd64", variant: 1 }, Host { architecture: "arm64", variant: 0 }];

/// The host's architecture by its Go name (`GOARCH`).
pub(super) fn host_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

fn host_variant(architecture: &str) -> u32 {
    match architecture {
        "amd64" => amd64_level(),
        // armv6l, armv7l; a 64-bit kernel runs all of them.
        "arm" => {
            let machine = nix::sys::utsname::uname().ok().map(|name| name.machine().to_string_lossy().into_owned());
            let digit = machine.and_then(|machine| machine.strip_prefix("armv")?.chars().next()?.to_digit(10));
            digit.unwrap_or(8)
        }
        _ => 0,
    }
}

/// The x86-64 psABI's levels (its section 3.1.1).
#[cfg(target_arch = "x86_64")]
fn amd64_level() -> u32 {
    use std::arch::is_x86_feature_detected as has;
    let second = has!("cmpxchg16b") && has!("popcnt") && has!("sse4.1") && has!("sse4.2") && has!("ssse3");
    let third = has!("avx2") && has!("bmi1") && has!("bmi2") && has!("f16c") && has!("fma") && has!("lzcnt");
    let fourth = has!("avx512f") && has!("avx512bw") && has!("avx512cd") && has!("avx512dq") && has!("avx512vl");
    match (second, third && has!("movbe"), fourth) {
        (true, true, true) => 4,
        (true, true, false) => 3,
        (true, false, _) => 2,
        (false, ..) => 1,
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn amd64_level() -> u32 {
    1
}

/// Returns the descriptors that best match `host`. One without a platform is used only if no other matches.
pub(super) fn best<'d>(
    descriptors: &[&'d Descriptor],
    host: Host,
    reference: &str,
) -> Result<Vec<&'d Descriptor>, ImageError> {
    let rank = |descriptor: &Descriptor| match descriptor.platform() {
        Some(platform) => host.rank_of(platform),
        None => Some(u32::MAX),
    };
    let ranked: Vec<(u32, &'d Descriptor)> = descriptors.iter().filter_map(|d| Some((rank(d)?, *d))).collect();
    let Some(lowest) = ranked.iter().map(|(rank, _)| *rank).min() else {
        let platforms = descriptors.iter().filter_map(|descriptor| descriptor.platform().as_ref());
        return Err(ImageError::NoPlatform {
            reference: reference.to_owned(),
            wanted: format!("linux/{}", host.architecture),
            // BuildKit's attestation manifests have the platform `unknown/unknown`.
            offered: platforms.filter(|platform| platform.os().to_string() != "unknown").map(shown).collect(),
        });
    };
    Ok(ranked.into_iter().filter(|(rank, _)| *rank == lowest).map(|(_, descriptor)| descriptor).collect())
}

/// The architectures of an index's Linux images. Empty if an entry has no platform, because any host may select it.
pub(super) fn architectures(descriptors: &[Descriptor]) -> Architectures {
    let platforms: Option<Vec<&Platform>> = descriptors.iter().map(|it| it.platform().as_ref()).collect();
    let linux = platforms.into_iter().flatten().filter(|platform| platform.os().to_string() == "linux");
    linux.map(|platform| normalize(&platform.architecture().to_string())).collect()
}

/// Whether an image of this architecture is for one of the `nodes`' architectures, and not for this host's.
pub(super) fn is_for_others(image: &str, nodes: &[String]) -> bool {
    !runs(host_architecture(), image) && nodes.iter().any(|node| runs(node, image))
}

/// Where the kernel lists the interpreters of foreign programs.
pub(super) const BINFMT_MISC: &str = "/proc/sys/fs/binfmt_misc";

/// Whether QEMU or Rosetta is registered in `binfmt_misc` for programs of this architecture.
pub(super) fn is_emulated(binfmt_misc: &Path, architecture: &str) -> bool {
    let is_enabled = |name: &str| fs::read(binfmt_misc.join(name)).is_ok_and(|entry| entry.starts_with(b"enabled"));
    match normalize(architecture).as_str() {
        "x86_64" => is_enabled("qemu-x86_64") || is_enabled("rosetta"),
        "i686" => is_enabled("qemu-i386"),
        // The name comes from an image, and becomes part of a path.
        other => !other.contains('/') && is_enabled(&format!("qemu-{other}")),
    }
}

fn shown(platform: &Platform) -> String {
    let variant = platform.variant().as_ref().map(|variant| format!("/{variant}")).unwrap_or_default();
    format!("{}/{}{variant}", platform.os(), platform.architecture())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn chosen(host: (&'static str, u32), offered: &[&str]) -> Option<String> {
        let descriptors: Vec<Descriptor> = offered
            .iter()
            .map(|platform| {
                let parts: Vec<&str> = platform.split('/').collect();
                let mut platform = json!({"os": parts[0], "architecture": parts[1]});
                if let Some(variant) = parts.get(2) {
                    platform["variant"] = json!(variant);
                }
                let digest = format!("sha256:{}", "0".repeat(64));
                let descriptor = json!({"mediaType": "x/y", "digest": digest, "size": 1, "platform": platform});
                serde_json::from_value(descriptor).unwrap()
            })
            .collect();
        let all: Vec<&Descriptor> = descriptors.iter().collect();
        let host = Host { architecture: host.0, variant: host.1 };
        best(&all, host, "web").ok().map(|found| shown(found[0].platform().as_ref().unwrap()))
    }

    #[test]
    fn only_enabled_interpreters_count_as_emulation() {
        let directory = tempfile::tempdir().unwrap();
        for (name, status) in [("qemu-aarch64", "enabled"), ("qemu-riscv64", "disabled"), ("rosetta", "enabled")] {
            fs::write(directory.path().join(name), format!("{status}\ninterpreter /usr/bin/{name}\n")).unwrap();
        }
        let emulated = ["arm64", "amd64", "riscv64", "s390x"].map(|it| is_emulated(directory.path(), it));
        assert_eq!(emulated, [true, true, false, false]);
    }

    #[test]
    fn the_platform_that_the_host_runs_best_is_chosen() {
        for (host, offered, expected) in [
            (("amd64", 3), &["linux/amd64/v3", "linux/amd64"][..], Some("linux/amd64")),
            (("amd64", 3), &["linux/amd64/v3", "linux/amd64/v1"], Some("linux/amd64/v1")),
            (("amd64", 3), &["linux/386", "linux/amd64/v3", "linux/amd64/v2"], Some("linux/amd64/v2")),
            (("amd64", 2), &["linux/amd64/v3", "linux/386"], Some("linux/386")),
            (("amd64", 2), &["linux/amd64/v3"], None),
            (("amd64", 1), &["windows/amd64", "linux/arm64", "linux/386"], Some("linux/386")),
            (("386", 0), &["linux/amd64", "linux/386"], Some("linux/386")),
            (("arm64", 0), &["linux/arm/v7", "linux/arm64/v8"], Some("linux/arm64/v8")),
            (("arm64", 0), &["linux/arm/v6", "linux/arm/v7", "linux/arm/v5"], Some("linux/arm/v7")),
            (("arm", 7), &["linux/arm/v5", "linux/arm/v6", "linux/arm/v8"], Some("linux/arm/v6")),
            (("arm", 7), &["linux/arm/v6", "linux/arm"], Some("linux/arm")),
            (("arm", 6), &["linux/arm/v7", "linux/arm", "linux/arm/v5"], Some("linux/arm/v5")),
            (("arm", 6), &["linux/arm/v7", "linux/arm"], Some("linux/arm")),
            (("arm", 6), &["linux/arm/v7", "linux/arm64"], None),
            (("riscv64", 0), &["linux/amd64", "linux/riscv64"], Some("linux/riscv64")),
            (("s390x", 0), &["linux/amd64", "unknown/unknown"], None),
        ] {
            assert_eq!(chosen(host, offered).as_deref(), expected, "of {offered:?} on {host:?}");
        }
    }

    #[test]
    fn a_platform_mismatch_lists_the_offered_variants() {
        let descriptor = json!({
            "mediaType": "x/y", "digest": format!("sha256:{}", "0".repeat(64)), "size": 1,
            "platform": {"os": "linux", "architecture": "amd64", "variant": "v3"},
        });
        let descriptor: Descriptor = serde_json::from_value(descriptor).unwrap();
        let error = best(&[&descriptor], Host { architecture: "amd64", variant: 2 }, "web").unwrap_err();
        assert_eq!(error.to_string(), "web has no image for linux/amd64, only for linux/amd64/v3");
    }
}
