//! Runs one build: its stages in parallel, then the resulting image.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Instant,
};

use futures::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};
use roster_agent_image::{Building, BuiltLayer, Digest, ImageError, host_platform};
use roster_dockerfile::{Action, Base, Graph, Named, Options, Platform, Problem, Settings, StageState, Step};
use roster_model::collect::CollectBTree;
use roster_proto::wire::{self, build_context::From as Origin, build_event::Event, build_question::Question};
use roster_util::task::blocking_in_place;
use serde_json::{Map, Value, json};
use tokio::sync::{Mutex, OnceCell, mpsc};

use super::{
    Builder,
    caller::{BuildInput, Caller},
    context,
    error::BuildError,
    event,
    run::Clearing,
    run_options::RunOptions,
};
use crate::tree::Files;

/// The error that stopped a build, and where.
#[derive(Debug)]
pub(super) struct Failure {
    /// 0 if the error belongs to no line of the Dockerfile.
    line: u32,
    last_line: u32,
    /// The step's id, or 0 if no step had started.
    id: u32,
    pub(super) error: BuildError,
}

impl Failure {
    fn at_line(line: u32, error: BuildError) -> Self {
        Self { line, last_line: line, id: 0, error }
    }
}

impl<E: Into<BuildError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::at_line(0, error.into())
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::at_line(problem.line, problem.kind.into())
    }
}

/// A finished stage or an image, as a base or copy source for other stages.
#[derive(Debug)]
pub(super) struct Stage {
    /// Lowest first.
    pub(super) layers: Vec<BuiltLayer>,
    /// The configuration of the base image.
    config: Arc<Map<String, Value>>,
    state: StageState,
    /// One part for the base image and for each stage on it, shared so that many stages do not multiply it.
    history: Vec<Arc<Vec<Value>>>,
    /// The name of the base image.
    base: String,
}

impl Stage {
    fn history(&self) -> impl Iterator<Item = &Value> {
        self.history.iter().flat_map(|part| part.iter())
    }
}

pub(super) struct Build {
    pub(super) builder: Arc<Builder>,
    pub(super) building: Arc<Building>,
    pub(super) graph: Graph,
    /// The client's request: the Dockerfile and the options of the build.
    pub(super) order: wire::BuildOrder,
    pub(super) events: mpsc::Sender<wire::BuildEvent>,
    pub(super) caller: Arc<Caller>,
    pub(super) surroundings: RunOptions,
    /// Build contexts by their names in the request. The main context has the empty name.
    contexts: BTreeMap<String, OnceCell<Files>>,
    stages: Vec<OnceCell<Arc<Stage>>>,
    images: Mutex<BTreeMap<String, Arc<OnceCell<Arc<Stage>>>>>,
    /// The id of the next step in the progress events. Pulls and waits for a registry are shown as steps too.
    steps: AtomicU32,
    /// The caches that `--no-cache` has emptied, which it does once for each build.
    pub(super) emptied_caches: Mutex<BTreeSet<PathBuf>>,
    pub(super) clearing: Clearing,
    /// The value of `SOURCE_DATE_EPOCH`.
    pub(super) epoch: Option<i64>,
}

pub(super) async fn build(
    builder: Arc<Builder>,
    order: wire::BuildOrder,
    input: BuildInput,
    events: mpsc::Sender<wire::BuildEvent>,
) -> Result<(), ImageError> {
    let building = Arc::new(builder.images.building()?);
    let output = match blocking_in_place(|| prepared(builder, building.clone(), order, events.clone())) {
        Ok(build) => {
            let output = tokio::select! {
                output = build.whole() => output,
                never = build.caller.listen(input) => match never {},
            };
            build.clearing.finish().await;
            output
        }
        Err(failure) => Err(failure),
    };
    let last = match output {
        Ok(result) => Event::Result(result),
        Err(Failure { line, last_line, id, error }) => {
            // Save the cache so that the next build reuses the steps that succeeded.
            building.save_cache().await?;
            Event::Failed(wire::BuildFailure { line, last_line, message: error.to_string(), id })
        }
    };
    // The client may have disconnected.
    _ = events.send(event(last)).await;
    Ok(())
}

