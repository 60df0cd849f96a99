//! One run of an experiment: deploys a fresh stack, applies the load, and cleans up.

use std::{cell::RefCell, path::Path, pin::pin, time::Duration};

use futures::{FutureExt, future::FusedFuture};
use jiff::Timestamp;
use roster_client::{
    Client, ConnectOptions, all,
    apply::{Apply, StackSource, Unattended},
    converge::Goal,
    lookup,
};
use roster_ctl_common::{error::Error, retry::Retry, text::clean, volume_list};
use roster_experiment::{Event, Experiment, InjectedFault, Kind, METHOD, Pace, Planned, Run, Stage, Step};
use roster_experiment_file::{Http, Load, OwnLoad, PlannedFault, Shape};
use roster_experiment_runner::{
    cells::Combination,
    custom_load::CustomLoad,
    disturbances::{self, History},
    duration,
    faults::{self, Injector},
    generators::{Generators, Level},
    isolation::{self, Deployed, LABEL},
    links,
    load_service::{GENERATORS, without_load},
    lock,
    measuring::{Findings, Measuring},
    nodes::Nodes,
    observation::Observation,
    progress::Progress,
    undo::Undo,
    usage::Sampler,
};
use roster_model::{
    collect::CollectBTree,
    fault::Fault,
    id::Version,
    report::{self, ServiceView},
    spec::StackSpec,
    task::Task,
    units::HumanDuration,
};
use roster_proto::wire;

use super::inputs;
use crate::{cli::Waiting, commands::stacks::apply, converge, volumes::volume_removal};

/// Timeout for a stack to be removed, and the default for it to come up.
const STACK_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// How long the cluster may be unreachable before the experiment stops.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// A replica without a healthcheck counts as up after running this long.
const SETTLE_TIME: Duration = Duration::from_secs(1);

pub(super) struct Driver<'a> {
    pub(super) client: Client,
    pub(super) connect_options: &'a ConnectOptions,
    pub(super) experiment: &'a Experiment,
    pub(super) nodes: &'a Nodes,
    pub(super) directory: &'a Path,
    pub(super) pace: Pace,
    pub(super) undo: Undo,
}

