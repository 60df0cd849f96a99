//! Builds and sends the requests that inject faults.

use std::time::Duration;

use roster_client::Faults;
use roster_model::fault::{Fault, Slowness};
use roster_proto::wire::{self, begin_fault_request::Fault as FaultKind};

use crate::error::Error;

/// The request for `slow`, or without `slowness` for `cut`.
pub fn network_fault(side: String, other: Option<String>, slowness: Option<Slowness>) -> Result<FaultKind, Error> {
    let has_label = other.iter().chain([&side]).any(|side| side.contains('='));
    Ok(match (other, slowness) {
        (None, _) if has_label => {
            return Err(Error::Usage(format!("the label {side} needs a second side: add a node or LABEL=VALUE")));
        }
        (Some(other), _) if has_label || slowness.is_some() => {
            FaultKind::Link(wire::LinkFault { side, other, slow: slowness.map(Into::into) })
        }
        (_, Some(slowness)) => FaultKind::Slow(wire::SlowFault { node: side, ..slowness.into() }),
        (from, None) => FaultKind::Cut(wire::CutFault { node: side, from }),
    })
}

/// Injects a fault and returns it with its expiry time. It may not have taken effect yet.
pub async fn begin(faults: &mut Faults, wanted: FaultKind, lasts: Duration, long: bool) -> Result<Fault, Error> {
    let lasts = u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX);
    let request = wire::BeginFaultRequest { fault: Some(wanted), lasts, long };
    let fault = faults.begin(request).await?.into_inner().fault;
    Ok(fault
        .ok_or_else(|| Error::Refused("the controller's response does not contain the fault".to_owned()))?
        .try_into()?)
}
