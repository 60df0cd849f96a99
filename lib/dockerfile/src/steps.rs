//! Computes the steps of one stage, with variables expanded.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::collect::CollectBTree;
use serde::Serialize;

use crate::{
    Problem,
    budget::ELEMENT_COST,
    expand::Expander,
    git::GitAddress,
    graph::{Base, Graph, Source},
    instruction::{Copy, Health, Heredoc, Instruction, Located, Program, Run},
    lines::heredoc,
    mounts::{Mount, MountFlag, MountKind},
    parse::kept,
    settings::{Healthcheck, Settings},
};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Predefined build arguments: available to every RUN without an ARG, and not part of the cache key.
const PROXIES: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];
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
    pub scene: StageState,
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
    pub fn of_scratch() -> Self {
        let env = vec![format!("PATH={DEFAULT_PATH}")];
        Self::of_image(Settings { env, working_dir: "/".to_owned(), ..Settings::default() })
    }

    pub fn of_image(settings: Settings) -> Self {
        let pair =
            |variable: &String| variable.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = settings.env.iter().filter_map(pair).collect_map();
        Self { settings, variables, has_command: false }
    }
}

impl Graph {
    /// Computes the steps of a stage, starting from the state of its base.
    pub fn steps(&self, stage: usize, base: StageState) -> Result<Steps, Problem> {
        let of = &self.file.stages[stage];
        let copied = self.budget.spend_on(&(&base.settings, &base.variables));
        copied.map_err(|problem| Problem::new(of.line, problem))?;
        let mut making = StageBuilder { graph: self, stage, scene: StageState { has_command: false, ..base } };
        let mut steps = Vec::new();
        for text in std::mem::take(&mut making.scene.settings.on_build) {
            let wrong = |problem: String| Problem::new(of.line, format!("ONBUILD {text} of the base image: {problem}"));
            let instruction = kept(&text, '\\').map_err(wrong)?;
            let action = making.apply(&instruction).map_err(wrong)?;
            let text = format!("ONBUILD {}", text.lines().next().unwrap_or_default());
            steps.push(Step { line: of.line, end: of.line, text, action });
        }
        for Located { line, end, text, instruction } in &of.instructions {
            let action = making.apply(instruction).map_err(|problem| Problem::new(*line, problem))?;
            steps.push(Step { line: *line, end: *end, text: text.clone(), action });
        }
        Ok(Steps { steps, scene: making.scene })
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
        let (mut found, mut scenes) = (References::default(), BTreeMap::<usize, StageState>::new());
        for &stage in &self.needed {
            let base = match &self.bases[stage] {
                Base::Stage(base) => scenes.get(base),
                Base::Image(image) => {
                    found.images.insert(image.clone());
                    None
                }
                Base::Scratch => None,
            };
            if base.is_some_and(|base| self.budget.spend_on(&(&base.settings, &base.variables)).is_err()) {
                break;
            }
            let mut making =
                StageBuilder { graph: self, stage, scene: base.cloned().unwrap_or_else(StageState::of_scratch) };
            let triggers = std::mem::take(&mut making.scene.settings.on_build);
            let triggers: Vec<Instruction> = triggers.iter().filter_map(|text| kept(text, '\\').ok()).collect();
            let own = self.file.stages[stage].instructions.iter().map(|located| &located.instruction);
            for instruction in triggers.iter().chain(own) {
                for name in instruction.origins() {
                    if let Source::Image(image) = self.source(stage, name) {
                        found.images.insert(image);
                    }
                }
                // An instruction may fail here only for lack of the base image's variables. The build reports real errors.
                if let Ok(Action::Copy(CopyStep { adds: true, sources, .. })) = making.apply(instruction) {
                    found
                        .repositories
                        .extend(sources.iter().filter_map(|source| Some(GitAddress::parse(source)?.ok()?.url)));
                }
            }
            scenes.insert(stage, making.scene);
        }
        found
    }
}

struct StageBuilder<'g> {
    graph: &'g Graph,
    stage: usize,
    scene: StageState,
}

