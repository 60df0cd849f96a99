//! Serializes histograms in JSON as base64 of HdrHistogram's compressed format, which other tools can read.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hdrhistogram::{
    Histogram,
    serialization::{Deserializer as Reader, Serializer as _, V2DeflateSerializer},
};
use serde::{Deserialize, Deserializer, Serializer, de::Error as _, ser::Error as _};

pub fn serialize<S: Serializer>(histogram: &Histogram<u64>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&pack(histogram).map_err(S::Error::custom)?)
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Histogram<u64>, D::Error> {
    unpack(&String::deserialize(from)?).map_err(D::Error::custom)
}

pub(crate) fn pack(histogram: &Histogram<u64>) -> Result<String, String> {
    let mut bytes = Vec::new();
    V2DeflateSerializer::new().serialize(histogram, &mut bytes).map_err(|error| error.to_string())?;
    Ok(BASE64_STANDARD.encode(bytes))
}

pub(crate) fn unpack(text: &str) -> Result<Histogram<u64>, String> {
    let bytes = BASE64_STANDARD.decode(text).map_err(|error| error.to_string())?;
    Reader::new().deserialize(&mut bytes.as_slice()).map_err(|error| error.to_string())
}
