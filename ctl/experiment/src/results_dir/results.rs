//! `results.jsonl`: one line for the experiment, then one per run. Append-only; a line is committed once its newline is
//! written.

use std::{
    fs::{self, File, TryLockError},
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::IgnoredAny};

use super::ResultsDirError;
use crate::{Experiment, Run};

const NAME: &str = "results.jsonl";
/// The mode of files with resolved stacks, which may contain passwords.
pub(super) const PRIVATE: u32 = 0o600;
/// The file's prefix, which identifies a results directory.
const FILE_PREFIX: &[u8] = br#"{"experiment":{"#;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line<E, R> {
    /// Repeated when the experiment is resumed with a different command or environment.
    Experiment(E),
    /// Replaces an experiment that had no valid run. All earlier lines are ignored.
    Restart(E),
    Run(R),
}

/// The open file, locked for the lifetime of this value. The kernel releases the lock however the process exits.
#[derive(Debug)]
pub(super) struct Results {
    path: PathBuf,
    file: File,
    /// Offset after which the runs belong to the current experiment.
    start: u64,
    /// Offset of the end of the last complete line.
    end: u64,
}

/// The parsed contents of the file.
#[derive(Debug, Default)]
pub(super) struct Kept {
    /// `None` if the directory is new, or a crash left no complete line.
    pub(super) experiment: Option<Experiment>,
    pub(super) runs: Vec<Run>,
    /// Warnings about the times that the experiment was resumed.
    pub(super) notes: Vec<String>,
    /// See [`Results::start`].
    start: u64,
}

impl Kept {
    pub(super) fn resume(&mut self, experiment: Experiment) {
        if let (Some(before), Some(Run { number, .. })) = (&self.experiment, self.runs.last()) {
            if before.environment != experiment.environment {
                self.notes.push(format!(
                    "The environment changed after run {number}: earlier and later runs may not be comparable."
                ));
            }
            if before.inputs.is_empty() && !experiment.inputs.is_empty() {
                self.notes.push(format!(
                    "The inputs up to run {number} cannot be compared with the current ones: an earlier release did not \
                     record the resolved stacks and images."
                ));
            }
        }
        self.experiment = Some(experiment);
    }
}

impl Results {
    pub(super) fn open(dir: &Path) -> Result<(Self, Kept), ResultsDirError> {
        fs::create_dir_all(dir).map_err(|error| ResultsDirError::io("create", dir, error))?;
        let path = dir.join(NAME);
        let failed = |error| ResultsDirError::io("open", &path, error);
        if !path.try_exists().map_err(failed)? && has_other_files(dir)? {
            return Err(ResultsDirError::Foreign(dir.to_owned()));
        }
        let file = File::options().create(true).truncate(false).read(true).write(true).mode(PRIVATE).open(&path);
        let file = file.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(ResultsDirError::Locked(dir.to_owned())),
            Err(TryLockError::Error(error)) => return Err(ResultsDirError::io("lock", &path, error)),
        }
        let Some((kept, end)) = load(&file, &path)? else { return Err(ResultsDirError::Foreign(dir.to_owned())) };
        if kept.experiment.is_none() && has_other_files(dir)? {
            return Err(ResultsDirError::Foreign(dir.to_owned()));
        }
        Ok((Self { path, file, start: kept.start, end }, kept))
    }

    pub(super) fn begin(&mut self, experiment: &Experiment) -> Result<(), ResultsDirError> {
        // A file from an earlier release is readable by all, and the inputs may contain passwords.
        if self.end > 0 && !experiment.inputs.is_empty() {
            let restricted = self.file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(PRIVATE));
            restricted.map_err(|error| ResultsDirError::io("restrict", &self.path, error))?;
        }
        self.append(&Line::<_, &Run>::Experiment(experiment))?;
        // Sync the directory so that the new file's entry is durable.
        let dir = self.path.parent().expect("the file has a parent directory");
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| ResultsDirError::io("write", dir, error))
    }

    pub(super) fn restart(&mut self, experiment: &Experiment) -> Result<(), ResultsDirError> {
        self.append(&Line::<_, &Run>::Restart(experiment))?;
        self.start = self.end;
        Ok(())
    }

    pub(super) fn add(&mut self, run: &Run) -> Result<(), ResultsDirError> {
        self.append(&Line::<&Experiment, _>::Run(run))
    }

    fn append(&mut self, line: &impl Serialize) -> Result<(), ResultsDirError> {
        let mut bytes = serde_json::to_vec(line).expect("plain data");
        bytes.push(b'\n');
        let written = (|| {
            // First truncate any partial line left by a crash or a full disk.
            self.file.set_len(self.end)?;
            self.file.seek(SeekFrom::Start(self.end))?;
            self.file.write_all(&bytes)?;
            self.file.sync_data()
        })();
        written.map_err(|error| ResultsDirError::io("write", &self.path, error))?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// Reads the runs again, deserializing only the fields that `R` has.
    pub(super) fn each_run<R>(&self, mut each: impl FnMut(R) -> io::Result<()>) -> io::Result<()>
    where
        R: for<'de> Deserialize<'de>,
    {
        (&self.file).seek(SeekFrom::Start(self.start))?;
        let mut lines = Lines::new(&self.file);
        while let Some(line) = lines.next()? {
            if let Line::Run(run) = serde_json::from_slice::<Line<IgnoredAny, R>>(line)? {
                each(run)?;
            }
        }
        Ok(())
    }
}

