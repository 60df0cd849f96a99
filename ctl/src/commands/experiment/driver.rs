//! One run of an experiment: deploys a fresh stack, applies the load, and cleans up.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use roster_client::{Client, ConnectOptions, all, apply::Wanted, converge::Goal, lookup};
use roster_compose::experiment::{Load, PlannedFault, Shape};
use roster_experiment::{Event, Experiment, InjectedFault, Kind, Output, Pace, Planned, Run};
use roster_model::{
    id::{ServiceName, Version},
    report::{self, LogLine, ServiceView},
    spec::StackSpec,
    task::Task,
    time,
};
use roster_proto::wire;

use super::{
    cells::GENERATORS,
    faults::{self, Drained, Injector},
    generators::{Generators, Level},
    imbalance,
    isolation::{self, Deployed, LABEL},
    measuring::{Findings, Measuring},
    progress::Progress,
    usage::Sampler,
};
use crate::{
    cli::Waiting,
    commands::{apply, converge, volume},
    error::Error,
    render::table::clean,
};

/// Timeout for a stack to come up, or to be removed.
const STACK_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// A replica without a healthcheck counts as up after running this long.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Poll interval while waiting for the user's generator to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many bytes are kept from the end of the generator's output.
const MAX_OUTPUT_BYTES: usize = 1 << 20;

pub(super) struct Driver<'a> {
    pub(super) client: Client,
    pub(super) connect_options: &'a ConnectOptions,
    pub(super) experiment: &'a Experiment,
    pub(super) load: &'a Load,
    pub(super) faults: &'a [PlannedFault],
    pub(super) pace: Pace,
    pub(super) drained: Drained,
}

