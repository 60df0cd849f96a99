//! Errors in Dockerfiles, file patterns and git URLs, worded for the user.

/// An error in a Dockerfile or a `.dockerignore` file, with its line.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct Problem {
    /// 1-based.
    pub line: u32,
    #[source]
    pub kind: ProblemKind,
}

impl Problem {
    pub(crate) fn new(line: u32, kind: impl Into<ProblemKind>) -> Self {
        Self { line, kind: kind.into() }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ProblemKind {
    // The file and its lines.
    #[error("the file has {bytes} bytes, {limit} are allowed")]
    FileTooLarge { bytes: usize, limit: usize },
    #[error("a Dockerfile may have at most {limit} {what}")]
    TooMany { what: &'static str, limit: usize },
    #[error("the instruction is not valid UTF-8: save the file as UTF-8")]
    NotUtf8,
    #[error("the lines end with CR alone: save the file with LF or CRLF line endings")]
    LineEndings,
    #[error("the directive {0} appears twice")]
    DuplicateDirective(String),
    #[error("escape must be \\ or `, not {0:?}")]
    InvalidEscape(String),
    #[error("{name} does not end the heredoc of line {start}: remove the white space around it")]
    PaddedHeredocEnd { name: String, start: u32 },
    #[error("unterminated heredoc: no line contains only {0}")]
    UnterminatedHeredoc(String),
    #[error("the quote {0} is not closed")]
    UnclosedQuote(char),

    // Stages.
    #[error("the file has no FROM instruction: begin it with FROM IMAGE")]
    NoFrom,
    #[error("{0} is before the first FROM, where only ARG is allowed")]
    BeforeFrom(String),
    #[error("write FROM IMAGE, or FROM IMAGE AS NAME")]
    FromSyntax,
    #[error("invalid stage name {0:?}: use letters, digits, '-', '_' and '.', starting with a letter")]
    InvalidStageName(String),
    #[error("{0} has no value: set it with --build-arg, or give the ARG before FROM one")]
    EmptyBase(String),
    #[error("--platform={0} is not a valid platform, such as linux/amd64")]
    InvalidPlatform(String),
    #[error("there is no stage {name:?} to build: {}", stage_names(stages))]
    UnknownTarget { name: String, stages: Vec<String> },
    #[error("the stage {0:?} is defined later in the file: move it before this stage")]
    LaterStage(String),

    // Instructions.
    #[error("unknown instruction {0}")]
    UnknownInstruction(String),
    #[error("{keyword} needs {argument}")]
    MissingArgument { keyword: String, argument: &'static str },
    #[error("ARG {0}: the name is missing")]
    MissingArgName(String),
    #[error("ARG {0}: the name is empty after expansion")]
    EmptyArgName(String),
    #[error("{0} needs a value: write {0}=VALUE")]
    MissingValue(String),
    #[error("{0:?} is not NAME=VALUE; a value with spaces needs quotes")]
    InvalidPair(String),
    #[error("{0:?} is not a valid port, such as 80, 53/udp or 8000-8010")]
    InvalidPort(String),
    #[error("write HEALTHCHECK CMD with a command, or HEALTHCHECK NONE")]
    HealthcheckSyntax,
    #[error("ONBUILD cannot contain {0}")]
    ForbiddenTrigger(String),
    #[error("it must be exactly one instruction")]
    NotOneInstruction,
    #[error("ONBUILD {trigger} of the base image: {source}")]
    InTrigger { trigger: String, source: Box<Self> },

    // Flags.
    #[error("unknown flag --{flag} for {keyword}")]
    UnknownFlag { flag: String, keyword: String },
    #[error("--{0} needs a value")]
    MissingFlagValue(String),
    #[error("--{flag} must be {expected}, not {value:?}")]
    InvalidFlagValue { flag: String, expected: &'static str, value: String },
    #[error("--{flag}: {value:?} is not a duration, such as 30s")]
    InvalidDuration { flag: String, value: String },
    #[error("--network=host is not supported for one step: `rctl build --network host` applies it to all steps")]
    HostNetwork,
    #[error("--{0} is not supported: build steps run unprivileged")]
    PrivilegedFlag(String),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Pattern(#[from] PatternError),

    // Variables.
    #[error("{0} is missing after ${{")]
    UnclosedSubstitution(char),
    #[error("${{ needs the name of a variable")]
    MissingVariableName,
    #[error("${{{0}: write ${{{0}}}, ${{{0}:-VALUE}}, ${{{0}:+VALUE}} or ${{{0}:?WORDS}}")]
    InvalidSubstitution(String),
    #[error("variables are nested too deeply")]
    NestedTooDeeply,
    /// From `${NAME:?}`.
    #[error("{0} has no value")]
    UnsetVariable(String),
    /// From `${NAME:?HINT}`.
    #[error("{name}: {hint}")]
    UnsetVariableWithHint { name: String, hint: String },
    #[error("a value expands to {bytes} bytes, {limit} are allowed")]
    ValueTooLarge { bytes: usize, limit: usize },
    #[error(
        "expanding the Dockerfile goes over the limit of {} MiB: use fewer or shorter variables, ports and patterns",
        limit >> 20
    )]
    OverBudget { limit: usize },
    /// The budget measures values by serializing them.
    #[error(transparent)]
    Serialize(#[from] serde_json::Error),
}

impl ProblemKind {
    pub(crate) fn missing_argument(keyword: &str, argument: &'static str) -> Self {
        Self::MissingArgument { keyword: keyword.to_owned(), argument }
    }

    pub(crate) fn unknown_flag(flag: String, keyword: &str) -> Self {
        Self::UnknownFlag { flag, keyword: keyword.to_owned() }
    }

    pub(crate) fn invalid_flag_value(flag: &str, expected: &'static str, value: &str) -> Self {
        Self::InvalidFlagValue { flag: flag.to_owned(), expected, value: value.to_owned() }
    }
}

fn stage_names(names: &[String]) -> String {
    if names.is_empty() {
        "no stage has a name".to_owned()
    } else {
        format!("the named stages are {}", names.join(", "))
    }
}

/// An error in `RUN --mount`.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("--mount: a quote is not closed")]
    UnclosedQuote,
    #[error("--mount: unknown option {0:?}")]
    UnknownOption(String),
    #[error("--mount: {option} is not valid for type={kind}")]
    WrongType { option: String, kind: String },
    #[error("--mount: {0} needs a value")]
    MissingValue(String),
    #[error("--mount: {option} must be {expected}, not {value:?}")]
    InvalidValue { option: String, expected: &'static str, value: String },
    #[error("--mount: {0:?} is not a size, such as 64m")]
    InvalidSize(String),
    #[error("--mount: from cannot contain variables: add `FROM {0} AS NAME` and use NAME")]
    VariableInFrom(String),
    #[error("--mount=type={0} needs a target")]
    MissingTarget(String),
    #[error("--mount: nothing can be mounted on /")]
    RootTarget,
    #[error("--mount=type=secret needs an id")]
    MissingSecretId,
    #[error("--mount=type=secret takes id or source, not both")]
    TwoSecretIds,
}

/// An error in a pattern of `.dockerignore` or `COPY --exclude`.
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    #[error("a pattern must follow !")]
    EmptyException,
    #[error("a [ is not closed")]
    UnclosedClass,
}

/// An error in the query or fragment of a git URL.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GitAddressError {
    #[error("{0}: the reference must be a branch, a tag or a commit")]
    InvalidReference(String),
    #[error("{0}: the directory must be inside the repository")]
    OutsideRepository(String),
    #[error("{url}: unknown parameter `{key}`: use branch, tag, ref, subdir, checksum, keep-git-dir or submodules")]
    UnknownParameter { url: String, key: String },
    #[error("{url}: `{key}` must be {expected}")]
    InvalidParameter { url: String, key: String, expected: &'static str },
    #[error("{url}: `{key}` conflicts with another part of the URL: remove one of them")]
    ConflictingParameter { url: String, key: String },
    #[error("{url} does not match its checksum: expected commit {expected}, found {found}")]
    ChecksumMismatch { url: String, expected: String, found: String },
}
