//! Turns Dockerfiles and `.dockerignore` files into build steps. Does no I/O.
//!
//! ```text
//! text ──parse──▶ Dockerfile ──Graph::new──▶ the stages that are needed ──steps──▶ what to do, and the image's settings
//! ```
//!
//! The grammar is that of BuildKit's Dockerfile frontend. Guarantees: time and memory are bounded for any input, and
//! every error has a line number. Absent: reading files and inspecting images; the base image's configuration is an
//! argument of [`Graph::steps`].

mod budget;
mod change;
mod error;
mod expand;
mod git;
mod graph;
mod ignore;
mod instruction;
mod lines;
mod mounts;
mod parse;
mod settings;
mod steps;
mod words;

#[cfg(test)]
mod tests;

pub use self::{
    change::apply_change,
    error::{GitAddressError, MountError, PatternError, Problem, ProblemKind},
    git::GitAddress,
    graph::{Base, Graph, Named, Options, Platform, Source},
    ignore::Ignore,
    instruction::{Arg, Copy, Health, Heredoc, Instruction, Located, Program, Run, Stage},
    mounts::{MountFlag, MountKind, Sharing},
    parse::{Dockerfile, decode, parse},
    settings::{Healthcheck, Settings},
    steps::{Action, CopyStep, PROXIES, References, RunMount, RunStep, StageState, Step, Steps},
};

/// Maximum size of a Dockerfile.
pub const MAX_BYTES: usize = 4 << 20;
const MAX_INSTRUCTIONS: usize = 10_000;
const MAX_STAGES: usize = 1_000;
