//! Arguments of `experiment`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

const RUN: &str = "\
FILE says which Compose file, what varies, what is asked and what answers must keep:
  spec: shop.yaml
  vary: {web: [1, 2, 4, 8]}
  load:
    url: http://web:8080/
    limit: {p99: 50ms, errors: 0.1%}
    from: role=load

Every run is a stack of its own, which is removed afterwards. Ctrl-C stops the experiment and removes what it made; the \
same command continues it.

ROSTER_LOAD names the load generator's program where it is not installed beside rctl.

Exit codes: 3 if a `rate` did not keep the `limit`.

Examples:
  rctl experiment run shop.experiment.yaml
  rctl experiment run --quick shop.experiment.yaml        a first look, in a tenth of the time
  rctl experiment run shop.experiment.yaml -o results";

const REPORT: &str = "\
Examples:
  rctl experiment report results              writes results/report.html again
  rctl experiment report before after         compares two, in after/comparison.html";

#[derive(Debug, Subcommand)]
pub enum Experiment {
    /// Measure the throughput of a service, for example with increasing replica counts
    #[command(after_help = RUN)]
    Run(RunExperiment),

    /// Regenerate the report of an experiment, or compare two experiments
    #[command(after_help = REPORT)]
    Report(ReportExperiments),
}

#[derive(Debug, Args)]
pub struct RunExperiment {
    /// The experiment file
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// The results directory; an experiment already in it is resumed [default: the file's name, with .results]
    #[arg(short, long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub output: Option<PathBuf>,

    /// Use short steps and two repetitions: fast, but too rough to rely on
    #[arg(long)]
    pub quick: bool,
}

#[derive(Debug, Args)]
pub struct ReportExperiments {
    /// The results directory
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub folder: PathBuf,

    /// Compare with the results in this directory
    #[arg(value_name = "DIR2", value_hint = ValueHint::DirPath)]
    pub other: Option<PathBuf>,
}
