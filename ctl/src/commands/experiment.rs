//! `experiment`: measures the throughput of a service over several runs, and writes a report.
//!
//! rctl drives the experiment and keeps all its state in the results directory. The controllers know only the stack of
//! the current run.

mod cells;
mod driver;
mod faults;
mod generators;
mod image;
mod imbalance;
mod isolation;
mod links;
mod measuring;
mod nodes;
mod progress;
mod report;
mod undo;
mod usage;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use roster_client::{Client, ConnectOptions};
use roster_compose::experiment::{self, Definition, Http, Load, Shape};
use roster_experiment::{Cell, Experiment, Kind, Pace, Planned, ResultsDir, ResultsDirError, Run};
use roster_model::{id::StackName, units::HumanDuration};

use self::{cells::Cells, driver::Driver, faults::Drained, isolation::Deployed, nodes::Nodes, progress::Progress};
use super::{build, distribution::warn_of, interrupt::Interrupt, warn};
use crate::{
    cli::{self, RunExperiment},
    error::{Error, Outcome},
};

const DEFAULT_PACE: Pace = Pace {
    warm_up: Duration::from_secs(30),
    step: Duration::from_secs(10),
    repetitions: 6,
    faulted: Duration::from_secs(60),
    recovery: Duration::from_secs(20),
};
const QUICK: Pace = Pace {
    warm_up: Duration::from_secs(5),
    step: Duration::from_secs(2),
    repetitions: 2,
    faulted: Duration::from_secs(20),
    recovery: Duration::from_secs(10),
};

pub(super) async fn run(args: cli::Experiment, connect_options: &ConnectOptions) -> Result<Outcome, Error> {
    match args {
        cli::Experiment::Run(args) => measure(&args, connect_options).await,
        cli::Experiment::Report(args) => report::run(&args),
    }
}

fn refused(error: ResultsDirError) -> Error {
    Error::Refused(error.to_string())
}

/// The content of the experiment and Compose files, validated before a controller is contacted.
struct Plan {
    name: String,
    definition: Definition,
    stack: StackName,
    cells: Cells,
    pace: Pace,
    directory: PathBuf,
}

impl Plan {
    fn read(args: &RunExperiment) -> Result<Self, Error> {
        let (definition, warnings) = experiment::read(&args.file)?;
        warn(&warnings);
        let name = name(&args.file);
        let stack = cells::stack_name(&name);
        let cells = Cells::read(&definition, stack.as_str())?;
        let directory = args.output.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.results")));
        let pace = pace(&definition, args.quick);
        Ok(Self { name, definition, stack, cells, pace, directory })
    }

    /// The HTTP load; `None` if the user's own generator sends the requests.
    fn http(&self) -> Option<&Http> {
        match &self.definition.load {
            Load::Http(http) => Some(http),
            Load::Own { .. } => None,
        }
    }

    fn kind(&self) -> Kind {
        match self.http().map(|http| &http.shape) {
            None => Kind::Own,
            Some(Shape::Search) => Kind::Capacity,
            Some(Shape::Rates(_)) => Kind::Rates,
            Some(Shape::Users { .. }) => Kind::Users,
            Some(Shape::Stages(_)) => Kind::Stages,
        }
    }

    fn experiment(&self, args: &RunExperiment, nodes: &Nodes) -> Result<Experiment, Error> {
        let file = &self.definition.spec;
        let spec =
            fs::read_to_string(file).map_err(|error| Error::io(format!("cannot read {}", file.display()), error))?;
        Ok(Experiment {
            name: self.name.clone(),
            command: command(args, &self.directory),
            file: self.definition.text.clone(),
            spec,
            vary: self.cells.vary.clone(),
            url: self
                .http()
                .iter()
                .flat_map(|http| &http.urls)
                .map(|(url, _)| url.as_str())
                .collect::<Vec<_>>()
                .join(", "),
            limit: self.http().and_then(|http| http.limit.clone()),
            repetitions: self.pace.repetitions,
            quick: args.quick,
            // A resumed experiment keeps its seed, and so its order of runs.
            seed: ResultsDir::read(&self.directory).map_or_else(|_| rand::random(), |(before, _)| before.seed),
            environment: nodes.environment(),
        })
    }

