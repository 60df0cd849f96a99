//! An experiment's folder, the only memory there is.
//!
//! All that was measured is in `results.jsonl`, which only grows. The other files are made from it, for people and for
//! other tools; what is changed in them is lost when they are written again.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use crate::{
    Experiment, Run,
    figures::{Figures, percentiles},
    report::report,
};

mod csv;
mod error;
mod hlog;
mod results;
mod tables;

pub use self::error::FolderError;
use self::results::{Kept, Results};

#[derive(Debug)]
pub struct Folder {
    dir: PathBuf,
    results: Results,
    experiment: Experiment,
    figures: Vec<Figures>,
    /// For each time it went on in another environment: how many runs there were before.
    moved: Vec<usize>,
}

impl Folder {
    /// Makes it, or opens one of the same experiment to go on where it stopped. Nobody else can write to it meanwhile.
    ///
    /// The command and the environment may differ from those before; what is given here is kept.
    pub fn open(dir: &Path, experiment: &Experiment) -> Result<(Self, Vec<Run>), FolderError> {
        let (mut results, Kept { experiment: before, runs, mut moved }) = Results::open(dir)?;
        if let Some(before) = &before {
            let differs = differences(before, experiment);
            if !differs.is_empty() {
                return Err(FolderError::Other { dir: dir.to_owned(), differs });
            }
            if before.environment != experiment.environment {
                moved.push(runs.len());
            }
        }
        if before.as_ref() != Some(experiment) {
            results.begin(experiment)?;
        }
        let percentiles = percentiles(experiment);
        let figures = runs.iter().map(|run| Figures::new(run, &percentiles)).collect();
        let folder = Self { dir: dir.to_owned(), results, experiment: experiment.clone(), figures, moved };
        folder.describe()?;
        Ok((folder, runs))
    }

    /// Only reads, also while another process writes.
    pub fn read(dir: &Path) -> Result<(Experiment, Vec<Run>), FolderError> {
        results::read(dir)
    }

    /// On disk when it returns; a crash in the midst loses only this run.
    pub fn add(&mut self, run: &Run) -> Result<(), FolderError> {
        self.results.add(run)?;
        self.figures.push(Figures::new(run, &percentiles(&self.experiment)));
        Ok(())
    }

    /// Writes what people open, anew from all runs, and returns the path of the report.
    pub fn publish(&self) -> Result<PathBuf, FolderError> {
        self.write("runs.csv", |to| tables::runs(to, &self.experiment, &self.figures))?;
        self.write("steps.csv", |to| tables::steps(to, &self.experiment, &self.figures))?;
        self.write("seconds.csv", |to| tables::seconds(to, &self.experiment, &self.figures))?;
        self.write("events.json", |to| tables::events(to, &self.figures))?;
        self.write("latency.hlog", |to| hlog::write(to, &self.results, &self.figures))?;
        let report = report(&self.experiment, &self.figures, &self.notes());
        self.write("report.html", |to| to.write_all(report.as_bytes()))?;
        Ok(self.dir.join("report.html"))
    }

    fn notes(&self) -> Vec<String> {
        let note = |runs: &usize| {
            let runs = self.figures.get(runs.checked_sub(1)?)?.number;
            Some(format!(
                "After run {runs} it went on in another environment: runs before and after may not be comparable."
            ))
        };
        self.moved.iter().filter_map(note).collect()
    }

    /// What was measured, and where.
    fn describe(&self) -> Result<(), FolderError> {
        self.write("experiment.yaml", |to| to.write_all(self.experiment.file.as_bytes()))?;
        self.write("spec.yaml", |to| to.write_all(self.experiment.spec.as_bytes()))?;
        self.write("environment.json", |to| {
            serde_json::to_writer_pretty(&mut *to, &self.experiment.environment)?;
            writeln!(to)
        })
    }

    /// Whole or not at all. Unsynced: what a crash takes can be made again.
    fn write(&self, name: &str, fill: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), FolderError> {
        let path = self.dir.join(name);
        let unfinished = self.dir.join(format!(".{name}.unfinished"));
        let written = File::create(&unfinished).and_then(|file| {
            let mut file = BufWriter::new(file);
            fill(&mut file)?;
            file.into_inner()?;
            fs::rename(&unfinished, &path)
        });
        written.map_err(|source| {
            // What it failed with says more than that this fails as well.
            let _ = fs::remove_file(&unfinished);
            FolderError::io("write", &path, source)
        })
    }
}

/// What makes them two experiments, in words.
fn differences(before: &Experiment, now: &Experiment) -> Vec<&'static str> {
    let all = [
        ("the name", before.name == now.name),
        ("the experiment's file", before.file == now.file),
        ("the Compose file", before.spec == now.spec),
        ("what varies", before.vary == now.vary),
        ("the address", before.url == now.url),
        ("the limit", before.limit == now.limit),
        ("the number of repetitions", before.repetitions == now.repetitions),
        ("--quick", before.quick == now.quick),
        ("the seed", before.seed == now.seed),
    ];
    all.into_iter().filter_map(|(what, same)| (!same).then_some(what)).collect()
}
