//! Wire conversions for autoscaling and custom metrics.

use std::time::Duration;

use roster_model::{
    report::Scaled,
    spec::{Autoscale, Measure, MetricProbe, MetricRef},
    time::Timestamp,
};

use super::{ConvertError, enumeration, micros, twin_enum};
use crate::wire::{self, autoscale::Extended};

twin_enum!(wire::autoscale::Measure, Measure, "measure", {
    Cpu <=> Cpu, Memory <=> Memory, Pressure <=> Pressure, Requests <=> Requests,
    Concurrency <=> Concurrency, Metric <=> Metric,
});

impl From<Autoscale> for wire::Autoscale {
    fn from(autoscale: Autoscale) -> Self {
        let Autoscale { min, max, measure, target, down_after, metric } = autoscale;
        let is_extended = matches!(measure, Measure::Concurrency | Measure::Metric);
        let (measure, down_after) = (wire::autoscale::Measure::from(measure).into(), micros(down_after));
        if !is_extended {
            return Self { min, max, measure, target, down_after, extended: None };
        }
        let extended = Some(Extended { measure, target, metric: metric.as_ref().map(MetricRef::to_string) });
        Self { min, max, measure: wire::autoscale::Measure::Requests.into(), target: 0, down_after, extended }
    }
}

impl TryFrom<wire::Autoscale> for Autoscale {
    type Error = ConvertError;
    fn try_from(autoscale: wire::Autoscale) -> Result<Self, ConvertError> {
        let wire::Autoscale { min, max, measure, target, down_after, extended } = autoscale;
        let Extended { measure, target, metric } = extended.unwrap_or(Extended { measure, target, metric: None });
        let metric = metric.map(|text| text.parse::<MetricRef>()).transpose();
        Ok(Self {
            min,
            max,
            measure: enumeration::<wire::autoscale::Measure, _>("measure", measure)?,
            target,
            down_after: Duration::from_micros(down_after),
            metric: metric.map_err(|error| ConvertError::new("metric", error))?,
        })
    }
}

impl From<MetricProbe> for wire::MetricProbe {
    fn from(probe: MetricProbe) -> Self {
        Self { command: probe.command, interval: micros(probe.interval), timeout: micros(probe.timeout) }
    }
}

impl From<wire::MetricProbe> for MetricProbe {
    fn from(probe: wire::MetricProbe) -> Self {
        let [interval, timeout] = [probe.interval, probe.timeout].map(Duration::from_micros);
        Self { command: probe.command, interval, timeout }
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
