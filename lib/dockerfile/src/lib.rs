//! Dockerfiles and `.dockerignore`: from text to the steps of a build. Pure.
//!
//! ```text
//! text ──parse──▶ Dockerfile ──Graph::new──▶ the stages that are needed ──steps──▶ what to do, and the image's settings
//! ```
//!
//! The grammar is that of BuildKit's Dockerfile frontend. Guarantees: whatever the text, an answer comes in bounded time
//! and memory; every problem names its line. Absent: reading files, and knowing any image: what an image says of itself
//! is an argument of [`Graph::steps`].

mod budget;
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
    git::GitAddress,
    graph::{Base, Graph, Named, Options, Platform, Source},
    ignore::Ignore,
    instruction::{Arg, Copy, Health, Heredoc, Instruction, Located, Program, Run, Stage},
    mounts::{MountFlag, MountKind, Sharing},
    parse::{Dockerfile, decode, parse},
    settings::{Healthcheck, Settings},
    steps::{Action, CopyStep, References, RunMount, RunStep, Scene, Step, Steps},
};

/// Longer files are refused.
pub const MAX_BYTES: usize = 4 << 20;
const MAX_INSTRUCTIONS: usize = 10_000;
const MAX_STAGES: usize = 1_000;

/// What is wrong with a Dockerfile, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {text}")]
pub struct Problem {
    /// Counted from 1.
    pub line: u32,
    pub text: String,
}

impl Problem {
    pub(crate) fn new(line: u32, text: impl Into<String>) -> Self {
        Self { line, text: text.into() }
    }
}
