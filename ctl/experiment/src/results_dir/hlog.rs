//! `latency.hlog`: an HdrHistogram interval log with one interval per second and one tag per step.

use std::io::{self, Write};

use jiff::Timestamp;
use serde::Deserialize;

use super::{results::Results, tables::after};
use crate::run_stats::RunStats;

/// A run's histograms, still compressed: decompressing and recompressing them would dominate the run time.
#[derive(Deserialize)]
struct CompressedRun {
    steps: Vec<CompressedStep>,
}

#[derive(Deserialize)]
struct CompressedStep {
    seconds: Vec<CompressedSecond>,
}

#[derive(Deserialize)]
struct CompressedSecond {
    latency: String,
}

pub(super) fn write(to: &mut dyn Write, results: &Results, runs: &[RunStats]) -> io::Result<()> {
    writeln!(to, "#[Latencies in microseconds; the tag run1.step2 is the second step of the first run]")?;
    writeln!(to, "#[Histogram log format version 1.3]")?;
    if let Some(first) = runs.first() {
        writeln!(to, "#[StartTime: {:.3} (seconds since epoch), {}]", epoch(first.begun), first.begun)?;
    }
    writeln!(to, r#""StartTimestamp","Interval_Length","Interval_Max","Interval_Compressed_Histogram""#)?;
    let mut runs = runs.iter();
    results.each_run(|packed: CompressedRun| {
        let run = runs.next().ok_or(io::ErrorKind::InvalidData)?;
        for (index, (step, packed)) in run.steps.iter().zip(packed.steps).enumerate() {
            for (second, (figures, CompressedSecond { latency })) in step.seconds.iter().zip(packed.seconds).enumerate()
            {
                let begun = epoch(after(step.begun, second));
                let slowest = figures.slowest.unwrap_or(0);
                writeln!(to, "Tag=run{}.step{},{begun:.3},1.000,{slowest}.000,{latency}", run.number, index + 1)?;
            }
        }
        Ok(())
    })
}

fn epoch(at: Timestamp) -> f64 {
    at.as_microsecond() as f64 / 1e6
}
