//! The stage graph: which stages a build needs, and the base of each.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{collect::CollectBTree, image::ImageName};
use serde::Serialize;

use crate::{
    budget::Budget,
    error::{Problem, ProblemKind},
    expand::Expander,
    instruction::{Copy, Instruction, Located, Stage},
    parse::Dockerfile,
};

/// Build options that the user supplies in addition to the Dockerfile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The target stage, by name or index; `None` means the last one.
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
    /// The platform on which the image is built and will run.
    pub platform: Platform,
    /// Named build contexts. They override image and stage names in FROM and `--from`.
    pub contexts: BTreeMap<String, Named>,
}

impl Options {
    /// Looks up a named context. Image names match with or without the default registry, namespace and tag.
    fn named(&self, name: &str) -> Option<(&String, &Named)> {
        let familiar = |name: &str| ImageName::split(&name.to_ascii_lowercase()).familiar();
        self.contexts.iter().find(|(known, _)| familiar(known) == familiar(name))
    }
}

/// A named build context (`--build-context`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Named {
    Files,
    Image(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
    pub variant: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Base {
    Scratch,
    Stage(usize),
    Image(String),
}

/// The source of the files of a COPY or a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Source {
    Context,
    /// A named context, by its key in [`Options::contexts`].
    Named(String),
    Stage(usize),
    Image(String),
}

/// The stages of one build.
#[derive(Debug)]
pub struct Graph {
    pub file: Dockerfile,
    /// The base of each stage in the file.
    pub bases: Vec<Base>,
    pub target: usize,
    /// The stages needed for the target, in file order, which puts each after its dependencies.
    pub needed: Vec<usize>,
    pub(crate) options: Options,
    pub(crate) globals: BTreeMap<String, String>,
    pub(crate) budget: Budget,
}

impl Platform {
    /// `linux/arm64/v8`, or the architecture alone.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('/').map(str::to_ascii_lowercase);
        let first = parts.next().filter(|part| !part.is_empty())?;
        let (os, architecture) = match parts.next() {
            Some(architecture) => (first, architecture),
            None => ("linux".to_owned(), first),
        };
        let architecture = match architecture.as_str() {
            "x86_64" | "x86-64" => "amd64".to_owned(),
            "aarch64" => "arm64".to_owned(),
            _ => architecture,
        };
        let variant = parts.next().filter(|variant| architecture != "arm64" || variant != "v8").unwrap_or_default();
        (parts.next().is_none() && !architecture.is_empty()).then_some(Self { os, architecture, variant })
    }

    fn name(&self) -> String {
        let parts = [&self.os, &self.architecture, &self.variant];
        parts.into_iter().filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join("/")
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let values = [
            ("PLATFORM", self.name()),
            ("OS", self.os.clone()),
            ("ARCH", self.architecture.clone()),
            ("VARIANT", self.variant.clone()),
        ];
        ["TARGET", "BUILD"]
            .into_iter()
            .flat_map(move |side| values.clone().map(|(name, value)| (format!("{side}{name}"), value)))
    }
}

impl Graph {
    pub fn new(mut file: Dockerfile, options: Options) -> Result<Self, Problem> {
        let budget = Budget::default();
        let mut globals: BTreeMap<String, String> = options.platform.variables().collect_map();
        let target_name = options.target.as_deref().or_else(|| file.stages.last()?.name.as_deref());
        globals.insert("TARGETSTAGE".to_owned(), target_name.unwrap_or("default").to_owned());
        for arg in &file.globals {
            let value = match (options.args.get(&arg.name), &arg.default) {
                (Some(given), _) => Some(given.clone()),
                (None, Some(default)) => {
                    Some(expand(&file, &globals, &budget, default).map_err(|kind| Problem::new(1, kind))?)
                }
                (None, None) => None,
            };
            globals.extend(value.map(|value| (arg.name.clone(), value)));
        }
        for stage in &mut file.stages {
            if let Some(name) = stage.name.clone().filter(|name| options.named(name).is_some()) {
                *stage = Stage { base: name, platform: None, instructions: Vec::new(), ..stage.clone() };
            }
        }
        let mut bases = Vec::new();
        for index in 0..file.stages.len() {
            let stage = &file.stages[index];
            let wrong = |kind| Problem::new(stage.line, kind);
            let base = expand(&file, &globals, &budget, &stage.base).map_err(wrong)?;
            if base.is_empty() {
                return Err(wrong(ProblemKind::EmptyBase(stage.base.clone())));
            }
            bases.push(match (named(&file, index, &base), options.named(&base)) {
                // A stage that a named context overrides has already been replaced above.
                (Some(stage), _) => Base::Stage(stage),
                (None, Some((_, Named::Image(image)))) => Base::Image(image.clone()),
                (None, Some((name, Named::Files))) => {
                    let all = copy_all(name, stage.line);
                    file.stages[index].instructions.insert(0, all);
                    Base::Scratch
                }
                (None, None) if base == "scratch" => Base::Scratch,
                (None, None) => Base::Image(base),
            });
        }
        let target = match &options.target {
            None => file.stages.len() - 1,
            Some(name) => find_target(&file, name)?,
        };
        let mut graph = Self { file, bases, target, needed: Vec::new(), options, globals, budget };
        let (mut needed, mut open) = (BTreeSet::new(), vec![target]);
        while let Some(stage) = open.pop() {
            if needed.insert(stage) {
                open.extend(graph.uses(stage)?);
            }
        }
        graph.needed = needed.into_iter().collect();
        Ok(graph)
    }

