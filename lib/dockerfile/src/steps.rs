//! Computes the steps of one stage, with variables expanded.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::collect::CollectBTree;
use serde::Serialize;

use crate::{
    budget::ELEMENT_COST,
    error::{MountError, Problem, ProblemKind},
    expand::Expander,
    git::GitAddress,
    graph::{Base, Graph, Source},
    instruction::{Copy, Health, Heredoc, Instruction, Located, Program, Run},
    lines::heredoc,
    mounts::{Mount, MountFlag, MountKind},
    parse::trigger,
    settings::{Healthcheck, Settings},
};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Predefined build arguments: available to every RUN without an ARG, and not part of the cache key.
pub const PROXIES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];
/// The directory for heredocs that run as scripts (those with a shebang).
const SCRIPTS: &str = "/dev/pipes";
/// Memory overhead of a step and its image history entry, excluding their text.
const STEP_COST: usize = 1 << 10;
/// Memory cost per byte of a compiled file pattern.
const PATTERN_BYTE_COST: usize = 32;

/// The build state at one point in a stage.
#[derive(Clone, Debug, PartialEq)]
pub struct StageState {
    pub settings: Settings,
    /// Variables from ENV and ARG. The later definition of a name wins.
    variables: BTreeMap<String, String>,
    /// Whether CMD was set in this stage.
    has_command: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Steps {
    pub steps: Vec<Step>,
    /// The state after the last step.
    pub state: StageState,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub line: u32,
    pub end: u32,
    /// The instruction as written.
    pub text: String,
    pub action: Action,
}

/// A step's effect on the file system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub enum Action {
    /// No effect: only the settings changed.
    None,
    Run(RunStep),
    Copy(CopyStep),
    /// Creates the directory if it is missing.
    Workdir {
        path: String,
        user: String,
    },
}

/// A RUN step. All fields except those that serde skips are part of the cache key.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RunStep {
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub dir: String,
    pub user: String,
    pub mounts: Vec<RunMount>,
    /// The path and text of a script that exists only while the step runs.
    pub script: Option<(String, String)>,
    pub offline: bool,
    #[serde(skip)]
    pub proxies: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RunMount {
    pub kind: MountKind,
    /// Absolute; empty for a secret that is exposed only as an environment variable.
    pub target: String,
    pub from: Option<Source>,
    pub source: String,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CopyStep {
    pub from: Source,
    /// Paths relative to the source's root or, for ADD, URLs.
    pub sources: Vec<String>,
    /// Absolute. A trailing slash marks a directory.
    pub target: String,
    /// The slash was added only because there are several sources, and they may match a single file.
    #[serde(skip)]
    pub target_may_be_file: bool,
    /// Files given inline as heredocs: name and content.
    pub files: Vec<(String, String)>,
    pub chown: Option<String>,
    pub chmod: Option<String>,
    pub link: bool,
    pub parents: bool,
    pub exclude: Vec<String>,
    /// Whether this is ADD, which extracts archives and downloads URLs.
    pub adds: bool,
    pub checksum: Option<String>,
    pub unpack: Option<bool>,
    pub keep_git_dir: bool,
}

impl StageState {
    pub fn scratch() -> Self {
        let env = vec![format!("PATH={DEFAULT_PATH}")];
        Self::from_image(Settings { env, working_dir: "/".to_owned(), ..Settings::default() })
    }

    pub fn from_image(settings: Settings) -> Self {
        let pair =
            |variable: &String| variable.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = settings.env.iter().filter_map(pair).collect_map();
        Self { settings, variables, has_command: false }
    }
}

impl Graph {
    /// Computes the steps of a stage, starting from the state of its base.
    pub fn steps(&self, stage: usize, base: StageState) -> Result<Steps, Problem> {
        let definition = &self.file.stages[stage];
        let copied = self.budget.spend_on(&(&base.settings, &base.variables));
        copied.map_err(|kind| Problem::new(definition.line, kind))?;
        let mut builder = StageBuilder { graph: self, stage, state: StageState { has_command: false, ..base } };
        let mut steps = Vec::new();
        for text in std::mem::take(&mut builder.state.settings.on_build) {
            let wrong = |kind| {
                Problem::new(definition.line, ProblemKind::InTrigger { trigger: text.clone(), source: Box::new(kind) })
            };
            let instruction = trigger(&text, '\\').map_err(wrong)?;
            let action = builder.apply(&instruction).map_err(wrong)?;
            let text = format!("ONBUILD {}", text.lines().next().unwrap_or_default());
            steps.push(Step { line: definition.line, end: definition.line, text, action });
        }
        for Located { line, end, text, instruction } in &definition.instructions {
            let action = builder.apply(instruction).map_err(|kind| Problem::new(*line, kind))?;
            steps.push(Step { line: *line, end: *end, text: text.clone(), action });
        }
        Ok(Steps { steps, state: builder.state })
    }
}

/// The external resources that a build fetches.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    pub images: BTreeSet<String>,
    /// The URLs of git repositories.
    pub repositories: BTreeSet<String>,
}

