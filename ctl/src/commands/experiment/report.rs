//! `experiment report`, and the summary printed after an experiment.

use std::{fs, path::Path};

use roster_experiment::{Experiment, Folder, Kind, Run, compare, summary};

use super::refused;
use crate::{
    cli::ReportExperiments,
    commands::write_out,
    error::{Ending, Error},
};

/// Written to the second directory, whose results are compared with those of the first.
const COMPARISON: &str = "comparison.html";

pub(super) fn run(args: &ReportExperiments) -> Result<Ending, Error> {
    let (experiment, runs) = Folder::read(&args.folder).map_err(refused)?;
    let Some(other) = &args.other else {
        let (folder, _) = Folder::open(&args.folder, &experiment).map_err(refused)?;
        let report = folder.publish().map_err(refused)?;
        return write_out(&told(&experiment, &runs, &report)).map(|()| Ending::Done);
    };
    let (later, its_runs) = Folder::read(other).map_err(refused)?;
    let path = other.join(COMPARISON);
    fs::write(&path, compare(&[(experiment, runs), (later, its_runs)]))
        .map_err(|error| Error::io(format!("cannot write {}", path.display()), error))?;
    write_out(&format!("{}\n", path.display())).map(|()| Ending::Done)
}

/// Prints the summary and the report's path.
pub(super) fn tell(experiment: &Experiment, runs: &[Run], report: &Path) -> Result<Ending, Error> {
    write_out(&told(experiment, runs, report))?;
    let steps = || runs.iter().filter(|run| run.kind == Kind::Rates).flat_map(|run| &run.steps);
    match steps().filter(|step| step.held == Some(false)).count() {
        0 => Ok(Ending::Done),
        missed => Err(Error::Missed(format!("the limit was missed {missed} of {} times", steps().count()))),
    }
}

fn told(experiment: &Experiment, runs: &[Run], report: &Path) -> String {
    format!("{}\nReport: {}\n", summary(experiment, runs), report.display())
}