    /// All runs of the experiment.
    fn runs(&self, seed: u64) -> Vec<Planned> {
        let cells: Vec<Cell> = self.cells.stacks.iter().map(|(cell, ..)| cell.clone()).collect();
        let with_faults = !self.definition.faults.is_empty();
        roster_experiment::runs(&cells, self.kind(), self.pace.repetitions, with_faults, seed)
    }

    /// The estimated duration of a run.
    fn time_of(&self, run: &Planned) -> Duration {
        let steps = |count: usize| self.pace.step.mul_f64(count as f64);
        let listed = match self.http().map(|http| &http.shape) {
            None | Some(Shape::Search) => Duration::ZERO,
            Some(Shape::Rates(rates)) => steps(rates.len()),
            Some(Shape::Users { counts, .. }) => steps(counts.len()),
            Some(Shape::Stages(stages)) => Duration::from_secs_f64(stages.iter().map(|stage| stage.seconds).sum()),
        };
        self.pace.of(run.kind, listed)
    }
}

/// The experiment's name: `shop` for `dir/shop.experiment.yaml`.
fn name(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.split('.').find(|part| !part.is_empty()).unwrap_or("experiment").to_owned()
}

fn pace(definition: &Definition, quick: bool) -> Pace {
    if quick {
        return QUICK;
    }
    Pace {
        warm_up: definition.warm_up.unwrap_or(DEFAULT_PACE.warm_up),
        step: definition.step.unwrap_or(DEFAULT_PACE.step),
        repetitions: definition.repetitions.unwrap_or(DEFAULT_PACE.repetitions),
        faulted: definition.fault_run.unwrap_or(DEFAULT_PACE.faulted),
        recovery: if definition.fault_run.is_some() { Duration::ZERO } else { DEFAULT_PACE.recovery },
    }
}

/// The command that repeats the experiment, given a fresh results directory of the same name.
fn command(args: &RunExperiment, directory: &Path) -> String {
    let quick = if args.quick { " --quick" } else { "" };
    let [file, directory] = [&args.file, directory].map(|path| roster_compose::quoted_word(&path.to_string_lossy()));
    format!("rctl experiment run{quick} {file} -o {directory}")
}

async fn measure(args: &RunExperiment, connect_options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut plan = Plan::read(args)?;
    let mut client = roster_client::control(connect_options).await?;
    let nodes = Nodes::choose(&mut client, plan.definition.from.as_ref()).await?;
    nodes.check(&plan.definition.faults)?;
    plan.cells.confine(&nodes.services, &nodes.unusable())?;
    check_isolation(&plan.cells, &Deployed::read(&client, connect_options).await?)?;
    let experiment = plan.experiment(args, &nodes)?;
    let (mut directory, mut runs) = ResultsDir::open(&plan.directory, &experiment).map_err(refused)?;
    let planned = plan.runs(experiment.seed);
    let left: Vec<&Planned> = planned.iter().filter(|planned| !planned.is_done(&runs)).collect();
    let mut progress = Progress::new(left.iter().map(|run| plan.time_of(run)).sum());
    anstream::eprintln!("{}", announced(&plan, &left, planned.len(), &nodes));
    if !left.is_empty() {
        provide(&mut plan, &mut client, &nodes, connect_options).await?;
    }
    let Definition { load, faults, .. } = &plan.definition;
    let mut driver = Driver {
        client,
        connect_options,
        experiment: &experiment,
        load,
        faults,
        pace: plan.pace,
        drained: Drained::default(),
    };
    if !left.is_empty() {
        // Remove any stack left by an rctl that was killed during the experiment.
        driver.clear(plan.stack.as_str()).await?;
    }
    // Not `runs.len()`, which includes the excluded runs that are repeated.
    for (done, next) in (planned.len() - left.len()..).zip(left) {
        let stack = plan.cells.stack(&next.cell);
        let Some(run) = Interrupt::listen()?.or(driver.run(next, &runs, stack, &progress)).await else {
            progress.now("removing the stack");
            driver.clear(plan.stack.as_str()).await?;
            progress.erase();
            anstream::eprintln!(
                "Stopped after {done} of {}. Run the same command to resume.",
                runs_text(planned.len())
            );
            return Ok(Outcome::Detached);
        };
        let run = match run {
            Ok(run) => run,
            Err(error) => {
                progress.erase();
                // The original error matters more than a leftover stack, which the next run removes.
                if let Err(left) = driver.clear(plan.stack.as_str()).await {
                    anstream::eprintln!("cannot clean up after the stack {}: {left}", plan.stack);
                }
                return Err(error);
            }
        };
        directory.add(&run).map_err(refused)?;
        directory.publish().map_err(refused)?;
        let what = format!("run {} of {}  {}  {}", done + 1, planned.len(), plan.cells.name(&run.cell), result(&run));
        progress.done(&what, &run.doubts, plan.time_of(next));
        runs.push(run);
    }
    report::tell(&experiment, &runs, &directory.publish().map_err(refused)?)
}

