//! The data that an experiment records.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::latency::Latency;

/// Settings shared by all runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Experiment {
    pub name: String,
    /// The shell command that repeats the experiment.
    pub command: String,
    /// The text of the experiment file; `spec` is the Compose file as it was read.
    pub file: String,
    pub spec: String,
    pub vary: Vec<Varied>,
    /// The target URL. Empty if the user supplies a custom generator.
    pub url: String,
    pub limit: Option<Limit>,
    pub repetitions: u32,
    /// Whether `--quick` was given: fewer and shorter runs than a reliable result needs.
    pub quick: bool,
    /// Random seed for the order of the runs and the request inter-arrival times.
    pub seed: u64,
    /// Hosts, kernels, CPUs, versions, images: anything a reader may want to compare.
    pub environment: serde_json::Value,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Varied {
    /// A service, or a variable of the Compose file.
    pub name: String,
    /// Whether the values are replica counts of the service.
    pub is_replicas: bool,
    pub values: Vec<String>,
}

/// The latency and error-rate objective (SLO) that responses must meet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limit {
    pub latency: Vec<Bound>,
    /// Fraction of requests that may fail: 0.001 is 0.1 %.
    pub errors: f64,
}

/// `p99: 50ms`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bound {
    /// 0 to 100
    pub percentile: f64,
    pub micros: u64,
}

/// One value for each varied parameter, in the order of [`Experiment::vary`].
pub type Cell = Vec<String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The rate was raised until the limit was missed.
    Capacity,
    /// The fixed rates listed in the experiment file.
    Rates,
    /// A constant rate while faults were injected and removed.
    Faults,
    /// The user's custom generator, which reports its own results.
    Own,
}

/// One run, on a fresh stack, from deployment to removal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// 1-based, in execution order.
    pub number: u32,
    /// 1-based.
    pub repetition: u32,
    pub cell: Cell,
    pub kind: Kind,
    pub begun: Timestamp,
    /// In execution order, excluding the warm-up.
    pub steps: Vec<Step>,
    /// With [`Kind::Capacity`], the highest rate that met the limit, in requests per second. `None` if not even the
    /// lowest did.
    pub capacity: Option<f64>,
    pub events: Vec<Event>,
    /// Set only with [`Kind::Own`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Output>,
    /// Reasons why the measurements may be wrong. A run that has any is excluded from the statistics.
    pub doubts: Vec<String>,
    /// Observations that may explain the measurements. They do not exclude the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
}

/// The output of a user's custom generator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The exit status: `exited with code 0`.
    pub ending: String,
    pub text: String,
}

/// A measurement period at a constant rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// Target requests per second, summed over all generators.
    pub rate: f64,
    pub begun: Timestamp,
    pub seconds: Vec<Second>,
    /// Whether the limit was met; `None` if there is no limit.
    pub held: Option<bool>,
    /// p99 of the send delay in microseconds, for the worst generator.
    pub late: u64,
    /// Fraction of one CPU used by the sending thread of the busiest generator.
    pub busy: f64,
}

/// The results of one second, summed over all generators.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Second {
    /// Requests that were due in this second.
    pub sent: u64,
    /// How many of them failed, by reason: `timeout`, `refused`, `status 503`.
    pub errors: BTreeMap<String, u64>,
    /// Latency of the successful requests, in microseconds from their due time.
    pub latency: Latency,
}

/// A cluster event during a run: an injected fault, a failure or a replacement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub at: Timestamp,
    pub text: String,
}
