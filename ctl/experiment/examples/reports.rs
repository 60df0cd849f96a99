//! Writes sample reports from synthetic results, for visual inspection: `cargo run -p roster-experiment --example
//! reports -- DIR`.

use std::{error::Error, fs, path::PathBuf};

use roster_experiment::{Experiment, ResultsDir, Run, Scaling, compare, summary};

#[path = "../tests/whole/sample.rs"]
mod sample;
use sample::{Sample, batch, benchmark, experiment, limit_of, with_usage};

fn main() -> Result<(), Box<dyn Error>> {
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: reports DIR")?);
    let replicas = replicas(&mut Sample::new(10), 1.0);
    let better = self::replicas(&mut Sample::new(10), 1.15);
    let all = [
        ("replicas", &replicas),
        ("images", &images()),
        ("categories", &categories()),
        ("rates", &rates()),
        ("stages", &stages()),
        ("policies", &policies()),
        ("benchmark", &benchmark(&[("CPUS", &["0.05", "0.2"])], true)),
        ("series", &benchmark(&[("db", &["1", "2", "4", "8"]), ("CPUS", &["0.05", "0.2"])], false)),
        ("strong", &batch(Scaling::Strong, &["1", "2", "4", "8"], |workers| 10.0 + 90.0 / workers)),
        ("weak", &batch(Scaling::Weak, &["1", "2", "4", "8"], |workers| 20.0 + workers)),
    ];
    for (name, (experiment, runs)) in all {
        let (mut directory, before) = ResultsDir::open(&dir.join(name), experiment)?;
        for run in &runs[before.len()..] {
            directory.add(run)?;
        }
        println!("{}\n\n{}", directory.publish()?.display(), summary(experiment, runs));
    }
    fs::write(dir.join("compared.html"), compare(&[replicas, better]))?;
    Ok(())
}

/// A typical experiment that varies the replica count, including fault runs.
fn replicas(sample: &mut Sample, better: f64) -> (Experiment, Vec<Run>) {
    let experiment = experiment(&[("web", &["1", "2", "4", "8"])]);
    let mut runs = Vec::new();
    for repetition in 1..=6 {
        for replicas in &experiment.vary[0].values {
            let limit = limit_of(replicas.parse().expect("a number")) * better;
            let (web, db) = if limit < 2000.0 { (0.97, limit / 2500.0) } else { (2000.0 / limit * 0.7, 0.98) };
            runs.push(with_usage(sample.capacity(repetition, &[replicas], limit), &[("web", web), ("db", db)]));
        }
    }
    runs[5].doubts.push("the generator used 92 % of a CPU: it may have been the bottleneck".to_owned());
    runs[5].capacity = runs[5].capacity.map(|capacity| capacity * 0.8);
    for replicas in ["4", "8"] {
        runs.push(sample.faults(1, &[replicas], limit_of(replicas.parse().expect("a number")) * better));
    }
    (experiment, runs)
}

/// An unfinished quick experiment with two varied parameters.
fn images() -> (Experiment, Vec<Run>) {
    let mut experiment = experiment(&[("web", &["1", "2", "4"]), ("IMAGE", &["shop:1", "shop:2"])]);
    experiment.quick = true;
    experiment.repetitions = 6;
    let mut sample = Sample::new(5);
    let mut runs = Vec::new();
    for repetition in 1..=5 {
        for replicas in ["1", "2", "4"] {
            for (image, better) in [("shop:1", 1.0), ("shop:2", 1.3)] {
                let limit = limit_of(replicas.parse().expect("a number")) * better;
                runs.push(sample.capacity(repetition, &[replicas, image], limit));
            }
        }
    }
    (experiment, runs)
}

fn categories() -> (Experiment, Vec<Run>) {
    let images = ["registry.example/team/shop:1.24.1", "registry.example/team/shop:1.25.0", "<b>shop"];
    let experiment = experiment(&[("IMAGE", &images)]);
    let mut sample = Sample::new(5);
    let runs = (1..=6).flat_map(|repetition| {
        let of = images.iter().zip([900.0, 1100.0, 890.0]);
        of.map(|(image, limit)| sample.capacity(repetition, &[image], limit)).collect::<Vec<_>>()
    });
    let runs = runs.collect();
    (experiment, runs)
}

fn rates() -> (Experiment, Vec<Run>) {
    let mut experiment = experiment(&[("web", &["1", "2"])]);
    experiment.limit = None;
    let mut sample = Sample::new(5);
    let mut runs = Vec::new();
    for repetition in 1..=6 {
        for replicas in ["1", "2"] {
            let limit = limit_of(replicas.parse().expect("a number"));
            runs.push(sample.rates(repetition, &[replicas], limit, &[200.0, 400.0, 600.0]));
        }
    }
    (experiment, runs)
}

fn stages() -> (Experiment, Vec<Run>) {
    let mut sample = Sample::new(1);
    (Experiment { limit: None, ..experiment(&[]) }, (1..=6).map(|repetition| sample.stages(repetition, &[])).collect())
}

fn policies() -> (Experiment, Vec<Run>) {
    let policies = ["{max: 6, concurrency: 1}", "{max: 6, requests: 15}"];
    let mut sample = Sample::new(1);
    let runs = (1..=4).flat_map(|repetition| policies.map(|policy| sample.stages(repetition, &[policy])));
    let runs = runs.map(|run| with_usage(run, &[("web", 0.9), ("db", 0.2)])).collect();
    (Experiment { repetitions: 4, ..experiment(&[("web.x-autoscale", &policies)]) }, runs)
}