impl StageBuilder<'_> {
    fn apply(&mut self, instruction: &Instruction) -> Result<Action, String> {
        let action = self.action(instruction)?;
        self.graph.budget.spend(STEP_COST)?;
        // CMD and ENTRYPOINT copy the shell, too.
        self.graph.budget.spend_on(&(&action, &self.scene.settings.shell))?;
        Ok(action)
    }

    fn action(&mut self, instruction: &Instruction) -> Result<Action, String> {
        match instruction {
            Instruction::Add(copy) => return self.copy(copy, true).map(Action::Copy),
            Instruction::Copy(copy) => return self.copy(copy, false).map(Action::Copy),
            Instruction::Run(Run { program: Program::Exec(words), .. }) if words.is_empty() => {}
            Instruction::Run(run) => return self.run(run).map(Action::Run),
            Instruction::Workdir(dir) => {
                let path = self.absolute(&self.word(dir)?)?;
                self.scene.settings.working_dir.clone_from(&path);
                return Ok(Action::Workdir { path, user: self.scene.settings.user.clone() });
            }
            Instruction::Arg(args) => {
                for arg in args {
                    let name = self.word(&arg.name)?;
                    if name.is_empty() {
                        return Err(format!("ARG {}: the name is empty after expansion", arg.name));
                    }
                    let given = self.graph.options.args.get(&name).cloned();
                    let default = arg.default.as_ref().map(|default| self.word(default)).transpose()?;
                    let value = given.or(default).or_else(|| self.graph.globals.get(&name).cloned());
                    self.graph.budget.spend(value.as_ref().map_or(0, String::len))?;
                    self.scene.variables.extend(value.map(|value| (name, value)));
                }
            }
            Instruction::Env(pairs) => {
                // All assignments of one instruction see the values from before it.
                for (name, value) in self.pairs(pairs)? {
                    // `set_env` searches all variables.
                    self.graph.budget.spend(self.scene.settings.env.len())?;
                    self.scene.settings.set_env(&name, &value);
                    self.scene.variables.insert(name, value);
                }
            }
            Instruction::Label(pairs) => {
                let pairs = self.pairs(pairs)?;
                self.scene.settings.labels.extend(pairs);
            }
            Instruction::Cmd(program) => {
                self.scene.settings.cmd = Some(self.command(program));
                self.scene.has_command = true;
            }
            Instruction::Entrypoint(program) => {
                self.scene.settings.entrypoint = Some(self.command(program));
                // An inherited CMD was meant for the base image's entrypoint.
                if !self.scene.has_command {
                    self.scene.settings.cmd = None;
                }
            }
            Instruction::Expose(ports) => {
                for port in ports {
                    for port in self.word(port)?.split_whitespace() {
                        let exposed = exposed(port)?;
                        self.graph.budget.spend(exposed.len() * ELEMENT_COST)?;
                        self.scene
                            .settings
                            .exposed_ports
                            .extend(exposed.into_iter().map(|port| (port, serde_json::json!({}))));
                    }
                }
            }
            Instruction::Healthcheck(health) => self.scene.settings.healthcheck = Some(healthcheck(health)),
            Instruction::Maintainer(name) => {
                self.scene.settings.others.extend([("Author".to_owned(), name.clone().into())])
            }
            Instruction::OnBuild(text) => self.scene.settings.on_build.push(text.clone()),
            Instruction::Shell(words) => self.scene.settings.shell.clone_from(words),
            Instruction::StopSignal(signal) => self.scene.settings.stop_signal = self.word(signal)?,
            Instruction::User(user) => self.scene.settings.user = self.word(user)?,
            Instruction::Volume(paths) => {
                for path in paths {
                    let path = self.word(path)?;
                    if path.is_empty() {
                        return Err("VOLUME needs a path that is not empty".to_owned());
                    }
                    self.scene.settings.volumes.insert(path, serde_json::json!({}));
                }
            }
        }
        Ok(Action::None)
    }

    fn expander(&self) -> Expander<'_> {
        let escape = self.graph.file.directives.escape;
        Expander { escape, variables: &self.scene.variables, budget: &self.graph.budget }
    }

    fn word(&self, text: &str) -> Result<String, String> {
        self.expander().word(text)
    }

    fn words(&self, words: &[String]) -> Result<Vec<String>, String> {
        words.iter().map(|word| self.word(word)).collect()
    }

    fn pairs(&self, pairs: &[(String, String)]) -> Result<Vec<(String, String)>, String> {
        pairs.iter().map(|(name, value)| Ok((self.word(name)?, self.word(value)?))).collect()
    }

    /// Resolves a path against the working directory and removes `.` and `..`.
    fn absolute(&self, path: &str) -> Result<String, String> {
        let dir = &self.scene.settings.working_dir;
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
        let shell = &self.scene.settings.shell;
        let mut words = if shell.is_empty() { vec!["/bin/sh".to_owned(), "-c".to_owned()] } else { shell.clone() };
        words.push(line);
        words
    }

    fn run(&self, run: &Run) -> Result<RunStep, String> {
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
            env: self.scene.variables.clone(),
            dir: self.absolute("")?,
            user: self.scene.settings.user.clone(),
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
        proxies.retain(|name, _| !self.scene.variables.contains_key(name));
        proxies
    }

    fn mounts(&self, flags: &[MountFlag]) -> Result<Vec<RunMount>, String> {
        let (mut found, mut agents) = (Vec::new(), 0);
        for flag in flags {
            let mount = self.mount(flag, agents)?;
            agents += usize::from(matches!(mount.kind, MountKind::Ssh { .. }));
            found.push(mount);
        }
        Ok(found)
    }

    /// `agents` is the number of SSH mounts before this one.
    fn mount(&self, flag: &MountFlag, agents: usize) -> Result<RunMount, String> {
        let Mount { kind, target, source, read_only } = flag.expand(|value| self.word(value))?;
        let target = match &kind {
            MountKind::Secret { env: Some(_), .. } if target.is_empty() => String::new(),
            MountKind::Secret { id, .. } if target.is_empty() => format!("/run/secrets/{id}"),
            MountKind::Ssh { .. } if target.is_empty() => format!("/run/buildkit/ssh_agent.{agents}"),
            _ => self.absolute(&target)?,
        };
        if target == "/" {
            return Err("--mount: nothing can be mounted on /".to_owned());
        }
        let from = match (flag.origin(), &kind) {
            (Some(name), _) => Some(self.graph.source(self.stage, name)),
            (None, MountKind::Bind) => Some(Source::Context),
            (None, _) => None,
        };
        Ok(RunMount { kind, target, from, source: clean(&format!("/{source}")), read_only })
    }

    fn copy(&self, copy: &Copy, adds: bool) -> Result<CopyStep, String> {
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
            let content = match heredoc.expands {
                true => self.expander().text(&heredoc.content)?,
                false => heredoc.content.clone(),
            };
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
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => _ = names.pop(),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

/// `80`, `53/udp`, `8000-8010`.
fn exposed(text: &str) -> Result<Vec<String>, String> {
    let wrong = || format!("{text:?} is not a valid port, such as 80, 53/udp or 8000-8010");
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
