//! Wire conversions for autoscaling.

use std::time::Duration;

use roster_model::{
    report::Scaled,
    spec::{Autoscale, Measure},
    time::Timestamp,
};

use super::{ConvertError, enumeration, micros, twin_enum};
use crate::wire;

twin_enum!(wire::autoscale::Measure, Measure, "measure", {
    Cpu <=> Cpu, Memory <=> Memory, Pressure <=> Pressure, Requests <=> Requests,
});

impl From<Autoscale> for wire::Autoscale {
    fn from(autoscale: Autoscale) -> Self {
        Self {
            min: autoscale.min,
            max: autoscale.max,
            measure: wire::autoscale::Measure::from(autoscale.measure).into(),
            target: autoscale.target,
            down_after: micros(autoscale.down_after),
        }
    }
}

impl TryFrom<wire::Autoscale> for Autoscale {
    type Error = ConvertError;
    fn try_from(autoscale: wire::Autoscale) -> Result<Self, ConvertError> {
        Ok(Self {
            min: autoscale.min,
            max: autoscale.max,
            measure: enumeration::<wire::autoscale::Measure, _>("measure", autoscale.measure)?,
            target: autoscale.target,
            down_after: Duration::from_micros(autoscale.down_after),
        })
    }
}

impl From<Scaled> for wire::Scaled {
    fn from(scaled: Scaled) -> Self {
        Self { replicas: scaled.replicas, at: scaled.at.into(), why: scaled.why }
    }
}

impl TryFrom<wire::Scaled> for Scaled {
    type Error = ConvertError;
    fn try_from(scaled: wire::Scaled) -> Result<Self, ConvertError> {
        Ok(Self { replicas: scaled.replicas, at: Timestamp(scaled.at), why: scaled.why })
    }
}