impl Graph {
    /// The images and repositories that the needed stages refer to, as far as that can be known without their base
    /// images.
    pub fn references(&self) -> References {
        let (mut found, mut states) = (References::default(), BTreeMap::<usize, StageState>::new());
        for &stage in &self.needed {
            let base = match &self.bases[stage] {
                Base::Stage(base) => states.get(base),
                Base::Image(image) => {
                    found.images.insert(image.clone());
                    None
                }
                Base::Scratch => None,
            };
            if base.is_some_and(|base| self.budget.spend_on(&(&base.settings, &base.variables)).is_err()) {
                break;
            }
            let mut builder =
                StageBuilder { graph: self, stage, state: base.cloned().unwrap_or_else(StageState::scratch) };
            let triggers = std::mem::take(&mut builder.state.settings.on_build);
            let triggers: Vec<Instruction> = triggers.iter().filter_map(|text| trigger(text, '\\').ok()).collect();
            let own = self.file.stages[stage].instructions.iter().map(|located| &located.instruction);
            for instruction in triggers.iter().chain(own) {
                for name in instruction.origins() {
                    if let Source::Image(image) = self.source(stage, name) {
                        found.images.insert(image);
                    }
                }
                // An instruction may fail here only for lack of the base image's variables. The build reports real errors.
                if let Ok(Action::Copy(CopyStep { adds: true, sources, .. })) = builder.apply(instruction) {
                    found
                        .repositories
                        .extend(sources.iter().filter_map(|source| Some(GitAddress::parse(source)?.ok()?.url)));
                }
            }
            states.insert(stage, builder.state);
        }
        found
    }
}

struct StageBuilder<'g> {
    graph: &'g Graph,
    stage: usize,
    state: StageState,
}

