//! `experiment`: measures the throughput of a service over several runs, and writes a report.
//!
//! rctl drives the experiment and keeps all its state in the results directory. The controllers know only its [`Lock`]
//! and the stack of the current run.

mod driver;
mod inputs;
mod report;

use std::{
    collections::BTreeSet,
    fs,
    ops::Range,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use roster_client::ConnectOptions;
use roster_compose::outline::name_from_environment;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::{warn, warn_of},
    project,
    text::counted,
};
use roster_experiment::{
    Cell, Experiment, Input, Kind, METHOD, Pace, Planned, ResultsDir, ResultsDirError, Run, SECONDS, method_note,
};
use roster_experiment_file::{Definition, ExperimentFile, Http, Load, Shape};
use roster_experiment_runner::{
    cells::{self, Cells},
    duration::{self, Remaining},
    image,
    isolation::Deployed,
    links,
    lock::Lock,
    nodes::Nodes,
    progress::Progress,
    undo::Undo,
};
use roster_model::id::StackName;

use self::driver::Driver;
use crate::{
    cli::{self, RunExperiment},
    console::interrupt::Interrupt,
};

/// How often a run is tried while something outside the experiment disturbs it.
const MAX_ATTEMPTS: u32 = 3;

pub(crate) async fn run(args: cli::Experiment, connect_options: &ConnectOptions) -> Result<Outcome, Error> {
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
    file: ExperimentFile,
    stack: StackName,
    cells: Cells,
    pace: Pace,
    directory: PathBuf,
}

impl Plan {
    fn read(args: &RunExperiment) -> Result<Self, Error> {
        let (file, warnings) = ExperimentFile::read(&args.file)?;
        warn(&warnings);
        let name = name(&args.file);
        let directory = args.output.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.results")));
        let stack = stack_name(&name, &file, &directory);
        let cells = Cells::read(&file, stack.as_str())?;
        let pace = pace(cells.common(), args.quick);
        Ok(Self { name, file, stack, cells, pace, directory })
    }

    fn kind(&self) -> Kind {
        match http(self.cells.common()).map(|http| &http.shape) {
            None => Kind::Own,
            Some(Shape::Search) => Kind::Capacity,
            Some(Shape::Rates(_)) => Kind::Rates,
            Some(Shape::Users { .. }) => Kind::Users,
            Some(Shape::Stages { .. }) => Kind::Stages,
        }
    }

    fn experiment(&self, args: &RunExperiment, nodes: &Nodes, inputs: Vec<Input>) -> Result<Experiment, Error> {
        let read = |file: &PathBuf| {
            fs::read_to_string(file).map_err(|error| Error::io(format!("cannot read {}", file.display()), error))
        };
        let spec = self.file.spec.iter().map(read).collect::<Result<Vec<_>, _>>()?.join("\n---\n");
        let common = self.cells.common();
        Ok(Experiment {
            name: self.name.clone(),
            command: command(args, &self.directory),
            file: self.file.text.clone(),
            spec,
            vary: self.cells.vary.clone(),
            url: http(common)
                .iter()
                .flat_map(|http| &http.urls)
                .map(|(url, _)| url.as_str())
                .collect::<Vec<_>>()
                .join(", "),
            limit: http(common).and_then(|http| http.limit.clone()),
            repetitions: self.pace.repetitions,
            quick: args.quick,
            // A resumed experiment keeps its seed, and so its order of runs.
            seed: ResultsDir::read(&self.directory).map_or_else(|_| rand::random(), |(before, _)| before.seed),
            environment: nodes.environment(),
            metrics: common.metrics.iter().map(|pattern| pattern.metric.clone()).collect(),
            scaling: common.scaling,
            inputs,
        })
    }

    /// All runs of the experiment.
    fn runs(&self, seed: u64) -> Vec<Planned> {
        let cells: Vec<Cell> = self.cells.all.iter().map(|it| it.cell.clone()).collect();
        let with_faults = !self.cells.common().faults.is_empty();
        roster_experiment::runs(&cells, self.kind(), self.pace.repetitions, with_faults, seed)
    }

    fn estimate(&self, run: &Planned) -> Range<Duration> {
        duration::estimate(&self.cells.get(&run.cell).definition, run.kind, self.pace)
    }
}

/// `None` if the user's own generator sends the requests.
fn http(definition: &Definition) -> Option<&Http> {
    match &definition.load {
        Load::Http(http) => Some(http),
        Load::Own(_) => None,
    }
}

/// The experiment's name: `shop` for `dir/shop.experiment.yaml`.
fn name(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.split('.').find(|part| !part.is_empty()).unwrap_or("experiment").to_owned()
}