impl Driver<'_> {
    /// `before`: the earlier runs, from which a run with faults derives its rate.
    pub(super) async fn run(
        &mut self,
        planned: &Planned,
        before: &[Run],
        stack: &StackSpec,
        progress: &Progress,
    ) -> Result<Run, Error> {
        let number = u32::try_from(before.len()).unwrap_or(u32::MAX) + 1;
        let name = stack.name.as_str();
        progress.now("starting the stack");
        // An experiment takes hours, in which other stacks may be deployed.
        Deployed::read(&self.client, self.connect_options).await?.refuse_conflicts(stack)?;
        let mut faults = Vec::new();
        let (begun, found, output) = match self.load {
            Load::Http(http) => {
                self.deploy(stack).await?;
                let mut measuring = Measuring {
                    generators: Generators::find(&self.client, self.connect_options, name, http).await?,
                    sampler: Sampler::new(self.connect_options, stack).await?,
                    experiment: self.experiment,
                    pace: self.pace,
                    number,
                    progress,
                    found: Findings::default(),
                };
                let begun = Timestamp::now();
                match &http.shape {
                    shape if planned.kind == Kind::Faults => match faults::level(&planned.cell, before, shape) {
                        Some(level) => faults = self.with_faults(&mut measuring, &level, name).await?,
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
                    Shape::Stages(stages) => measuring.stages(stages).await?,
                }
                (begun, measuring.found, None)
            }
            Load::Own { .. } => {
                // The generator starts only once the other services are up.
                let mut others = stack.clone();
                others.services.remove(&ServiceName::new(GENERATORS).expect("it is one"));
                self.deploy(&others).await?;
                let begun = Timestamp::now();
                progress.now("running the generator");
                (begun, Findings::default(), Some(self.run_own(stack).await?))
            }
        };
        let mut remarks = found.remarks;
        // Replicas that started late have done less work, which says nothing about load balancing.
        if !matches!(planned.kind, Kind::Faults | Kind::Stages) {
            remarks.extend(imbalance::remarks(self.connect_options, name).await?);
        }
        let mut events = self.events(name, begun).await?;
        events.extend(faults.iter().map(|fault| Event { at: fault.at, text: fault.text.clone() }));
        events.sort_by_key(|event| event.at);
        progress.now("removing the stack");
        self.clear(name).await?;
        Ok(Run {
            number,
            repetition: planned.repetition,
            cell: planned.cell.clone(),
            kind: planned.kind,
            begun,
            steps: found.steps,
            capacity: found.capacity,
            events,
            faults,
            output,
            doubts: found.doubts,
            remarks,
        })
    }

    /// Measures at one level until all faults have ended, plus the recovery time.
    async fn with_faults(
        &self,
        measuring: &mut Measuring<'_>,
        level: &Level,
        stack: &str,
    ) -> Result<Vec<InjectedFault>, Error> {
        measuring.warm_up(level, Instant::now()).await?;
        let last = self.faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or_default();
        let length = last.max(self.pace.faulted) + self.pace.recovery;
        let injector = Injector { client: &self.client, options: self.connect_options, stack, drained: &self.drained };
        let ((), mut faults) = tokio::try_join!(measuring.timeline(level, length), injector.inject(self.faults))?;
        // With faults, the limit may be missed.
        for step in &mut measuring.found.steps {
            (step.held, step.inconclusive) = (None, false);
        }
        if let Err(error) = injector.add_incidents(&mut faults).await {
            measuring.found.remarks.push(format!("the phases of the recoveries are not known: {error}"));
        }
        Ok(faults)
    }

    async fn apply(&mut self, stack: &StackSpec) -> Result<(Version, report::StackPlan), Error> {
        let wanted = Wanted::File(stack.clone().into());
        apply::plan_and_apply(&mut self.client, &wanted, false, true, async |_| {}).await
    }

    async fn deploy(&mut self, stack: &StackSpec) -> Result<(), Error> {
        let carried = self.apply(stack).await?;
        let waiting = Waiting { detach: false, timeout: STACK_TIMEOUT, settle: Some(SETTLE_TIME) };
        match apply::converged(&mut self.client, carried, waiting, true).await {
            Ok(_) => Ok(()),
            // The summary's advice applies only to stacks that are kept.
            Err(Error::NotConverged { details, .. }) => {
                let name = &stack.name;
                Err(Error::Refused(format!("the stack {name} did not come up, and was removed:{details}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Runs the user's own generator until it exits, successfully or not.
    async fn run_own(&mut self, stack: &StackSpec) -> Result<Output, Error> {
        self.apply(stack).await?;
        let filter = lookup::by_service(&format!("{}/{GENERATORS}", stack.name));
        let ended = loop {
            let request = wire::ListTasksRequest { filter: Some(filter.clone()), all: false };
            let tasks: Vec<Task> = all(roster_client::tasks(&self.client, request).await?.tasks)?;
            match tasks.into_iter().find(|task| task.status.state.is_terminal()) {
                Some(task) => break task,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        let request = wire::LogsRequest { filter: Some(lookup::by_task(ended.id.as_str())), ..Default::default() };
        let mut lines = self.client.logs(request).await?.into_inner();
        let mut text = Vec::new();
        while let Some(line) = lines.message().await? {
            let line = LogLine::try_from(line)?;
            text.extend_from_slice(&line.line);
            if !line.partial {
                text.push(b'\n');
            }
            text.drain(..text.len().saturating_sub(MAX_OUTPUT_BYTES));
        }
        let ending = ended.status.cause.map_or_else(|| ended.status.state.to_string(), |cause| cause.to_string());
        Ok(Output { ending, text: String::from_utf8_lossy(&text).into_owned() })
    }

    /// Undoes what a run has done to the cluster.
    pub(super) async fn clear(&mut self, stack: &str) -> Result<(), Error> {
        let activated = self.drained.activate_all(&self.client).await;
        let removed = self.remove(stack).await;
        activated.and(removed)
    }

    /// Removes the stack if it exists, and the volumes of earlier runs.
    async fn remove(&mut self, stack: &str) -> Result<(), Error> {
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
        let gone: BTreeSet<_> = services.into_iter().map(|view| view.id).collect();
        if !gone.is_empty() {
            let answer = self.client.remove_stack(wire::RemoveStackRequest { stack: stack.to_owned() }).await?;
            let goal =
                Goal { version: Version(answer.into_inner().version), services: BTreeSet::new(), gone: gone.clone() };
            let waiting = Waiting { detach: false, timeout: STACK_TIMEOUT, settle: None };
            converge::wait(&mut self.client, goal, waiting, true).await?;
        }
        let mut volumes = roster_client::volumes(self.connect_options).await?;
        let mut found = volume::listed(&mut volumes, Vec::new(), false).await?;
        // A run of an earlier release has no labels on its volumes, and may have created one that the real stack uses.
        found.retain(|it| {
            it.spec.labels.contains_key(LABEL) || !gone.is_empty() && isolation::is_own_name(stack, it.name.as_str())
        });
        let (names, _) = volume::of_stack(found, stack, &gone);
        if !names.is_empty() {
            volumes.remove(wire::RemoveVolumesRequest { names, force: false }).await?;
        }
        Ok(())
    }

    async fn events(&mut self, stack: &str, since: Timestamp) -> Result<Vec<Event>, Error> {
        let filter = Some(lookup::by_stack(Some(stack.to_owned())));
        let request = wire::EventsRequest { follow: false, filter, after: None, since: None };
        let mut stream = self.client.events(request).await?.into_inner();
        let since = time::Timestamp(u64::try_from(since.as_microsecond()).unwrap_or_default());
        let mut events = Vec::new();
        while let Some(event) = stream.message().await? {
            let event = report::Event::try_from(event)?;
            if event.at >= since {
                let at = i64::try_from(event.at.0).ok().and_then(|micros| Timestamp::from_microsecond(micros).ok());
                let cause = event.cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
                events.extend(at.map(|at| Event { at, text: clean(&format!("{}{cause}", event.message)) }));
            }
        }
        Ok(events)
    }
}