impl StageBuilder<'_> {
    fn apply(&mut self, instruction: &Instruction) -> Result<Action, ProblemKind> {
        let action = self.action(instruction)?;
        self.graph.budget.spend(STEP_COST)?;
        // CMD and ENTRYPOINT copy the shell, too.
        self.graph.budget.spend_on(&(&action, &self.state.settings.shell))?;
        Ok(action)
    }

    fn action(&mut self, instruction: &Instruction) -> Result<Action, ProblemKind> {
        match instruction {
            Instruction::Add(copy) => return self.copy(copy, true).map(Action::Copy),
            Instruction::Copy(copy) => return self.copy(copy, false).map(Action::Copy),
            Instruction::Run(Run { program: Program::Exec(words), .. }) if words.is_empty() => {}
            Instruction::Run(run) => return self.run(run).map(Action::Run),
            Instruction::Workdir(dir) => {
                let path = self.absolute(&self.word(dir)?)?;
                self.state.settings.working_dir.clone_from(&path);
                return Ok(Action::Workdir { path, user: self.state.settings.user.clone() });
            }
            Instruction::Arg(args) => {
                for arg in args {
                    let name = self.word(&arg.name)?;
                    if name.is_empty() {
                        return Err(ProblemKind::EmptyArgName(arg.name.clone()));
                    }
                    let given = self.graph.options.args.get(&name).cloned();
                    let default = arg.default.as_ref().map(|default| self.word(default)).transpose()?;
                    let value = given.or(default).or_else(|| self.graph.globals.get(&name).cloned());
                    self.graph.budget.spend(value.as_ref().map_or(0, String::len))?;
                    self.state.variables.extend(value.map(|value| (name, value)));
                }
            }
            Instruction::Env(pairs) => {
                // All assignments of one instruction see the values from before it.
                for (name, value) in self.pairs(pairs)? {
                    // `set_env` searches all variables.
                    self.graph.budget.spend(self.state.settings.env.len())?;
                    self.state.settings.set_env(&name, &value);
                    self.state.variables.insert(name, value);
                }
            }
            Instruction::Label(pairs) => {
                let pairs = self.pairs(pairs)?;
                self.state.settings.labels.extend(pairs);
            }
            Instruction::Cmd(program) => {
                self.state.settings.cmd = Some(self.command(program));
                self.state.has_command = true;
            }
            Instruction::Entrypoint(program) => {
                self.state.settings.entrypoint = Some(self.command(program));
                // An inherited CMD was meant for the base image's entrypoint.
                if !self.state.has_command {
                    self.state.settings.cmd = None;
                }
            }
            Instruction::Expose(ports) => {
                for port in ports {
                    for port in self.word(port)?.split_whitespace() {
                        let exposed = exposed(port)?;
                        self.graph.budget.spend(exposed.len() * ELEMENT_COST)?;
                        self.state
                            .settings
                            .exposed_ports
                            .extend(exposed.into_iter().map(|port| (port, serde_json::json!({}))));
                    }
                }
            }
            Instruction::Healthcheck(health) => self.state.settings.healthcheck = Some(healthcheck(health)),
            Instruction::Maintainer(name) => {
                self.state.settings.others.extend([("Author".to_owned(), name.clone().into())])
            }
            Instruction::OnBuild(text) => self.state.settings.on_build.push(text.clone()),
            Instruction::Shell(words) => self.state.settings.shell.clone_from(words),
            Instruction::StopSignal(signal) => self.state.settings.stop_signal = self.word(signal)?,
            Instruction::User(user) => self.state.settings.user = self.word(user)?,
            Instruction::Volume(paths) => {
                for path in paths {
                    let path = self.word(path)?;
                    if path.is_empty() {
                        return Err(ProblemKind::missing_argument("VOLUME", "a path that is not empty"));
                    }
                    self.state.settings.volumes.insert(path, serde_json::json!({}));
                }
            }
        }
        Ok(Action::None)
    }

    fn expander(&self) -> Expander<'_> {
        let escape = self.graph.file.directives.escape;
        Expander { escape, variables: &self.state.variables, budget: &self.graph.budget }
    }

    fn word(&self, text: &str) -> Result<String, ProblemKind> {
        self.expander().word(text)
    }

    fn words(&self, words: &[String]) -> Result<Vec<String>, ProblemKind> {
        words.iter().map(|word| self.word(word)).collect()
    }

    fn pairs(&self, pairs: &[(String, String)]) -> Result<Vec<(String, String)>, ProblemKind> {
        pairs.iter().map(|(name, value)| Ok((self.word(name)?, self.word(value)?))).collect()
    }

    /// Resolves a path against the working directory and removes `.` and `..`.
    fn absolute(&self, path: &str) -> Result<String, ProblemKind> {
        let dir = &self.state.settings.working_dir;
        self.graph.budget.spend(dir.len())?;
        Ok(clean(&if path.starts_with('/') { path.to_owned() } else { format!("{dir}/{path}") }))
    }

    fn command(&self, program: &Program) -> Vec<String> {
        match program {
            Program::Exec(words) => words.clone(),
            Program::Shell(line) => self.by_shell(line.clone()),
        }
    }

    fn by_shell(&self, line: String) -> Vec<String> {
        let shell = &self.state.settings.shell;
        let mut words = if shell.is_empty() { vec!["/bin/sh".to_owned(), "-c".to_owned()] } else { shell.clone() };
        words.push(line);
        words
    }

    fn run(&self, run: &Run) -> Result<RunStep, ProblemKind> {
        let mut script = None;
        let args = match (&run.program, &run.heredocs[..]) {
            (Program::Shell(line), [only]) if heredoc(line, self.graph.file.directives.escape).is_some() => {
                if only.content.starts_with("#!") {
                    let path = format!("{SCRIPTS}/{}", only.name.replace('/', "_"));
                    script = Some((path.clone(), only.content.clone()));
                    vec![path]
                } else {
                    self.by_shell(only.content.clone())
                }
            }
            (Program::Shell(line), heredocs) => {
                let whole = |all: String, Heredoc { content, name, .. }: &Heredoc| all + "\n" + content + name;
                self.by_shell(heredocs.iter().fold(line.clone(), whole))
            }
            (program, _) => self.command(program),
        };
        Ok(RunStep {
            args,
            env: self.state.variables.clone(),
            dir: self.absolute("")?,
            user: self.state.settings.user.clone(),
            mounts: self.mounts(&run.mounts)?,
            script,
            offline: run.offline,
            proxies: self.proxies(),
        })
    }

    /// Each proxy argument in upper and in lower case, because programs differ in which one they read.
    fn proxies(&self) -> BTreeMap<String, String> {
        let mut proxies = BTreeMap::new();
        for (name, value) in &self.graph.options.args {
            let Some(upper) = PROXIES.iter().find(|proxy| proxy.eq_ignore_ascii_case(name)) else { continue };
            for spelling in [(*upper).to_owned(), upper.to_ascii_lowercase()] {
                proxies.entry(spelling).or_insert_with(|| value.clone());
            }
            proxies.insert(name.clone(), value.clone());
        }
        proxies.retain(|name, _| !self.state.variables.contains_key(name));
        proxies
    }

    fn mounts(&self, flags: &[MountFlag]) -> Result<Vec<RunMount>, ProblemKind> {
        let (mut found, mut agents) = (Vec::new(), 0);
        for flag in flags {
            let mount = self.mount(flag, agents)?;
            agents += usize::from(matches!(mount.kind, MountKind::Ssh { .. }));
            found.push(mount);
        }
        Ok(found)
    }

    /// `agents` is the number of SSH mounts before this one.
    fn mount(&self, flag: &MountFlag, agents: usize) -> Result<RunMount, ProblemKind> {
        let Mount { kind, target, source, read_only } = flag.expand(|value| self.word(value))?;
        let target = match &kind {
            MountKind::Secret { env: Some(_), .. } if target.is_empty() => String::new(),
            MountKind::Secret { id, .. } if target.is_empty() => format!("/run/secrets/{id}"),
            MountKind::Ssh { .. } if target.is_empty() => format!("/run/buildkit/ssh_agent.{agents}"),
            _ => self.absolute(&target)?,
        };
        if target == "/" {
            return Err(MountError::RootTarget.into());
        }
        let from = match (flag.origin(), &kind) {
            (Some(name), _) => Some(self.graph.source(self.stage, name)),
            (None, MountKind::Bind) => Some(Source::Context),
            (None, _) => None,
        };
        Ok(RunMount { kind, target, from, source: clean(&source), read_only })
    }

    fn copy(&self, copy: &Copy, adds: bool) -> Result<CopyStep, ProblemKind> {
        let target = self.word(&copy.target)?;
        let names_directory =
            target.ends_with('/') || matches!(target.as_str(), "" | "." | "..") || target.ends_with("/.");
        let is_directory = names_directory || copy.sources.len() + copy.heredocs.len() > 1;
        let mut absolute = self.absolute(&target)?;
        if is_directory && absolute != "/" {
            absolute.push('/');
        }
        let mut files = Vec::new();
        for heredoc in &copy.heredocs {
            let content =
                if heredoc.expands { self.expander().text(&heredoc.content)? } else { heredoc.content.clone() };
            files.push((heredoc.name.clone(), content));
        }
        let from = copy.from.as_ref().map_or(Source::Context, |name| self.graph.source(self.stage, name));
        let word = |text: &Option<String>| text.as_ref().map(|text| self.word(text)).transpose();
        let (sources, exclude) = (self.words(&copy.sources)?, self.words(&copy.exclude)?);
        self.graph.budget.spend(sources.iter().chain(&exclude).map(String::len).sum::<usize>() * PATTERN_BYTE_COST)?;
        Ok(CopyStep {
            from,
            sources,
            target: absolute,
            target_may_be_file: is_directory && !names_directory && !copy.parents && files.is_empty(),
            files,
            chown: word(&copy.chown)?,
            chmod: word(&copy.chmod)?,
            link: copy.link,
            parents: copy.parents,
            exclude,
            adds,
            checksum: word(&copy.checksum)?,
            unpack: copy.unpack,
            keep_git_dir: copy.keep_git_dir,
        })
    }
}

