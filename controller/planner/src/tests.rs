//! Tests of the planner against a model cluster: text scenarios with golden output, and property tests.

mod properties;
mod scenario;
mod scenarios;
mod simulation;
mod stability;
