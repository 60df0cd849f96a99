//! `experiment report`, and the summary and exit status at the end of an experiment.
//!
//! A *cell*, which messages call a combination, has one value for each varied parameter. A *run* deploys the stack for
//! one cell and measures it. A run is *disturbed* if something outside the experiment has affected it. It is then
//! attempted again, and the results keep every attempt.
//!
//! For example, run 3 is disturbed, and run 4 has the same cell, repetition and kind. Only run 4 then counts as the
//! result of that repetition. If the last attempt is disturbed too, the experiment fails.

use std::{fs, path::Path};

use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
};
use roster_experiment::{Experiment, ResultsDir, Run, compare, missed_combinations, summary};

use super::refused;
use crate::cli::ReportExperiments;

/// Written to the second directory, whose results are compared with those of the first.
const COMPARISON: &str = "comparison.html";

/// Regenerates the report of one results directory, or writes a comparison of two. Unlike `tell`, it does not fail
/// because of what the results say.
pub(super) fn run(args: &ReportExperiments) -> Result<Outcome, Error> {
    let (experiment, runs) = ResultsDir::read(&args.folder).map_err(refused)?;
    let Some(other) = &args.other else {
        let (directory, _) = ResultsDir::open(&args.folder, &experiment).map_err(refused)?;
        let report = directory.publish().map_err(refused)?;
        return write_out(&summary_text(&experiment, &runs, &report)).map(|()| Outcome::Done);
    };
    let (later, its_runs) = ResultsDir::read(other).map_err(refused)?;
    let path = other.join(COMPARISON);
    fs::write(&path, compare(&[(experiment, runs), (later, its_runs)]))
        .map_err(|error| Error::io(format!("cannot write {}", path.display()), error))?;
    write_out(&format!("{}\n", path.display())).map(|()| Outcome::Done)
}

/// Prints the summary and the report's path, and decides the experiment's exit status.
///
/// Returns `Error::Missed` for the first of these that applies:
///
/// 1. The last attempt of a run was disturbed.
/// 2. A run of the user's custom load generator has no valid result.
/// 3. The median of a cell is outside a metric's `min` or `max`.
/// 4. A step with a load that the experiment file specifies has missed the limit for latency and errors.
pub(super) fn tell(experiment: &Experiment, runs: &[Run], report: &Path) -> Result<Outcome, Error> {
    write_out(&summary_text(experiment, runs, report))?;
    // Whether a later attempt has replaced the run, in this invocation or after the experiment was resumed.
    let is_repeated = |run: &Run| {
        runs.iter().any(|later| {
            later.number > run.number
                && (&later.cell, later.repetition, later.kind) == (&run.cell, run.repetition, run.kind)
        })
    };
    let disturbed = runs.iter().filter(|run| run.has_outside_cause && !is_repeated(run)).count();
    if disturbed > 0 {
        let subject = if disturbed == 1 { "1 run was".to_owned() } else { format!("{disturbed} runs were") };
        return Err(Error::Missed(format!(
            "{subject} disturbed in every attempt: see the reasons above, and repeat the command once they are resolved"
        )));
    }
    // Only the runs of a custom generator have `output`.
    let custom = || runs.iter().filter(|run| run.output.is_some() && !is_repeated(run));
    let (failed, missed) = (custom().filter(|run| !run.is_valid()).count(), missed_combinations(experiment, runs));
    if failed > 0 {
        return Err(Error::Missed(format!(
            "{failed} of {} runs failed; the same command repeats them",
            custom().count()
        )));
    } else if missed > 0 {
        return Err(Error::Missed(format!("a metric's `min` or `max` was missed in {missed} of the combinations")));
    }
    // Capacity searches and runs with faults are left out: a search raises the rate until it misses the limit. A step's
    // `held` says whether it met the limit, and is `None` without a limit or if the step sent no request.
    let is_test = |run: &&Run| run.kind.is_given_load() && !is_repeated(run);
    let steps = || runs.iter().filter(is_test).flat_map(|run| &run.steps);
    match steps().filter(|step| step.held == Some(false)).count() {
        0 => Ok(Outcome::Done),
        missed => Err(Error::Missed(format!("the limit was missed {missed} of {} times", steps().count()))),
    }
}

fn summary_text(experiment: &Experiment, runs: &[Run], report: &Path) -> String {
    format!("{}\nReport: {}\n", summary(experiment, runs), report.display())
}