fn prepared(
    builder: Arc<Builder>,
    building: Arc<Building>,
    order: wire::BuildOrder,
    events: mpsc::Sender<wire::BuildEvent>,
) -> Result<Build, Failure> {
    let platform = host_platform();
    if !order.platform.is_empty() {
        let wanted = Platform::parse(&order.platform);
        let wanted = wanted.ok_or_else(|| BuildError::InvalidPlatform(order.platform.clone()))?;
        check_platform(&wanted, &platform)?;
    }
    Building::check_names(&order.names)?;
    // rctl 0.7.0 sends a Dockerfile with its byte order mark.
    let file = roster_dockerfile::parse(&roster_dockerfile::decode(order.dockerfile.as_bytes())?)?;
    if let Some(syntax) = file.directives.syntax.as_ref().filter(|syntax| !is_standard_syntax(syntax)) {
        return Err(BuildError::UnsupportedSyntax(syntax.clone()).into());
    }
    let target = Some(order.target.clone()).filter(|target| !target.is_empty());
    let epoch = order.args.get("SOURCE_DATE_EPOCH").map(|epoch| epoch.parse()).transpose();
    let epoch = epoch.map_err(BuildError::InvalidEpoch)?;
    let contexts = order.contexts.iter().map(|(name, context)| {
        let named = match &context.from {
            Some(Origin::Image(image)) => Named::Image(image.clone()),
            Some(Origin::Files(_)) => Named::Files,
            None => return Err(BuildError::UnsupportedContext(name.clone())),
        };
        Ok((name.clone(), named))
    });
    let contexts = contexts.try_collect_map()?;
    let surroundings = RunOptions::read(order.surroundings.clone().unwrap_or_default())?;
    let graph = Graph::new(file, Options { target, args: order.args.clone(), platform, contexts })?;
    Ok(Build {
        stages: graph.bases.iter().map(|_| OnceCell::new()).collect(),
        contexts: order
            .contexts
            .keys()
            .cloned()
            .chain([String::new()])
            .map(|name| (name, OnceCell::new()))
            .collect_map(),
        surroundings,
        builder,
        building,
        graph,
        order,
        caller: Arc::new(Caller::new(events.clone())),
        events,
        images: Mutex::default(),
        steps: AtomicU32::new(1),
        emptied_caches: Mutex::default(),
        clearing: Clearing::default(),
        epoch,
    })
}

fn is_standard_syntax(syntax: &str) -> bool {
    syntax.trim_start_matches("docker.io/").starts_with("docker/dockerfile")
}

fn check_platform(wanted: &Platform, host: &Platform) -> Result<(), BuildError> {
    if (&wanted.os, &wanted.architecture) == (&host.os, &host.architecture) {
        return Ok(());
    }
    let name = |platform: &Platform| format!("{}/{}", platform.os, platform.architecture);
    Err(BuildError::ForeignPlatform { wanted: name(wanted), host: name(host) })
}

impl Build {
    /// Builds the stages that the target needs, and stores the target stage as an image.
    async fn whole(&self) -> Result<wire::BuildResult, Failure> {
        try_join_all(self.graph.needed.iter().map(|stage| self.stage(*stage))).await?;
        let stage = self.stage(self.graph.target).await?;
        let mut settings = stage.state.settings.clone();
        settings.labels.extend(self.order.labels.clone());
        let names = self.order.names.clone();
        let chains: Vec<String> = stage.layers.iter().map(|layer| layer.chain.to_string()).collect();
        let written: Vec<&Value> = stage.history().filter_map(|entry| entry.get("created_by")).collect();
        let key = Digest::of(json!(["image", chains, settings, written, self.epoch]).to_string().as_bytes());
        // Reuse the earlier image rather than create one that differs only in its creation date.
        if (!self.order.no_cache || !self.order.no_cache_filter.is_empty())
            && let Some(id) = self.building.known_content(key)
            && self.building.name_again(id, names.clone()).await?
        {
            return Ok(wire::BuildResult { image: id.to_string(), base: stage.base.clone() });
        }
        let config = blocking_in_place(|| self.config(&stage, &settings))?;
        self.building.remember_content(key, Digest::of(&config));
        self.building.save_cache().await?;
        let id = self.building.finish(config, stage.layers.clone(), names).await?;
        Ok(wire::BuildResult { image: id, base: stage.base.clone() })
    }