/// Checks every combination before the first run, and before the results directory is tied to these files.
fn check_isolation(cells: &Cells, deployed: &Deployed) -> Result<(), Error> {
    let mut warnings = BTreeSet::new();
    for (_, stack, _) in &cells.stacks {
        deployed.refuse_conflicts(stack)?;
        warnings.extend(deployed.warnings(stack));
    }
    warn_of(&Vec::from_iter(warnings));
    Ok(())
}

/// Builds the services' images, sends their files, and adds the load generators to each stack.
async fn provide(
    plan: &mut Plan,
    client: &mut Client,
    nodes: &Nodes,
    connect_options: &ConnectOptions,
) -> Result<(), Error> {
    let from = plan.definition.from.as_ref();
    let generators = match &plan.definition.load {
        Load::Http(_) => cells::generators(&image::provide(client, &nodes.generators).await?, from),
        Load::Own { image, command } => cells::own_generator(image, command.as_ref()),
    };
    plan.cells.sent.upload(client, connect_options).await?;
    for (_, stack, builds) in &mut plan.cells.stacks {
        build::services(stack, builds, &build::Choices::default(), true, connect_options).await?;
        cells::add(stack, generators.clone(), from)?;
    }
    Ok(())
}

fn announced(plan: &Plan, left: &[&Planned], all: usize, nodes: &Nodes) -> String {
    let time: Duration = left.iter().map(|run| plan.time_of(run)).sum();
    let from = match nodes.are_apart {
        true => format!("load from {}", nodes.generators.join(", ")),
        false => {
            "the load generator shares a node with the services and takes some of its CPU: use `from` to select other nodes".to_owned()
        }
    };
    let directory = plan.directory.display();
    match (left.len(), all - left.len()) {
        (0, 1) => format!("the run is done already; results in {directory}"),
        (0, _) => format!("all {all} runs are done already; results in {directory}"),
        (left, 0) => format!("{}, about {}; {from}; results in {directory}", runs_text(left), HumanDuration(time)),
        (left, _) => {
            let are = if left == 1 { "is" } else { "are" };
            format!("{left} of {all} runs {are} left, about {}; {from}; results in {directory}", HumanDuration(time))
        }
    }
}

fn runs_text(count: usize) -> String {
    if count == 1 { "1 run".to_owned() } else { format!("{count} runs") }
}

/// A short summary of a run's result.
fn result(run: &Run) -> String {
    match (run.kind, run.capacity) {
        (Kind::Capacity, Some(capacity)) => format!("{capacity:.0} requests per second"),
        (Kind::Capacity, None) => "the limit was missed at every rate".to_owned(),
        (Kind::Own, _) => run.output.as_ref().map(|output| output.ending.clone()).unwrap_or_default(),
        (Kind::Faults | Kind::Stages, _) => {
            let seconds = || run.steps.iter().flat_map(|step| &step.seconds);
            let failed: u64 = seconds().flat_map(|second| second.errors.values()).sum();
            format!("{failed} of {} requests failed", seconds().map(|second| second.sent).sum::<u64>())
        }
        (Kind::Rates | Kind::Users, _) => match run.steps.iter().filter(|step| step.held == Some(false)).count() {
            0 => "measured".to_owned(),
            missed => format!("{missed} of {} steps missed the limit", run.steps.len()),
        },
    }
}
