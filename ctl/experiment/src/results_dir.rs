//! An experiment's results directory, which is its only persistent state.
//!
//! All measurements are in the append-only `results.jsonl`. The other files are derived from it, for users and other
//! tools; edits to them are lost when they are regenerated.

use std::{
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use roster_util::atomic::{self, Durability};

mod csv;
mod error;
mod hlog;
mod results;
mod tables;

pub use self::error::ResultsDirError;
use self::results::{Kept, Results};
use crate::{
    Experiment, Run,
    report::report,
    run_stats::{RunStats, percentiles},
};

#[derive(Debug)]
pub struct ResultsDir {
    dir: PathBuf,
    results: Results,
    experiment: Experiment,
    figures: Vec<RunStats>,
    /// For each time the experiment was resumed in a different environment, the number of runs before that point.
    moved: Vec<usize>,
}

impl ResultsDir {
    /// Creates the directory, or opens an existing one of the same experiment to resume it. Holds an exclusive write
    /// lock.
    ///
    /// The command and the environment may differ from the stored ones; the values given here replace them.
    pub fn open(dir: &Path, experiment: &Experiment) -> Result<(Self, Vec<Run>), ResultsDirError> {
        let (mut results, Kept { experiment: before, runs, mut moved }) = Results::open(dir)?;
        if let Some(before) = &before {
            let differs = differences(before, experiment);
            if !differs.is_empty() {
                return Err(ResultsDirError::Other { dir: dir.to_owned(), differs });
            }
            if before.environment != experiment.environment {
                moved.push(runs.len());
            }
        }
        if before.as_ref() != Some(experiment) {
            results.begin(experiment)?;
        }
        let percentiles = percentiles(experiment);
        let figures = runs.iter().map(|run| RunStats::new(run, &percentiles)).collect();
        let directory = Self { dir: dir.to_owned(), results, experiment: experiment.clone(), figures, moved };
        directory.describe()?;
        Ok((directory, runs))
    }

    /// Reads the results without locking, so it works while another process is writing.
    pub fn read(dir: &Path) -> Result<(Experiment, Vec<Run>), ResultsDirError> {
        results::read(dir)
    }

    /// Appends a run and syncs it to disk. A crash during the write loses only this run.
    pub fn add(&mut self, run: &Run) -> Result<(), ResultsDirError> {
        self.results.add(run)?;
        self.figures.push(RunStats::new(run, &percentiles(&self.experiment)));
        Ok(())
    }

    /// Regenerates the report and the tables from all runs, and returns the report's path.
    pub fn publish(&self) -> Result<PathBuf, ResultsDirError> {
        self.write("runs.csv", |to| tables::runs(to, &self.experiment, &self.figures))?;
        self.write("steps.csv", |to| tables::steps(to, &self.experiment, &self.figures))?;
        self.write("seconds.csv", |to| tables::seconds(to, &self.experiment, &self.figures))?;
        self.write("replicas.csv", |to| tables::replicas(to, &self.figures))?;
        self.write("nodes.csv", |to| tables::nodes(to, &self.figures))?;
        self.write("events.json", |to| tables::events(to, &self.figures))?;
        self.write("latency.hlog", |to| hlog::write(to, &self.results, &self.figures))?;
        let report = report(&self.experiment, &self.figures, &self.notes());
        self.write("report.html", |to| to.write_all(report.as_bytes()))?;
        Ok(self.dir.join("report.html"))
    }

    fn notes(&self) -> Vec<String> {
        let note = |runs: &usize| {
            let runs = self.figures.get(runs.checked_sub(1)?)?.number;
            Some(format!("The environment changed after run {runs}: earlier and later runs may not be comparable."))
        };
        self.moved.iter().filter_map(note).collect()
    }

    /// Writes the experiment file, the Compose file and the environment.
    fn describe(&self) -> Result<(), ResultsDirError> {
        self.write("experiment.yaml", |to| to.write_all(self.experiment.file.as_bytes()))?;
        self.write("spec.yaml", |to| to.write_all(self.experiment.spec.as_bytes()))?;
        self.write("environment.json", |to| {
            serde_json::to_writer_pretty(&mut *to, &self.experiment.environment)?;
            writeln!(to)
        })
    }

    /// Replaces a file atomically. No fsync: a file lost in a crash can be regenerated.
    fn write(&self, name: &str, fill: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), ResultsDirError> {
        let path = self.dir.join(name);
        let written = atomic::write_with(&path, 0o666, Durability::ProcessCrash, |file| {
            let mut file = BufWriter::new(file);
            fill(&mut file)?;
            file.flush()
        });
        written.map_err(|source| ResultsDirError::io("write", &path, source))
    }
}

/// Names the settings in which the two experiments differ.
fn differences(before: &Experiment, now: &Experiment) -> Vec<&'static str> {
    let all = [
        ("the name", before.name == now.name),
        ("the experiment file", before.file == now.file),
        ("the Compose file", before.spec == now.spec),
        ("the varied parameters", before.vary == now.vary),
        ("the URL", before.url == now.url),
        ("the limit", before.limit == now.limit),
        ("the number of repetitions", before.repetitions == now.repetitions),
        ("--quick", before.quick == now.quick),
        ("the seed", before.seed == now.seed),
    ];
    all.into_iter().filter_map(|(what, same)| (!same).then_some(what)).collect()
}
