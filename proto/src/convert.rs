//! Conversions between wire messages and domain types: the only place where the format of incoming data is validated.
//!
//! Converting to the wire cannot fail (`From`). When converting from the wire (`TryFrom`), a missing field, an unknown
//! enum value, a malformed name or a number out of range is a [`ConvertError`] that names the field. Whether a
//! well-formed spec makes sense is checked elsewhere.

mod assessment;
mod autoscale;
mod cause;
mod choice;
mod container;
pub mod fault;
pub mod files;
mod health;
mod http;
mod incident;
mod kernel;
mod networks;
mod node;
mod order;
mod placement;
mod remote;
mod report;
mod rights;
mod schedule;
mod session;
mod spec;
mod task;
mod volumes;

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use roster_model::{id::InvalidId, spec::ExposedPort};

/// A malformed message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("field {field}: {problem}")]
pub struct ConvertError {
    pub field: String,
    pub problem: String,
}

impl ConvertError {
    fn new(field: &str, problem: impl ToString) -> Self {
        Self { field: field.to_owned(), problem: problem.to_string() }
    }

    fn missing(field: &str) -> Self {
        Self::new(field, "is missing")
    }

    /// Prefixes the field path with the field of the enclosing message.
    fn within(self, outer: &str) -> Self {
        Self { field: format!("{outer}.{}", self.field), ..self }
    }
}

/// Converts ports that are written as `80/tcp`.
fn exposed_ports(field: &str, texts: &[String]) -> Result<BTreeSet<ExposedPort>, ConvertError> {
    let mut ports = BTreeSet::new();
    for text in texts {
        match ExposedPort::parse(text).and_then(|mut ports| ports.next()) {
            Some(port) if port.to_string() == *text => _ = ports.insert(port),
            _ => return Err(ConvertError::new(field, format!("{text:?} is not PORT/PROTOCOL"))),
        }
    }
    Ok(ports)
}

/// Converts a required field.
fn required<W, D: TryFrom<W, Error = ConvertError>>(field: &str, value: Option<W>) -> Result<D, ConvertError> {
    value.ok_or_else(|| ConvertError::missing(field)).and_then(|value| nested(field, value))
}

fn nested<W, D: TryFrom<W, Error = ConvertError>>(field: &str, value: W) -> Result<D, ConvertError> {
    D::try_from(value).map_err(|error| error.within(field))
}

fn optional<W, D: TryFrom<W, Error = ConvertError>>(field: &str, value: Option<W>) -> Result<Option<D>, ConvertError> {
    value.map(|value| nested(field, value)).transpose()
}

fn list<W, D: TryFrom<W, Error = ConvertError>>(field: &str, values: Vec<W>) -> Result<Vec<D>, ConvertError> {
    values.into_iter().enumerate().map(|(i, value)| nested(&format!("{field}[{i}]"), value)).collect()
}

fn name<T: std::str::FromStr<Err = InvalidId>>(field: &str, value: &str) -> Result<T, ConvertError> {
    value.parse().map_err(|error: InvalidId| ConvertError::new(field, error))
}

fn address(field: &str, value: &str) -> Result<Ipv4Addr, ConvertError> {
    value.parse().map_err(|_| ConvertError::new(field, format!("{value:?} is not an IPv4 address")))
}

fn host_address(field: &str, value: &str) -> Result<IpAddr, ConvertError> {
    value.parse().map_err(|_| ConvertError::new(field, format!("{value:?} is not an IP address")))
}

fn port(field: &str, value: u32) -> Result<u16, ConvertError> {
    u16::try_from(value)
        .ok()
        .filter(|port| *port != 0)
        .ok_or_else(|| ConvertError::new(field, format!("{value} is not a port: use 1 to 65535")))
}

fn micros(value: Duration) -> u64 {
    u64::try_from(value.as_micros()).unwrap_or(u64::MAX)
}

/// Implements the conversions between a wire enum and its domain enum, in both directions.
macro_rules! twin_enum {
    ($wire:ty, $domain:ty, $field:literal, { $($w:ident <=> $d:ident),+ $(,)? }) => {
        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                match value { $(<$domain>::$d => <$wire>::$w,)+ }
            }
        }

        impl TryFrom<$wire> for $domain {
            type Error = $crate::convert::ConvertError;
            fn try_from(value: $wire) -> Result<Self, Self::Error> {
                match value {
                    $(<$wire>::$w => Ok(<$domain>::$d),)+
                    <$wire>::Unspecified => Err($crate::convert::ConvertError::missing($field)),
                }
            }
        }
    };
}
use twin_enum;

/// Converts an enum field, which on the wire is a number that this version may not know.
fn enumeration<W: TryFrom<i32>, D: TryFrom<W, Error = ConvertError>>(
    field: &str,
    value: i32,
) -> Result<D, ConvertError> {
    let known = W::try_from(value)
        .map_err(|_| ConvertError::new(field, format!("value {value} is not known to this version of Roster")))?;
    D::try_from(known)
}