/// An absolute path without empty parts, `.` and `..`.
fn clean(path: &str) -> String {
    path_clean::clean(format!("/{path}")).to_string_lossy().into_owned()
}

/// `80`, `53/udp`, `8000-8010`.
fn exposed(text: &str) -> Result<Vec<String>, ProblemKind> {
    let wrong = || ProblemKind::InvalidPort(text.to_owned());
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    // Ignore the legacy host port before a colon.
    let ports = ports.rsplit(':').next().unwrap_or(ports);
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let (first, last): (u16, u16) = (first.parse().map_err(|_| wrong())?, last.parse().map_err(|_| wrong())?);
    if first == 0 || first > last || !matches!(protocol.as_str(), "tcp" | "udp" | "sctp") {
        return Err(wrong());
    }
    Ok((first..=last).map(|port| format!("{port}/{protocol}")).collect())
}

fn healthcheck(health: &Health) -> Healthcheck {
    let nanos =
        |time: Option<std::time::Duration>| time.map_or(0, |time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    Healthcheck {
        test: match &health.test {
            None => vec!["NONE".to_owned()],
            Some(Program::Shell(line)) => vec!["CMD-SHELL".to_owned(), line.clone()],
            Some(Program::Exec(words)) => [&["CMD".to_owned()], &words[..]].concat(),
        },
        interval: nanos(health.interval),
        timeout: nanos(health.timeout),
        start_period: nanos(health.start_period),
        start_interval: nanos(health.start_interval),
        retries: health.retries.unwrap_or(0).into(),
    }
}