/// Needs no lock: a line that another process is still writing has no newline yet and is ignored.
pub(super) fn read(dir: &Path) -> Result<(Experiment, Vec<Run>), ResultsDirError> {
    let path = dir.join(NAME);
    let missing = || ResultsDirError::Missing(dir.to_owned());
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(missing()),
        Err(error) => return Err(ResultsDirError::io("open", &path, error)),
    };
    let (kept, _) = load(&file, &path)?.ok_or_else(missing)?;
    Ok((kept.experiment.ok_or_else(missing)?, kept.runs))
}

/// Returns the contents and the end offset of the last complete line, or `None` if this is not a results file.
fn load(file: &File, path: &Path) -> Result<Option<(Kept, u64)>, ResultsDirError> {
    let failed = |error| ResultsDirError::io("read", path, error);
    let mut beginning = Vec::new();
    let mut from = file;
    from.take(FILE_PREFIX.len() as u64).read_to_end(&mut beginning).map_err(failed)?;
    if !FILE_PREFIX.starts_with(&beginning) {
        return Ok(None);
    }
    from.seek(SeekFrom::Start(0)).map_err(failed)?;
    let damaged = |line, reason| ResultsDirError::Damaged { path: path.to_owned(), line, reason };
    let mut kept = Kept::default();
    let mut lines = Lines::new(file);
    while let Some(line) = lines.next().map_err(failed)? {
        match serde_json::from_slice::<Line<Experiment, Run>>(line) {
            Ok(Line::Run(run)) if fits(&run, kept.experiment.as_ref()) => kept.runs.push(run),
            Ok(Line::Run(_)) => {
                return Err(damaged(lines.number, "the run does not belong to this experiment".to_owned()));
            }
            Ok(Line::Experiment(experiment)) => kept.resume(experiment),
            Ok(Line::Restart(experiment)) => {
                kept = Kept { experiment: Some(experiment), start: lines.end, ..Kept::default() }
            }
            Err(error) => return Err(damaged(lines.number, error.to_string())),
        }
    }
    Ok(Some((kept, lines.end)))
}

/// Whether the run has a value for each varied parameter.
fn fits(run: &Run, experiment: Option<&Experiment>) -> bool {
    experiment.is_some_and(|experiment| experiment.vary.len() == run.cell.len())
}

/// Whether the directory contains other files. Hidden files are ignored because no result file could overwrite them.
fn has_other_files(dir: &Path) -> Result<bool, ResultsDirError> {
    let failed = |error| ResultsDirError::io("read", dir, error);
    for entry in fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if name != NAME && !name.as_encoded_bytes().starts_with(b".") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Line reader that reuses one buffer.
struct Lines<'a> {
    from: BufReader<&'a File>,
    line: Vec<u8>,
    /// 1-based number of the last line read.
    number: usize,
    end: u64,
}

impl<'a> Lines<'a> {
    fn new(file: &'a File) -> Self {
        Self { from: BufReader::new(file), line: Vec::new(), number: 0, end: 0 }
    }

    fn next(&mut self) -> io::Result<Option<&[u8]>> {
        self.line.clear();
        let length = self.from.read_until(b'\n', &mut self.line)?;
        if self.line.last() != Some(&b'\n') {
            return Ok(None);
        }
        self.number += 1;
        self.end += length as u64;
        Ok(Some(&self.line))
    }
}