impl Driver<'_> {
    /// Leaves the stack deployed. `before`: the earlier runs, from which a run with faults derives its rate.
    pub(super) async fn run(
        &self,
        planned: &Planned,
        before: &[Run],
        combination: &Combination,
        progress: &Progress,
    ) -> Result<Run, Error> {
        match self.try_run(planned, before, combination, progress).await {
            Err(error) if error.is_connection_loss() => {
                let doubt = clean(&format!("disturbed from outside: a controller or node became unreachable: {error}"));
                Ok(Run { doubts: vec![doubt], has_outside_cause: true, ..empty_run(planned, before) })
            }
            result => result,
        }
    }

    async fn try_run(
        &self,
        planned: &Planned,
        before: &[Run],
        combination: &Combination,
        progress: &Progress,
    ) -> Result<Run, Error> {
        let Combination { definition, loaded, load_service, .. } = combination;
        let (stack, name, options) = (&loaded.stack, loaded.stack.name.as_str(), self.connect_options);
        let mut others = lock::other_experiments(options, &stack.name).await?;
        for other in &others {
            progress.warn_once(format!("{other} is running too, which can distort the results of both"));
        }
        let lost_nodes = self.nodes.lost(&self.client).await?;
        progress.now("starting the stack");
        // An experiment takes hours, in which other stacks may be deployed and images replaced.
        Deployed::read(&self.client, options).await?.refuse_conflicts(stack)?;
        if let Some(input) = self.experiment.inputs.iter().find(|input| input.cell == planned.cell) {
            inputs::check_images(input, stack, options).await?;
        }
        let timeout = definition.start_timeout.unwrap_or(STACK_TIMEOUT);
        match &definition.load {
            Load::Http(_) => self.deploy(stack, timeout).await?,
            Load::Own(_) => self.deploy(&without_load(stack, load_service), timeout).await?,
        }
        let mut run = empty_run(planned, before);
        run.disturbances.extend(lost_nodes.iter().map(|node| format!("node {node} was no longer available")));
        let start = Observation::read(options, &stack.name).await?;
        let mut load_version = None;
        let load = async {
            match &definition.load {
                Load::Http(http) => self.send_requests(&mut run, before, combination, http, progress).await,
                Load::Own(load) => {
                    let sampler = Sampler::new(options, stack, load_service.as_str()).await?;
                    load_version = Some(self.apply(stack).await?.0);
                    self.run_custom_load(&mut run, combination, load, &sampler, progress).await
                }
            }
        };
        let own_faults = links::hold(options, &definition.links, &self.undo, load).await?;
        if let Err(error) = self.injector(name).add_incidents(&mut run.faults).await {
            run.remarks.push(format!("the phases of the recoveries are not known: {error}"));
        }

        self.add_history(&mut run, combination, &start, load_version, &own_faults).await?;
        run.disturbances.iter().for_each(|remark| progress.warn(remark));
        others.extend(lock::other_experiments(options, &stack.name).await?);
        run.disturbances.extend(others.iter().map(|other| format!("{other} ran at the same time")));
        Ok(run)
    }

    /// Gives a finished run its events, and marks it if it was disturbed.
    async fn add_history(
        &self,
        run: &mut Run,
        combination: &Combination,
        start: &Observation,
        load_version: Option<Version>,
        own_faults: &[Fault],
    ) -> Result<(), Error> {
        let end = Observation::read(self.connect_options, &combination.loaded.stack.name).await?;
        let events = start.later_events(&self.client).await?;
        if events.is_none() {
            run.disturbances.push("disturbances may have been missed, because events were dropped".to_owned());
        }
        let history = History {
            stack: &combination.loaded.stack,
            load_service: &combination.load_service,
            start,
            end: &end,
            events: &events.unwrap_or_default(),
            load_version,
            planned: if run.faults.is_empty() { &[] } else { &combination.definition.faults },
            own_faults,
        };
        let causes = history.outside_causes();
        run.has_outside_cause = !causes.is_empty();
        run.doubts.extend(causes);
        for event in history.relevant_events() {
            let at = i64::try_from(event.at.0).ok().and_then(|micros| Timestamp::from_microsecond(micros).ok());
            run.events.extend(at.map(|at| Event { at, text: disturbances::describe(event) }));
        }
        run.events.extend(run.faults.iter().map(|fault| Event { at: fault.at, text: fault.text.clone() }));
        run.events.sort_by_key(|event| event.at);
        if !run.has_outside_cause {
            run.disturbances.extend(history.replica_failures());
            let confined = self.confined_service(combination, &end.tasks);
            run.disturbances.extend(self.unused_nodes(combination, end.tasks).or(confined));
        }
        Ok(())
    }

    async fn send_requests(
        &self,
        run: &mut Run,
        before: &[Run],
        combination: &Combination,
        http: &Http,
        progress: &Progress,
    ) -> Result<(), Error> {
        let (stack, planned) = (&combination.loaded.stack, &combination.definition.faults);
        let mut measuring = Measuring {
            generators: Generators::find(&self.client, self.connect_options, stack.name.as_str(), http).await?,
            sampler: Sampler::new(self.connect_options, stack, GENERATORS).await?,
            experiment: self.experiment,
            pace: self.pace,
            // A given load is the same for all combinations, so that chance favours none of them.
            arrivals: if run.kind == Kind::Capacity { run.number } else { run.repetition },
            progress,
            found: Findings::default(),
            recovery: None,
        };
        match &http.shape {
            shape if run.kind == Kind::Faults => match faults::level(&run.cell, before, shape) {
                Some(level) => {
                    run.faults = self.with_faults(&mut measuring, &level, planned, stack.name.as_str()).await?
                }
                None => measuring.found.doubts.push("its throughput without faults is not known".to_owned()),
            },
            Shape::Search => measuring.capacity().await?,
            Shape::Rates(rates) => {
                measuring.levels(&rates.iter().copied().map(Level::Rate).collect::<Vec<_>>()).await?
            }
            Shape::Users { counts, think } => {
                let levels = counts.iter().map(|count| Level::Users { count: *count, think: *think });
                measuring.levels(&levels.collect::<Vec<_>>()).await?;
            }
            Shape::Stages { stages, think } => {
                let level = Level::Stages { stages: stages.clone(), think: *think };
                measuring.warm_up(&level).await?;
                measuring.timeline(&level, Stage::total_length(stages)).await?;
            }
        }
        Findings {
            steps: run.steps,
            capacity: run.capacity,
            passed_rate: run.passed_rate,
            doubts: run.doubts,
            remarks: run.remarks,
        } = measuring.found;
        Ok(())
    }

    async fn run_custom_load(
        &self,
        run: &mut Run,
        combination: &Combination,
        load: &OwnLoad,
        sampler: &Sampler<'_>,
        progress: &Progress,
    ) -> Result<(), Error> {
        let Combination { definition, loaded, load_service, .. } = combination;
        progress.now(&format!("running {load_service}"));
        let load = CustomLoad { client: &self.client, options: self.connect_options, combination, load };
        let mut replicas = load.until_started(definition.start_timeout.unwrap_or(STACK_TIMEOUT)).await?;
        let start_spread = replicas.spread;
        if replicas.failure.is_none() {
            let planned = if run.kind == Kind::CustomFaults { &definition.faults[..] } else { &[] };
            let (begun, injected) = (Timestamp::now(), RefCell::default());
            let injector = self.injector(loaded.stack.name.as_str());
            let mut inject = pin!(injector.inject(planned, &injected).fuse());
            let work = async {
                tokio::select! {
                    exited = load.until_exited() => exited,
                    Err(error) = &mut inject => Err(error),
                }
            };
            let (exited, usage, counts) = sampler.during(work).await;
            replicas = exited?;
            let all_begun = injected.borrow().len() == planned.len();
            match replicas.failure {
                None if !all_begun => {
                    run.doubts.push(format!("{load_service} exited before all `faults` were due: let it run longer"))
                }
                // An `exec` may still fail.
                None if !inject.is_terminated() => inject.await?,
                _ => {}
            }
            run.faults = injected.take();
            run.remarks.extend(usage.as_ref().err().map(|error| format!("the resource usage is not known: {error}")));
            run.steps.push(Step {
                begun,
                usage: usage.unwrap_or_default(),
                replicas: counts.ready,
                wanted: counts.wanted,
                service_metrics: counts.metrics,
                ..Step::default()
            });
        }
        progress.now("saving the output");
        load.record(replicas, start_spread, &self.directory.join(format!("runs/{}", run.number)), run).await
    }

    fn injector<'a>(&'a self, stack: &'a str) -> Injector<'a> {
        Injector { client: &self.client, options: self.connect_options, stack, undo: &self.undo }
    }

    /// A remark if a service with a volume or a host directory had all its replicas on one of several nodes.
    fn confined_service(&self, combination: &Combination, tasks: &[Task]) -> Option<String> {
        // `unused_nodes` covers a varied number of nodes.
        if self.nodes.services.len() < 2 || self.experiment.vary.iter().any(|varied| varied.is_nodes) {
            return None;
        }
        for (name, spec) in &combination.loaded.stack.services {
            let has_data = spec.task.volumes().next().is_some() || spec.task.writable_sources().next().is_some();
            let placed = || tasks.iter().filter(|task| task.service.name == *name && task.node.is_some());
            let replicas = placed().map(|task| &task.slot).collect_set().len();
            let nodes = placed().map(|task| &task.node).collect_set().len();
            if has_data && *name != combination.load_service && replicas > 1 && nodes == 1 {
                return Some(format!(
                    "all replicas of {name} ran on one node: check its shared volumes and constraints"
                ));
            }
        }
        None
    }

    /// A remark if the stack ran on fewer nodes than its combination says.
    fn unused_nodes(&self, combination: &Combination, mut tasks: Vec<Task>) -> Option<String> {
        let varied = self.experiment.vary.iter().zip(&combination.cell).find(|(varied, _)| varied.is_nodes);
        let allowed: usize = varied?.1.parse().ok()?;
        // Set-up jobs and the load do not count, unless there is nothing else, as with a batch job.
        let services = &combination.loaded.stack.services;
        let is_measured = |task: &Task| {
            task.service.name != combination.load_service && services.get(&task.service.name).is_some_and(|it| !it.job)
        };
        if tasks.iter().any(is_measured) {
            tasks.retain(is_measured);
        }
        let is_used =
            |node: &&String| tasks.iter().filter_map(|task| task.node.as_ref()).any(|it| it.as_str() == *node);
        let used = self.nodes.services.iter().filter(is_used).count();
        (used < allowed).then(|| {
            format!(
                "the stack used only {used} of its {allowed} nodes: check its replicas, shared volumes and constraints"
            )
        })
    }

    /// Measures at one level until all faults have ended, plus the recovery time, or until the stages end.
    async fn with_faults(
        &self,
        measuring: &mut Measuring<'_>,
        level: &Level,
        planned: &[PlannedFault],
        stack: &str,
    ) -> Result<Vec<InjectedFault>, Error> {
        measuring.warm_up(level).await?;
        let length = match level {
            Level::Stages { stages, .. } => Stage::total_length(stages),
            _ => duration::fault_step(planned, self.pace),
        };
        let (injector, injected) = (self.injector(stack), RefCell::default());
        tokio::try_join!(measuring.timeline(level, length), injector.inject(planned, &injected))?;
        // With faults, the limit may be missed.
        for step in &mut measuring.found.steps {
            (step.held, step.inconclusive) = (None, false);
        }
        Ok(injected.take())
    }

    async fn apply(&self, stack: &StackSpec) -> Result<(Version, report::StackPlan), Error> {
        let wanted = StackSource::File(stack.clone().into());
        // The stack's data is deleted after each run, and a snapshot would pause what is being measured.
        let apply = Apply { skip_snapshots: true, ..Apply::new(&wanted) };
        Ok(apply.run(&roster_client::connected(self.connect_options).await?, &mut Unattended).await?)
    }

    async fn deploy(&self, stack: &StackSpec, timeout: Duration) -> Result<(), Error> {
        if stack.services.is_empty() {
            return Ok(());
        }
        let carried = self.apply(stack).await?;
        let waiting = Waiting { timeout: Some(timeout), settle: Some(SETTLE_TIME), ..Waiting::default() };
        match apply::converged(&mut self.client.clone(), carried, waiting, true).await {
            Ok(_) => Ok(()),
            // The summary's advice applies only to stacks that are kept.
            Err(Error::NotConverged { details, .. }) => {
                let name = &stack.name;
                Err(Error::Refused(format!(
                    "the stack {name} did not come up, and was removed (`start_timeout` is {}):{details}",
                    HumanDuration(timeout)
                )))
            }
            Err(error) => Err(error),
        }
    }

    /// Undoes what a run has done to the cluster.
    pub(super) async fn clear(&self, stack: &str) -> Result<(), Error> {
        let ended = self.undo.end_all(self.connect_options).await;
        let removed = self.remove(stack).await;
        ended.and(removed)
    }

    /// Like [`Self::clear`], but waits for a controller that is restarting.
    pub(super) async fn clear_when_reachable(&self, stack: &str, progress: &Progress) -> Result<(), Error> {
        let retry = Retry::new(RECONNECT_TIMEOUT, Duration::from_secs(1));
        loop {
            match self.clear(stack).await {
                Err(error) if error.is_connection_loss() && retry.again().await => {
                    progress.warn_once(format!("waiting up to {} for a controller", HumanDuration(RECONNECT_TIMEOUT)));
                }
                result => return result,
            }
        }
    }

    /// Removes the stack if it exists, and the volumes of earlier runs.
    async fn remove(&self, stack: &str) -> Result<(), Error> {
        let filter = lookup::by_stack(Some(stack.to_owned()));
        let services = match roster_client::services(
            &self.client,
            wire::ListServicesRequest { filter: Some(filter), containers: false },
        )
        .await
        {
            Ok(answer) => all::<_, ServiceView>(answer.services)?,
            Err(status) if status.code() == tonic::Code::NotFound => Vec::new(),
            Err(status) => return Err(status.into()),
        };
        if let Some(foreign) = services.iter().find(|view| !view.spec.labels.contains_key(LABEL)) {
            return Err(Error::Refused(format!(
                "there is a stack {stack} already, with a service {} that no experiment created: rename the experiment file, \
                 which determines the stack's name",
                foreign.id.name
            )));
        }
        let gone = services.into_iter().map(|view| view.id).collect_set();
        if !gone.is_empty() {
            let answer = self.client.clone().remove_stack(wire::RemoveStackRequest { stack: stack.to_owned() }).await?;
            let goal = Goal::of_removal(Version(answer.into_inner().version), gone.clone());
            let waiting = Waiting { timeout: Some(STACK_TIMEOUT), ..Waiting::default() };
            converge::wait(&mut self.client.clone(), goal, waiting, true).await?;
        }
        let mut volumes = roster_client::volumes(self.connect_options).await?;
        let mut found = volume_list::listed(&mut volumes, Vec::new(), false).await?;
        // A run of an earlier release has no labels on its volumes, and may have created one that the real stack uses.
        found.retain(|it| {
            it.spec.labels.contains_key(LABEL) || !gone.is_empty() && isolation::is_own_name(stack, it.name.as_str())
        });
        let (names, _) = volume_removal::of_stack(found, stack, &gone);
        if !names.is_empty() {
            volumes.remove(wire::RemoveVolumesRequest { names, force: false }).await?;
        }
        Ok(())
    }
}

fn empty_run(planned: &Planned, before: &[Run]) -> Run {
    Run {
        number: before.last().map_or(0, |run| run.number) + 1,
        repetition: planned.repetition,
        cell: planned.cell.clone(),
        kind: planned.kind,
        begun: Timestamp::now(),
        steps: Vec::new(),
        capacity: None,
        passed_rate: None,
        method: METHOD,
        metrics: Default::default(),
        events: Vec::new(),
        faults: Vec::new(),
        output: None,
        doubts: Vec::new(),
        remarks: Vec::new(),
        has_outside_cause: false,
        disturbances: Vec::new(),
    }
}