    fn config(&self, stage: &Stage, settings: &Settings) -> Result<Vec<u8>, BuildError> {
        let mut config = (*stage.config).clone();
        let mut settings = serde_json::to_value(settings).map_err(BuildError::EncodeConfig)?;
        // The author is a top-level field of the image configuration, not part of `config`.
        let author = settings.as_object_mut().and_then(|settings| settings.remove("Author"));
        config.extend(author.map(|author| ("author".to_owned(), author)));
        let platform = host_platform();
        config.entry("architecture").or_insert_with(|| json!(platform.architecture));
        config.entry("os").or_insert_with(|| json!(platform.os));
        for old in ["container", "container_config", "docker_version", "id", "parent"] {
            config.remove(old);
        }
        let diffs: Vec<String> = stage.layers.iter().map(|layer| layer.diff.to_string()).collect();
        config.insert("created".to_owned(), json!(self.date()));
        config.insert("config".to_owned(), settings);
        config.insert("rootfs".to_owned(), json!({ "type": "layers", "diff_ids": diffs }));
        config.insert("history".to_owned(), stage.history().cloned().collect());
        serde_json::to_vec(&config).map_err(BuildError::EncodeConfig)
    }

    /// The creation date in RFC 3339 format.
    fn date(&self) -> String {
        let now = || jiff::Timestamp::now();
        self.epoch.and_then(|epoch| jiff::Timestamp::from_second(epoch).ok()).unwrap_or_else(now).to_string()
    }

