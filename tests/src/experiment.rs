//! Runs `rctl experiment` and reads its results directory.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use nix::sys::signal::{SigHandler, Signal, signal};

use crate::{
    cluster,
    drive::{Output, Rctl},
};

/// An experiment with the stack `test-experiment`. Its file is next to `spec.yaml`, which [`Rctl::spec`] writes.
#[derive(Debug)]
pub struct Experiment<'a, C> {
    cluster: &'a C,
    pub results: Results,
}

impl<'a, C: Rctl> Experiment<'a, C> {
    pub fn new(cluster: &'a C, results: &str) -> Self {
        Self { cluster, results: Results(cluster.spec_file().with_file_name(results)) }
    }

    fn command(&self, text: &str) -> Command {
        let file = self.cluster.spec_file().with_file_name("test.experiment.yaml");
        fs::write(&file, format!("repetitions: 1\n{text}\n")).expect("the test's directory is writable");
        let mut command = self.cluster.rctl_command(&["experiment", "run"]);
        command.arg(file).arg("-o").arg(&self.results.0);
        command
    }

    /// Runs one repetition of the experiment file `text`, and asserts the exit code and parts of standard error.
    #[track_caller]
    pub fn run(&self, text: &str, code: i32, messages: &[&str]) -> Output {
        let output = Output::from(self.command(text).output().expect("rctl starts"));
        let has_messages = messages.iter().all(|message| output.stderr.contains(message));
        assert!(output.code == code && has_messages, "expected {code} and {messages:?} from:\n{text}\n{output:#?}");
        output
    }

    /// Starts one repetition in the background, with the test's standard error.
    pub fn spawn(&self, text: &str) -> Background {
        let mut command = self.command(text);
        // Under `nohup tests/run`, rctl would inherit an ignored SIGHUP.
        // SAFETY: signal(2) is async-signal-safe, and no handler is installed.
        unsafe {
            command.pre_exec(|| signal(Signal::SIGHUP, SigHandler::SigDfl).map(drop).map_err(io::Error::from));
        }
        Background(command.stdout(Stdio::null()).spawn().expect("rctl starts"))
    }

    #[track_caller]
    pub fn assert_cleaned_up(&self) {
        for list in [&["services", "-q"][..], &["volume", "ls", "-q"], &["config", "ls", "-q"], &["fault", "ls", "-q"]]
        {
            assert_eq!(self.cluster.ok(list), "", "{list:?}");
        }
    }
}

/// An `rctl` that is killed on drop, so that a failed test does not leave it running.
#[derive(Debug)]
pub struct Background(Child);

impl Background {
    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    /// The exit code, or `None` if a signal killed it.
    pub fn wait(mut self) -> Option<i32> {
        self.0.wait().expect("it is a child process").code()
    }

    pub fn stop(self, signal: Signal) -> Option<i32> {
        cluster::signal(self.pid(), signal);
        self.wait()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("cannot stop rctl: {error}");
        }
    }
}

/// A results directory.
#[derive(Debug)]
pub struct Results(pub PathBuf);

/// The cells of a CSV row by column name.
pub type Row = BTreeMap<String, String>;

impl Results {
    #[track_caller]
    pub fn text(&self, name: &str) -> String {
        let content = fs::read(self.0.join(name)).unwrap_or_else(|error| panic!("cannot read {name}: {error}"));
        String::from_utf8_lossy(&content).into_owned()
    }

    /// The saved output of a replica, for a row of `runs.csv`.
    #[track_caller]
    pub fn log(&self, run: &Row, replica: &str) -> String {
        self.text(&format!("runs/{}/{replica}.log", run["run"]))
    }

    #[track_caller]
    pub fn table(&self, name: &str) -> Vec<Row> {
        let text = self.text(name);
        let mut lines = split_unquoted(text.trim_end(), '\n').map(|line| {
            let cells = split_unquoted(line.trim_end_matches('\r'), ',');
            cells.map(unquote).collect::<Vec<_>>()
        });
        let header = lines.next().expect("a header");
        let row = |cells: Vec<String>| -> Row {
            assert_eq!(cells.len(), header.len(), "{name}:\n{text}");
            header.iter().cloned().zip(cells).collect()
        };
        lines.map(row).collect()
    }

    /// The mean of a metric over the runs in which `varied` has this value.
    #[track_caller]
    pub fn mean(&self, metric: &str, varied: &str, value: &str) -> f64 {
        let mut runs = self.table("runs.csv");
        runs.retain(|run| run[&format!("vary.{varied}")] == value);
        assert!(!runs.is_empty(), "no run has {varied}={value}");
        runs.iter().map(|run| number(&run[metric])).sum::<f64>() / runs.len() as f64
    }
}

fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    text.split(move |character: char| {
        is_quoted ^= character == '"';
        character == separator && !is_quoted
    })
}

fn unquote(cell: &str) -> String {
    cell.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(cell).replace("\"\"", "\"")
}

#[track_caller]
pub fn number(text: &str) -> f64 {
    text.parse().unwrap_or_else(|_| panic!("{text:?} is not a number"))
}

/// The number that follows the last `label` in a tool's output.
#[track_caller]
pub fn number_after(output: &str, label: &str) -> f64 {
    let word = output.rsplit_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    number(word.unwrap_or_else(|| panic!("no {label:?} in:\n{output}")))
}
