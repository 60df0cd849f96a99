//! An experiment's results directory, which is its only persistent state.
//!
//! All measurements are in the append-only `results.jsonl`. The other files are derived from it, for users and other
//! tools; edits to them are lost when they are regenerated.

use std::{
    fs,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use roster_util::atomic::{self, Durability};
use serde_json::json;

use self::{
    differences::{differences, stack_file},
    results::{PRIVATE, Results},
};
use crate::{
    Experiment, Run,
    report::{REPORT_FILE, report},
    run_stats::{RunStats, figures, percentiles},
};

mod csv;
mod differences;
mod error;
mod hlog;
mod results;
mod tables;

pub use self::error::ResultsDirError;

#[derive(Debug)]
pub struct ResultsDir {
    dir: PathBuf,
    results: Results,
    experiment: Experiment,
    figures: Vec<RunStats>,
    notes: Vec<String>,
}

impl ResultsDir {
    /// Creates the directory, or opens an existing one of the same experiment to resume it. Holds an exclusive write
    /// lock.
    ///
    /// The command and the environment may differ from the stored ones; the values given here replace them.
    /// Repetitions and varied values may be added.
    /// If no stored run is valid, anything but the name may differ, and the experiment then starts again.
    pub fn open(dir: &Path, experiment: &Experiment) -> Result<(Self, Vec<Run>), ResultsDirError> {
        let (mut results, mut kept) = Results::open(dir)?;
        let differs = kept.experiment.as_ref().map(|before| differences(before, experiment)).unwrap_or_default();
        let replaced = kept.experiment.take_if(|_| !differs.is_empty());
        if let Some(before) = &replaced {
            if before.name != experiment.name || kept.runs.iter().any(Run::is_valid) {
                return Err(ResultsDirError::Other { dir: dir.to_owned(), differs });
            }
            remove_files(dir, before, &std::mem::take(&mut kept).runs)?;
            kept.notes.extend(keep_output(dir)?);
            results.restart(experiment)?;
        } else if kept.experiment.as_ref() != Some(experiment) {
            results.begin(experiment)?;
            kept.resume(experiment.clone());
        }
        let (figures, notes) = (figures(experiment, &kept.runs), kept.notes);
        let directory = Self { dir: dir.to_owned(), results, experiment: experiment.clone(), figures, notes };
        directory.describe()?;
        if replaced.is_some() {
            directory.publish()?;
        }
        Ok((directory, kept.runs))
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
        self.write("counts.csv", |to| tables::counts(to, &self.figures))?;
        self.write("metrics.csv", |to| tables::service_metrics(to, &self.figures))?;
        self.write("replicas.csv", |to| tables::replicas(to, &self.figures))?;
        self.write("nodes.csv", |to| tables::nodes(to, &self.figures))?;
        self.write("events.json", |to| tables::events(to, &self.figures))?;
        self.write("latency.hlog", |to| hlog::write(to, &self.results, &self.figures))?;
        for (name, text) in report(&self.experiment, &self.figures, &self.notes) {
            self.write(&name, |to| to.write_all(text.as_bytes()))?;
        }
        Ok(self.dir.join(REPORT_FILE))
    }

    /// Why the runs before and after resuming may not be comparable. The report has these sentences too.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Writes the inputs and the environment.
    fn describe(&self) -> Result<(), ResultsDirError> {
        let mut images = Vec::new();
        for (index, input) in self.experiment.inputs.iter().enumerate() {
            self.write_with_mode(&stack_file(index), PRIVATE, |to| to.write_all(input.stack.as_bytes()))?;
            let names = self.experiment.vary.iter().map(|varied| varied.name.as_str());
            let vary: serde_json::Value = names.zip(input.cell.clone()).collect();
            images.push(json!({ "stack": stack_file(index), "vary": vary, "images": input.images }));
        }
        self.write("images.json", |to| writeln!(to, "{:#}", json!(images)))?;
        self.write("experiment.yaml", |to| to.write_all(self.experiment.file.as_bytes()))?;
        self.write("spec.yaml", |to| to.write_all(self.experiment.spec.as_bytes()))?;
        self.write("environment.json", |to| {
            serde_json::to_writer_pretty(&mut *to, &self.experiment.environment)?;
            writeln!(to)
        })
    }

    fn write(&self, name: &str, fill: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), ResultsDirError> {
        self.write_with_mode(name, 0o666, fill)
    }

    /// Replaces a file atomically. No fsync: a file lost in a crash can be regenerated.
    fn write_with_mode(
        &self,
        name: &str,
        mode: u32,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), ResultsDirError> {
        let path = self.dir.join(name);
        let parent = path.parent().unwrap_or(&self.dir);
        fs::create_dir_all(parent).map_err(|source| ResultsDirError::io("create", parent, source))?;
        let written = atomic::write_with(&path, mode, Durability::ProcessCrash, |file| {
            let mut file = BufWriter::new(file);
            fill(&mut file)?;
            file.flush()
        });
        written.map_err(|source| ResultsDirError::io("write", &path, source))
    }
}

/// Renames the output of a replaced experiment, if there is any, and returns a note that says so.
fn keep_output(dir: &Path) -> Result<Option<String>, ResultsDirError> {
    let unused = (1..u32::MAX).map(|number| format!("failed-runs-{number}")).find(|name| !dir.join(name).exists());
    let (runs, name) = (dir.join("runs"), unused.unwrap_or_default());
    match fs::rename(&runs, dir.join(&name)) {
        Ok(()) => Ok(Some(format!("The output of failed runs with earlier inputs is in {name}."))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ResultsDirError::io("rename", &runs, error)),
    }
}

/// Removes the generated files of a replaced experiment that the next one might not overwrite. The user's own files stay.
fn remove_files(dir: &Path, experiment: &Experiment, runs: &[Run]) -> Result<(), ResultsDirError> {
    let plots = report(experiment, &figures(experiment, runs), &[]).into_keys();
    for path in plots.chain((0..experiment.inputs.len()).map(stack_file)).map(|name| dir.join(name)) {
        if let Some(error) = fs::remove_file(&path).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            return Err(ResultsDirError::io("remove", &path, error));
        }
    }
    Ok(())
}
