//! Distinguishes and validates image manifests and indexes.

use oci_spec::image::{Descriptor, DigestAlgorithm, ImageIndex, ImageManifest};
use serde::Deserialize;

use super::{
    digest::Digest,
    error::ImageError,
    limits::Limits,
    platform::{self, Host},
};

/// A document that an image descriptor can refer to.
#[derive(Debug)]
pub(super) enum Document {
    Index(Box<ImageIndex>),
    Manifest(Box<ImageManifest>),
}

/// The fields that distinguish an index from a manifest.
#[derive(Deserialize)]
struct Probe {
    manifests: Option<serde::de::IgnoredAny>,
    layers: Option<serde::de::IgnoredAny>,
    config: Option<serde::de::IgnoredAny>,
}

impl Document {
    /// Rejects a document that is valid as both, because two clients could see different images (CVE-2021-41190).
    pub(super) fn parse(bytes: &[u8], place: &str, limits: &Limits) -> Result<Self, ImageError> {
        let malformed = |error: serde_json::Error| ImageError::bad(place, format!("it is malformed: {error}"));
        let probe: Probe = serde_json::from_slice(bytes).map_err(malformed)?;
        match (probe.manifests.is_some(), probe.layers.is_some() || probe.config.is_some()) {
            (true, false) => Ok(Self::Index(Box::new(serde_json::from_slice(bytes).map_err(malformed)?))),
            (false, true) => {
                let manifest: ImageManifest = serde_json::from_slice(bytes).map_err(malformed)?;
                if manifest.layers().len() > limits.layers {
                    let what = format!("the number of layers in {place}");
                    return Err(ImageError::TooLarge { what, limit: limits.layers as u64 });
                }
                Ok(Self::Manifest(Box::new(manifest)))
            }
            (true, true) => Err(ImageError::bad(place, "it is an index and a manifest at once")),
            (false, false) => Err(ImageError::bad(place, "it is neither an image manifest nor an index")),
        }
    }
}

pub(super) fn digest_of(descriptor: &Descriptor, place: &str) -> Result<Digest, ImageError> {
    let digest = descriptor.digest();
    if *digest.algorithm() != DigestAlgorithm::Sha256 {
        let what =
            format!("it has a {} digest, but only sha256 is supported: rebuild it with sha256", digest.algorithm());
        return Err(ImageError::bad(place, what));
    }
    digest.to_string().parse().map_err(|error: super::digest::InvalidDigest| ImageError::bad(place, error.to_string()))
}

/// Selects the descriptor that best matches this host's platform.
pub(super) fn select_platform<'d>(
    descriptors: &[&'d Descriptor],
    reference: &str,
) -> Result<&'d Descriptor, ImageError> {
    platform::best(descriptors, Host::this(), reference).map(|best| best[0])
}

/// Returns the descriptors in the `index.json` of an image layout. Docker 25.0 writes `null` for an empty list.
pub(super) fn listed(index_json: &[u8], place: &str) -> Result<Vec<Descriptor>, ImageError> {
    #[derive(Deserialize)]
    struct Index {
        manifests: Option<Vec<Descriptor>>,
        layers: Option<serde::de::IgnoredAny>,
        config: Option<serde::de::IgnoredAny>,
    }
    let index: Index = serde_json::from_slice(index_json)
        .map_err(|error| ImageError::bad(place, format!("it is malformed: {error}")))?;
    match (index.layers, index.config) {
        (None, None) => Ok(index.manifests.unwrap_or_default()),
        _ => Err(ImageError::bad(place, "it is a manifest, not an index")),
    }
}