/// The name begins with `COMPOSE_PROJECT_NAME`, so that several users can run the same experiment file.
fn stack_name(experiment: &str, file: &ExperimentFile, results: &Path) -> StackName {
    let unprefixed = cells::stack_name(experiment);
    let Some(project) = name_from_environment(&file.spec, &project::compose_options()) else { return unprefixed };
    // The name is one of the recorded inputs, so an experiment that began without the prefix resumes without it.
    let name_line = format!("name: {unprefixed}");
    if let Ok((begun, _)) = ResultsDir::read(results)
        && begun.inputs.iter().any(|input| input.stack.lines().any(|line| line == name_line))
    {
        return unprefixed;
    }
    cells::stack_name(&format!("{project}-{experiment}"))
}

fn pace(definition: &Definition, quick: bool) -> Pace {
    if quick {
        return Pace::QUICK;
    }
    Pace {
        warm_up: definition.warm_up.unwrap_or(Pace::DEFAULT.warm_up),
        step: definition.step.unwrap_or(Pace::DEFAULT.step),
        repetitions: definition.repetitions.unwrap_or(Pace::DEFAULT.repetitions),
        faulted: definition.fault_run.unwrap_or(Pace::DEFAULT.faulted),
        recovery: if definition.fault_run.is_some() { Duration::ZERO } else { Pace::DEFAULT.recovery },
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
    let nodes = Nodes::choose(&mut client, plan.cells.common().from.as_ref()).await?;
    check_isolation(&plan.cells, &Deployed::read(&client, connect_options).await?)?;
    // The inputs do not include the nodes and the built-in generator, whose changes the report only notes.
    let inputs = inputs::resolve(&mut plan.cells, &mut client, connect_options).await?;
    plan.cells.confine(&nodes.services, &nodes.unusable())?;
    plan.cells.all.iter().try_for_each(|it| nodes.check(&it.definition, &it.loaded.stack))?;
    let experiment = plan.experiment(args, &nodes, inputs)?;
    let (mut directory, mut runs) = ResultsDir::open(&plan.directory, &experiment).map_err(refused)?;
    warn_of(directory.notes());

    let planned = plan.runs(experiment.seed);
    let left: Vec<&Planned> = planned.iter().filter(|planned| !planned.is_done(&runs)).collect();
    anstream::eprintln!("{}", announced(&plan, &left, planned.len(), &nodes));
    if !left.is_empty() {
        let methods = runs.iter().filter(|run| run.is_valid()).map(|run| run.method);
        warn_of(method_note(methods.chain([METHOD])).as_slice());
        if runs.iter().any(Run::is_valid) {
            warn_of(inputs::unchecked(&plan.cells).as_slice());
        }
        let definitions: Vec<_> = plan.cells.all.iter().map(|it| &it.definition).collect();
        links::check_support(connect_options, &client, &definitions).await?;
        let generator = match http(plan.cells.common()) {
            Some(_) => Some(image::provide(&mut client, connect_options, &nodes.generators).await?),
            None => None,
        };
        plan.cells.add_load(generator.as_deref())?;
        plan.cells.sent.upload(connect_options).await?;
        inputs::warn_of_placement(&plan.cells, &mut client).await?;
        let driver = Driver {
            client,
            connect_options,
            experiment: &experiment,
            nodes: &nodes,
            directory: &plan.directory,
            pace: plan.pace,
            undo: Undo::default(),
        };
        let mut interrupt = Interrupt::listen()?;
        let lock = Lock::take(connect_options, &plan.stack, &plan.directory, experiment.seed).await?;
        let progress = Progress::on_stderr();
        let ended = interrupt.or(run_all(&plan, &driver, &planned, &mut directory, &mut runs, &progress)).await;
        clean_up(&driver, &plan.stack, lock, &progress).await;
        if ended.transpose()?.is_none() {
            let done = planned.iter().filter(|planned| planned.is_done(&runs)).count();
            progress.print(&format!(
                "Stopped after {done} of {}. Run the same command to resume.",
                counted(planned.len(), "run")
            ));
            return Ok(Outcome::Detached);
        }
    }
    report::tell(&experiment, &runs, &directory.publish().map_err(refused)?)
}

/// Runs and records those of `planned` that have no valid result among `runs`.
async fn run_all(
    plan: &Plan,
    driver: &Driver<'_>,
    planned: &[Planned],
    directory: &mut ResultsDir,
    runs: &mut Vec<Run>,
    progress: &Progress,
) -> Result<(), Error> {
    // An rctl that was killed may have left its stack.
    driver.clear(plan.stack.as_str()).await?;
    let left: Vec<&Planned> = planned.iter().filter(|planned| !planned.is_done(runs)).collect();
    let mut remaining = Remaining::default();
    for next in &left {
        remaining.add(next.kind, plan.estimate(next).end);
    }

    for (index, next) in left.iter().enumerate() {
        for attempt in 1..=MAX_ATTEMPTS {
            let begun = Instant::now();
            let run = driver.run(next, runs, plan.cells.get(&next.cell), progress).await?;
            directory.add(&run).map_err(refused)?;
            directory.publish().map_err(refused)?;
            let is_repeated = run.has_outside_cause && attempt < MAX_ATTEMPTS;
            // The numbers are those of the report, so they include excluded runs.
            let later_runs = left.len() - index - 1 + usize::from(is_repeated);
            let what = format!(
                "run {} of {}  {}  {}",
                run.number,
                run.number as usize + later_runs,
                plan.cells.name(&run.cell),
                result(driver.experiment, &run)
            );
            runs.push(run);
            progress.now("removing the stack");
            let cleared = driver.clear_when_reachable(plan.stack.as_str(), progress).await;
            if is_repeated {
                remaining.add(next.kind, plan.estimate(next).end);
            }
            remaining.complete(next.kind, plan.estimate(next).end, begun.elapsed());
            progress.done(&what, &runs[runs.len() - 1], remaining.time());
            cleared?;
            if !is_repeated {
                break;
            }
        }
        let run = &runs[runs.len() - 1];
        // When the command is repeated, a combination that always fails must not keep the others from being tried.
        let has_untried =
            runs.len() > 1 && planned.iter().any(|planned| runs.iter().all(|run| run.cell != planned.cell));
        if run.kind == Kind::Own && !run.has_outside_cause && !has_untried && !runs.iter().any(Run::is_valid) {
            return Err(Error::Refused(format!(
                "the first run failed, so the experiment stops: correct the files, and run the same command again. The \
                 output is in {}",
                plan.directory.join(format!("runs/{}", run.number)).display()
            )));
        }
    }
    Ok(())
}

/// Only warns, because the experiment's own result or error matters more than what the next invocation removes.
async fn clean_up(driver: &Driver<'_>, stack: &StackName, mut lock: Lock, progress: &Progress) {
    progress.now("removing the stack");
    let cleared = driver.clear(stack.as_str()).await;
    let released = lock.release().await;
    progress.erase();
    for error in [cleared, released].into_iter().filter_map(Result::err) {
        progress.warn(&format!("cannot clean up after the stack {stack}: {error}"));
    }
}

/// Checks every combination before the first run, and before the results directory is tied to these files.
fn check_isolation(cells: &Cells, deployed: &Deployed) -> Result<(), Error> {
    let mut warnings = BTreeSet::new();
    for stack in cells.all.iter().map(|it| &it.loaded.stack) {
        deployed.refuse_conflicts(stack)?;
        warnings.extend(deployed.warnings(stack));
    }
    warn_of(&Vec::from_iter(warnings));
    Ok(())
}

fn announced(plan: &Plan, left: &[&Planned], all: usize, nodes: &Nodes) -> String {
    let estimates = || left.iter().map(|run| plan.estimate(run));
    let [shortest, longest] =
        [estimates().map(|range| range.start).sum(), estimates().map(|range| range.end).sum()].map(duration::rounded);
    let time = if plan.kind() == Kind::Own { String::new() } else { format!(", about {shortest} to {longest}") };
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
        (left, 0) => format!("{}{time}; {from}; results in {directory}", counted(left, "run")),
        (left, _) => {
            let are = if left == 1 { "is" } else { "are" };
            format!("{left} of {all} runs {are} left{time}; {from}; results in {directory}")
        }
    }
}

