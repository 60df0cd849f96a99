//! Latency histograms in compressed form.

use hdrhistogram::Histogram;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use crate::histogram::{pack, unpack};

/// A histogram in its JSON representation, 1 to 2 KB in size.
///
/// Decompressed, a histogram has a bucket for every possible latency: 136 KiB for each second of an experiment that
/// runs for hours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Latency(Box<str>);

impl Latency {
    pub fn histogram(&self) -> Histogram<u64> {
        unpack(&self.0).expect("validated on construction")
    }

    /// HdrHistogram's compressed form in base64.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&Histogram<u64>> for Latency {
    fn from(histogram: &Histogram<u64>) -> Self {
        Self(pack(histogram).expect("only a count above 2^63 cannot be serialized").into())
    }
}

impl Default for Latency {
    fn default() -> Self {
        Histogram::new(3).expect("three digits are few enough").into()
    }
}

impl From<Histogram<u64>> for Latency {
    fn from(histogram: Histogram<u64>) -> Self {
        Self::from(&histogram)
    }
}

impl<'de> Deserialize<'de> for Latency {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        unpack(&text).map_err(D::Error::custom)?;
        Ok(Self(text.into()))
    }
}