    /// Returns the stage. The first caller builds it, and the others wait.
    pub(super) fn stage(&self, index: usize) -> BoxFuture<'_, Result<Arc<Stage>, Failure>> {
        async move { self.stages[index].get_or_try_init(|| self.make(index)).await.cloned() }.boxed()
    }

    async fn make(&self, index: usize) -> Result<Arc<Stage>, Failure> {
        let line = self.graph.file.stages[index].line;
        let at = |error| Failure::at_line(line, error);
        if let Some(platform) = self.graph.platform(index)? {
            check_platform(&platform, &host_platform()).map_err(at)?;
        }
        let base = match &self.graph.bases[index] {
            Base::Stage(base) => self.stage(*base).await?,
            Base::Image(name) => self.image(name).await.map_err(at)?,
            Base::Scratch => Arc::new(Stage {
                layers: Vec::new(),
                config: Arc::default(),
                state: StageState::scratch(),
                history: Vec::new(),
                base: String::new(),
            }),
        };
        let plan = blocking_in_place(|| self.graph.steps(index, base.state.clone()))?;
        let (mut layers, mut history) = (base.layers.clone(), Vec::new());
        let count = plan.steps.iter().filter(|step| step.action != Action::None).count();
        let (count, mut number) = (u32::try_from(count).unwrap_or(u32::MAX), 0);
        for step in &plan.steps {
            let mut made = None;
            if step.action != Action::None {
                number += 1;
                let id = self.steps.fetch_add(1, Ordering::Relaxed);
                let stage = self.graph.name(index);
                let begun = wire::BuildStep { id, stage, number, count, text: step.text.clone() };
                self.send_event(Event::Begun(begun)).await;
                let since = Instant::now();
                let at_step = |error| Failure { line: step.line, last_line: step.end, id, error };
                let (layer, cached) = self.step(step, &layers, id, self.skips_cache(index)).await.map_err(at_step)?;
                made = layer;
                let millis = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                self.send_event(Event::Ended(wire::BuildStepEnd { id, cached, millis })).await;
            }
            history.push(json!({ "created": self.date(), "created_by": step.text, "empty_layer": made.is_none() }));
            layers.extend(made);
        }
        let history = base.history.iter().cloned().chain([Arc::new(history)]).collect();
        Ok(Arc::new(Stage { layers, config: base.config.clone(), state: plan.state, history, base: base.base.clone() }))
    }

    fn skips_cache(&self, stage: usize) -> bool {
        let (filter, name) = (&self.order.no_cache_filter, self.graph.name(stage));
        self.order.no_cache && (filter.is_empty() || filter.iter().any(|listed| listed.eq_ignore_ascii_case(&name)))
    }

    /// Runs a step. Returns its layer, if it creates one, and whether it was cached.
    async fn step(
        &self,
        step: &Step,
        below: &[BuiltLayer],
        id: u32,
        no_cache: bool,
    ) -> Result<(Option<BuiltLayer>, bool), BuildError> {
        match &step.action {
            Action::None => Ok((None, true)),
            Action::Run(run) => self.run(run, below, id, no_cache).await,
            Action::Copy(copy) => self.copy(copy, below, no_cache).await,
            Action::Workdir { path, user } => self.make_directory(path, user, below, no_cache).await,
        }
    }

    pub(super) async fn send_event(&self, what: Event) {
        // If the receiver is gone, the build is about to be dropped.
        _ = self.events.send(event(what)).await;
    }

    /// Returns an image, pulling it if it is not present.
    pub(super) async fn image(&self, name: &str) -> Result<Arc<Stage>, BuildError> {
        let cell = self.images.lock().await.entry(name.to_owned()).or_default().clone();
        cell.get_or_try_init(|| self.find_image(name)).await.cloned()
    }

    async fn find_image(&self, name: &str) -> Result<Arc<Stage>, BuildError> {
        let images = &self.builder.images;
        // A reference by digest is immutable, so it need not be pulled again.
        let pulls = self.order.pull && !name.contains("sha256:");
        let is_here = !pulls && matches!(images.resolve(name).await, Ok(Some(_)));
        let (id, since) = (self.steps.fetch_add(1, Ordering::Relaxed), Instant::now());
        if !is_here {
            let text = format!("pulling {name}");
            self.send_event(Event::Begun(wire::BuildStep { id, text, ..Default::default() })).await;
        }
        let mut times = 0;
        let found = loop {
            let mut found = if pulls { images.pull(name).await } else { images.ensure(name).await };
            // A pull that was refused or rate-limited is repeated with the client's credentials, because the image may
            // be private, or the registry may limit only anonymous pulls.
            let is_busy = |found: &Result<_, ImageError>| found.as_ref().is_err_and(|error| error.busy_for().is_some());
            let is_refused =
                matches!(found, Err(ImageError::Registry { transient: false, .. } | ImageError::Nowhere { .. }));
            if (is_refused || is_busy(&found))
                && let Some(login) = self.caller.ask(Question::Login(name.to_owned())).await?.login
            {
                let logged_in = images.pull_as(name, login.into()).await;
                // Expired credentials must not stop the retries against a busy registry.
                if logged_in.is_ok() || is_busy(&logged_in) || !is_busy(&found) {
                    found = logged_in;
                }
            }
            match &found {
                Err(error) if self.waited_out(error, times).await => times += 1,
                _ => break found,
            }
        };
        let image = found.map_err(|error| BuildError::Pull { name: name.to_owned(), source: Box::new(error) })?;
        if !is_here {
            let millis = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.send_event(Event::Ended(wire::BuildStepEnd { id, cached: false, millis })).await;
        }
        let (config, layers) = self.building.base(&image)?;
        let settings = config.get("config").filter(|settings| !settings.is_null()).cloned();
        let settings: Option<Settings> = settings
            .map(serde_json::from_value)
            .transpose()
            .map_err(|source| BuildError::MalformedSettings { name: name.to_owned(), source })?;
        let history = config.get("history").and_then(Value::as_array).cloned().unwrap_or_default();
        let state = StageState::from_image(settings.unwrap_or_default());
        Ok(Arc::new(Stage {
            layers,
            config: Arc::new(config),
            state,
            history: vec![Arc::new(history)],
            base: name.to_owned(),
        }))
    }

    /// Waits for a busy registry, shown to the user as a step. Returns false if waiting would not help.
    async fn waited_out(&self, error: &ImageError, times: u32) -> bool {
        let wait = error.busy_for().and_then(|rest| roster_proto::call::registry_wait(times, rest.as_secs()));
        let Some(seconds) = wait else { return false };
        let id = self.steps.fetch_add(1, Ordering::Relaxed);
        let text = format!("{}; trying again in {seconds} s", error.describe());
        self.send_event(Event::Begun(wire::BuildStep { id, text, ..Default::default() })).await;
        tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
        self.send_event(Event::Ended(wire::BuildStepEnd { id, cached: false, millis: seconds * 1000 })).await;
        true
    }

    /// Returns the named build context, uploading it if necessary. The empty name is the main context.
    pub(super) async fn context(&self, name: &str) -> Result<Files, BuildError> {
        let context = self.contexts.get(name).ok_or_else(|| BuildError::UnknownContext(name.to_owned()))?;
        context.get_or_try_init(|| self.find_context(name)).await.cloned()
    }

    async fn find_context(&self, name: &str) -> Result<Files, BuildError> {
        let announced = match self.order.contexts.get(name).and_then(|context| context.from.as_ref()) {
            Some(Origin::Files(digest)) => digest,
            _ => &self.order.context,
        };
        let digest: Digest = announced.parse().map_err(|_| BuildError::NoContext)?;
        let contexts = self.builder.contexts().map_err(BuildError::ContextDirectory)?;
        let dir = match context::known(&contexts, digest) {
            Some(dir) => dir,
            None => context::receive(contexts, digest, name, &self.caller).await?,
        };
        Ok(Files { layers: vec![dir], digest, is_context: true })
    }
}