    /// Resolves `--from=name` in the given stage.
    pub fn source(&self, stage: usize, name: &str) -> Source {
        let by_number = name.parse::<usize>().ok().filter(|number| *number < stage);
        match (by_number.or_else(|| named(&self.file, stage, name)), self.options.named(name)) {
            (Some(stage), _) => Source::Stage(stage),
            (None, Some((known, Named::Files))) => Source::Named(known.clone()),
            (None, Some((_, Named::Image(image)))) => Source::Image(image.clone()),
            (None, None) => Source::Image(name.to_owned()),
        }
    }

    /// The display name of a stage.
    pub fn name(&self, stage: usize) -> String {
        self.file.stages[stage].name.clone().unwrap_or_else(|| format!("stage-{stage}"))
    }

    /// The platform that a stage requests with `--platform`.
    pub fn platform(&self, stage: usize) -> Result<Option<Platform>, Problem> {
        let Stage { line, platform: Some(written), .. } = &self.file.stages[stage] else { return Ok(None) };
        let text =
            expand(&self.file, &self.globals, &self.budget, written).map_err(|kind| Problem::new(*line, kind))?;
        Platform::parse(&text).ok_or_else(|| Problem::new(*line, ProblemKind::InvalidPlatform(text))).map(Some)
    }

    fn uses(&self, stage: usize) -> Result<Vec<usize>, Problem> {
        let mut found = Vec::new();
        if let Base::Stage(base) = self.bases[stage] {
            found.push(base);
        }
        let is_later_stage =
            |name: &str| named(&self.file, self.file.stages.len(), name).is_some_and(|later| later > stage);
        for located in &self.file.stages[stage].instructions {
            for name in located.instruction.origins() {
                match self.source(stage, name) {
                    Source::Stage(used) => found.push(used),
                    Source::Image(image) if image == name && is_later_stage(name) => {
                        return Err(Problem::new(located.line, ProblemKind::LaterStage(image)));
                    }
                    _ => {}
                }
            }
        }
        Ok(found)
    }
}

fn expand(
    file: &Dockerfile,
    variables: &BTreeMap<String, String>,
    budget: &Budget,
    text: &str,
) -> Result<String, ProblemKind> {
    Expander { escape: file.directives.escape, variables, budget }.word(text)
}

/// A COPY instruction that copies the entire named context.
fn copy_all(name: &str, line: u32) -> Located {
    let copy =
        Copy { from: Some(name.to_owned()), sources: vec!["/".to_owned()], target: "/".to_owned(), ..Copy::default() };
    Located { line, end: line, text: format!("COPY --from={name} / /"), instruction: Instruction::Copy(copy) }
}

/// The last stage with this name before the stage `before`.
fn named(file: &Dockerfile, before: usize, name: &str) -> Option<usize> {
    let name = name.to_ascii_lowercase();
    file.stages[..before].iter().rposition(|stage| stage.name.as_ref() == Some(&name))
}

fn find_target(file: &Dockerfile, name: &str) -> Result<usize, Problem> {
    let by_number = name.parse::<usize>().ok().filter(|number| *number < file.stages.len());
    named(file, file.stages.len(), name).or(by_number).ok_or_else(|| {
        let stages = file.stages.iter().filter_map(|stage| stage.name.clone()).collect();
        Problem::new(1, ProblemKind::UnknownTarget { name: name.to_owned(), stages })
    })
}