/// A short summary of a run's result.
fn result(experiment: &Experiment, run: &Run) -> String {
    let seconds = || run.steps.iter().flat_map(|step| &step.seconds);
    let failed: u64 = seconds().flat_map(|second| second.errors.values()).sum();
    let failures = format!("{failed} of {} requests failed", seconds().map(|second| second.sent).sum::<u64>());
    match (run.kind, run.capacity) {
        _ if run.has_outside_cause && run.steps.is_empty() => "interrupted".to_owned(),
        (Kind::Capacity, Some(capacity)) => format!("{capacity:.1} requests per second"),
        (Kind::Capacity, None) => "the limit was missed at every rate".to_owned(),
        (Kind::Own | Kind::CustomFaults, _) => {
            let name = experiment.metrics.first().map_or(SECONDS, |metric| &metric.name);
            let faults = if run.kind == Kind::CustomFaults { " with faults" } else { "" };
            run.metrics.get(name).map_or_else(|| "failed".to_owned(), |value| format!("{name} {value:.2}")) + faults
        }
        (Kind::Faults | Kind::Stages, _) => failures,
        (Kind::Rates | Kind::Users, _) => match run.steps.iter().filter(|step| step.held == Some(false)).count() {
            0 if run.steps.iter().any(|step| step.overloaded) => format!("overloaded; {failures}"),
            0 => failures,
            missed => format!("{missed} of {} steps missed the limit; {failures}", run.steps.len()),
        },
    }
}
