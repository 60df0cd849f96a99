//! The syntax tree of a Dockerfile, before variable expansion.

use std::time::Duration;

use crate::mounts::MountFlag;

/// A build stage: the instructions from one FROM to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    pub line: u32,
    /// Lowercased, because stage names are case-insensitive.
    pub name: Option<String>,
    pub base: String,
    pub platform: Option<String>,
    pub instructions: Vec<Located>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located {
    pub line: u32,
    /// The number of the instruction's last line.
    pub end: u32,
    /// The source text, joined into one line.
    pub text: String,
    pub instruction: Instruction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Instruction {
    Add(Copy),
    Arg(Vec<Arg>),
    Cmd(Program),
    Copy(Copy),
    Entrypoint(Program),
    Env(Vec<(String, String)>),
    Expose(Vec<String>),
    Healthcheck(Health),
    Label(Vec<(String, String)>),
    Maintainer(String),
    /// A trigger instruction for builds based on this image, including its heredocs.
    OnBuild(String),
    Run(Run),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    Workdir(String),
}

impl Instruction {
    /// The stages and images that `--from` and mounts name.
    pub(crate) fn origins(&self) -> Vec<&str> {
        match self {
            Self::Copy(copy) => copy.from.as_deref().into_iter().collect(),
            Self::Run(run) => run.mounts.iter().filter_map(MountFlag::origin).collect(),
            _ => Vec::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arg {
    pub name: String,
    pub default: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    Exec(Vec<String>),
    /// The shell form.
    Shell(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub program: Program,
    pub heredocs: Vec<Heredoc>,
    pub mounts: Vec<MountFlag>,
    /// `--network=none`: only loopback.
    pub offline: bool,
}

/// A COPY or ADD instruction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copy {
    /// A stage, by name or number, or an image.
    pub from: Option<String>,
    pub sources: Vec<String>,
    pub target: String,
    pub heredocs: Vec<Heredoc>,
    pub chown: Option<String>,
    pub chmod: Option<String>,
    pub link: bool,
    pub parents: bool,
    pub exclude: Vec<String>,
    pub checksum: Option<String>,
    pub unpack: Option<bool>,
    pub keep_git_dir: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heredoc {
    pub name: String,
    /// Whether variables in it are expanded, which is the case if its delimiter is not quoted.
    pub expands: bool,
    pub strips_tabs: bool,
    pub content: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// `None` means `HEALTHCHECK NONE`, which also disables the base image's check.
    pub test: Option<Program>,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub start_period: Option<Duration>,
    pub start_interval: Option<Duration>,
    pub retries: Option<u32>,
}
