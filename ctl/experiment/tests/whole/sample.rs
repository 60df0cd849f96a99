//! Synthetic results for a service whose replicas share a database: each sustains 700 requests per second and slows the
//! others down slightly.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use jiff::{SignedDuration, Timestamp};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use roster_experiment::{
    Best, Bound, Event, Experiment, Incident, InjectedFault, Kind, Latency, Limit, Metric, NodeUsage, Output,
    ReplicaUsage, Run, SECONDS, Scaling, Second, Stage, Step, Usage, Varied,
};
use serde_json::json;

const FIRST_RATE: f64 = 200.0;
const RISE: f64 = 1.15;

pub(crate) fn experiment(vary: &[(&str, &[&str])]) -> Experiment {
    let vary = vary.iter().map(|(name, values)| Varied {
        name: (*name).to_owned(),
        is_replicas: *name != "nodes" && name.chars().all(char::is_lowercase),
        is_nodes: *name == "nodes",
        replicas_of: None,
        values: values.iter().map(|value| (*value).to_owned()).collect(),
    });
    Experiment {
        name: "shop".to_owned(),
        command: "rctl experiment run shop.experiment.yaml -o results".to_owned(),
        file: "spec: shop.yaml\nload:\n  url: http://web:8080/cart\n  limit: {p99: 50ms, errors: 0.1%}\n".to_owned(),
        spec: "services:\n  web:\n    image: shop:1\n".to_owned(),
        vary: vary.collect(),
        url: "http://web:8080/cart".to_owned(),
        limit: Some(Limit { latency: vec![Bound { percentile: 99.0, micros: 50_000 }], errors: 0.001 }),
        repetitions: 6,
        quick: false,
        seed: 7,
        metrics: Vec::new(),
        scaling: None,
        inputs: Vec::new(),
        environment: json!({
            "roster": "0.1.0",
            "nodes": [
                { "name": "vm1", "kernel": "6.12.9", "processors": 8, "memory": "16 GiB", "role": "service" },
                { "name": "vm2", "kernel": "6.12.9", "processors": 8, "memory": "16 GiB", "role": "service" },
                { "name": "vm3", "kernel": "6.12.9", "processors": 4, "memory": "8 GiB", "role": "load" },
            ],
            "images": { "shop:1": "sha256:9f2c1e" },
        }),
    }
}

/// The requests per second that this many replicas sustain.
pub(crate) fn limit_of(replicas: f64) -> f64 {
    700.0 * replicas / (1.0 + 0.05 * (replicas - 1.0) + 0.002 * replicas * (replicas - 1.0))
}

/// Gives each step the usage of one replica per service, each with a limit of one CPU, at this load relative to the step
/// with the highest rate.
pub(crate) fn with_usage(mut run: Run, services: &[(&str, f64)]) -> Run {
    let highest = run.steps.iter().map(|step| step.rate).fold(0.0, f64::max);
    for step in &mut run.steps {
        let replica = |(service, cpus): &(&str, f64)| ReplicaUsage {
            service: (*service).to_owned(),
            name: format!("{service}.1"),
            node: "vm1".to_owned(),
            cpus: cpus * step.rate / highest,
            cpu_limit: Some(1.0),
            throttled: Some((cpus - 0.8).max(0.0)),
            memory: Some(48 << 20),
            ..ReplicaUsage::default()
        };
        let node = NodeUsage {
            name: "vm1".to_owned(),
            busy: 0.4,
            own: 0.3,
            memory: 2 << 30,
            memory_total: 16 << 30,
            ..NodeUsage::default()
        };
        step.usage =
            Usage { replicas: services.iter().map(replica).collect(), nodes: vec![node], baselines: Vec::new() };
    }
    run
}

/// Runs of a custom load. `values` gives a cell's metrics and then its seconds, which scatter by 2.5 % around that median.
/// Faults double them.
fn custom_runs(experiment: &Experiment, with_faults: bool, values: impl Fn(&[f64]) -> Vec<f64>) -> Vec<Run> {
    let mut sample = Sample::new(1);
    let cells = roster_experiment::cells(&experiment.vary);
    let runs = roster_experiment::runs(&cells, Kind::Own, 6, with_faults, 7).into_iter().map(|planned| {
        let cell: Vec<f64> = planned.cell.iter().map(|it| it.trim_end_matches("ms").parse().unwrap()).collect();
        let mut run = Run { cell: planned.cell, ..sample.run(planned.repetition, &[], planned.kind) };
        let mut factor = 0.965 + 0.01 * f64::from(run.repetition);
        let mut counts = vec![Some(2), None, Some(2), Some(2)];
        if run.kind == Kind::CustomFaults {
            let (at, text) = (run.begun + SignedDuration::from_millis(2500), "scale db to 5".to_owned());
            run.events.push(Event { at, text: text.clone() });
            run.faults.push(InjectedFault { at, text, incidents: Vec::new() });
            (factor, counts[3]) = (2.0 * factor, Some(5));
        }
        let names = experiment.metrics.iter().map(|metric| metric.name.clone()).chain([SECONDS.to_owned()]);
        run.metrics = names.zip(values(&cell).into_iter().map(|value| value * factor)).collect();
        run.output = Some(Output { ending: "exited with code 0".to_owned(), text: "done".to_owned(), code: Some(0) });
        let replicas = [("db".to_owned(), counts)].into();
        run.steps.push(Step { rate: 1.0, begun: run.begun, replicas, ..Step::default() });
        let mut run = with_usage(run, &[("db", 0.98)]);
        run.steps[0].rate = 0.0;
        run
    });
    runs.collect()
}

/// A database benchmark whose throughput is 4,000 times the product of the varied values.
pub(crate) fn benchmark(vary: &[(&str, &[&str])], with_faults: bool) -> (Experiment, Vec<Run>) {
    let metrics = vec![
        Metric { name: "tps".to_owned(), unit: None, best: Best::High, min: Some(300.0), max: None },
        Metric { name: "latency".to_owned(), unit: Some("s".to_owned()), best: Best::Low, min: None, max: Some(0.002) },
    ];
    let experiment = Experiment { url: String::new(), limit: None, metrics, ..experiment(vary) };
    let runs = custom_runs(&experiment, with_faults, |cell| {
        let tps = 4000.0 * cell.iter().product::<f64>();
        vec![tps, 1.0 / tps, 60.0]
    });
    (experiment, runs)
}

pub(crate) fn batch(scaling: Scaling, workers: &[&str], seconds: fn(f64) -> f64) -> (Experiment, Vec<Run>) {
    let experiment =
        Experiment { url: String::new(), limit: None, scaling: Some(scaling), ..experiment(&[("worker", workers)]) };
    let runs = custom_runs(&experiment, false, |cell| vec![seconds(cell[0])]);
    (experiment, runs)
}

pub(crate) struct Sample {
    random: StdRng,
    clock: Timestamp,
    number: u32,
    /// Duration of a step.
    pub(crate) seconds: usize,
}

impl Sample {
    pub(crate) fn new(seconds: usize) -> Self {
        let clock = "2026-03-02T09:00:00Z".parse().unwrap();
        Self { random: StdRng::seed_from_u64(7), clock, number: 0, seconds }
    }

    /// A run that raises the rate until the limit is missed twice.
    pub(crate) fn capacity(&mut self, repetition: u32, cell: &[&str], limit: f64) -> Run {
        let limit = limit * (1.0 + 0.06 * (self.random.random::<f64>() - 0.5));
        let mut run = self.run(repetition, cell, Kind::Capacity);
        let mut missed = 0;
        // Skip the low rates of a high-capacity cell: they add no information.
        let mut rate = FIRST_RATE;
        while rate * RISE.powi(7) < limit {
            rate *= RISE;
        }
        while missed < 2 {
            let step = self.step(rate.round(), limit, |_| (0.0, 1.0));
            match step.held {
                Some(true) => run.capacity = Some(step.rate),
                _ => missed += 1,
            }
            run.steps.push(step);
            rate *= RISE;
        }
        run
    }

    pub(crate) fn rates(&mut self, repetition: u32, cell: &[&str], limit: f64, rates: &[f64]) -> Run {
        let mut run = self.run(repetition, cell, Kind::Rates);
        run.steps = rates.iter().map(|rate| self.step(*rate, limit, |_| (0.0, 1.0))).collect();
        run
    }

    /// The load steps up after 10 seconds and down after 30. The replicas follow after 4 seconds, and overshoot by one.
    pub(crate) fn stages(&mut self, repetition: u32, cell: &[&str]) -> Run {
        let mut run = self.run(repetition, cell, Kind::Stages);
        let stages = [(100.0, 10.0), (400.0, 20.0), (100.0, 10.0)].map(|(rate, seconds)| Stage {
            from: rate,
            to: rate,
            seconds,
        });
        let second = |at: usize| match at {
            10..14 => (400.0, 90_000.0, 0.1),
            14..30 => (400.0, 3000.0, 0.0),
            _ => (100.0, 2500.0, 0.0),
        };
        let seconds = (0..40).map(second).map(|(rate, typical, failing)| self.second(rate, typical, failing)).collect();
        let counts = [[1; 14].as_slice(), &[5; 6], &[4; 17], &[1; 3]].concat().into_iter().map(Some).collect();
        let replicas = [("db".to_owned(), vec![Some(1); 40]), ("web".to_owned(), counts)].into();
        run.steps.push(Step {
            rate: 400.0,
            stages: stages.into(),
            begun: self.clock,
            seconds,
            replicas,
            ..Step::default()
        });
        run
    }

    /// A fault run: a replica is killed after 20 seconds, and a host is partitioned from second 30 to 40.
    pub(crate) fn faults(&mut self, repetition: u32, cell: &[&str], limit: f64) -> Run {
        let mut run = self.run(repetition, cell, Kind::Faults);
        let seconds = std::mem::replace(&mut self.seconds, 80);
        let begun = self.clock;
        run.steps.push(self.step((limit * 0.7).round(), limit, |second| match second {
            20..23 => (0.04, 1.6),
            30..32 => (0.2, 3.0),
            32..40 => (0.0, 1.5),
            _ => (0.0, 1.0),
        }));
        self.seconds = seconds;
        let event = |after, text: &str| Event { at: begun + SignedDuration::from_millis(after), text: text.to_owned() };
        run.events = vec![
            event(20_000, "kill web.1"),
            event(20_120, "web.1 failed: killed by signal 9"),
            event(21_900, "web.1 runs again on vm2"),
            event(30_000, "cut vm1 for 10 s"),
            event(40_000, "vm1 is connected again"),
        ];
        let phases = [("detect", Some(120_000)), ("pull", None), ("ready", Some(1_780_000))];
        let phases = phases.map(|(name, micros)| (name.to_owned(), micros)).into();
        let incident = Incident { replica: "web.1".to_owned(), phases, total: Some(1_900_000) };
        let fault = |event: &Event, incidents| InjectedFault { at: event.at, text: event.text.clone(), incidents };
        run.faults = vec![fault(&run.events[0], vec![incident]), fault(&run.events[3], Vec::new())];
        run
    }

    fn run(&mut self, repetition: u32, cell: &[&str], kind: Kind) -> Run {
        self.number += 1;
        self.clock += SignedDuration::from_secs(40);
        Run {
            number: self.number,
            repetition,
            cell: cell.iter().map(|value| (*value).to_owned()).collect(),
            kind,
            begun: self.clock,
            steps: Vec::new(),
            capacity: None,
            passed_rate: None,
            method: roster_experiment::METHOD,
            events: Vec::new(),
            faults: Vec::new(),
            output: None,
            metrics: BTreeMap::new(),
            doubts: Vec::new(),
            remarks: Vec::new(),
            has_outside_cause: false,
            disturbances: Vec::new(),
        }
    }

    /// `problem` returns, for each second, the fraction of requests that fail and the slowdown factor of the rest.
    fn step(&mut self, rate: f64, limit: f64, problem: impl Fn(usize) -> (f64, f64)) -> Step {
        let begun = self.clock;
        let load = (rate / limit).min(0.99);
        // Above capacity, requests queue up.
        let waiting = 30.0 * (rate / limit - 1.0).max(0.0);
        let typical = 2500.0 * (1.0 + 0.45 * load.powi(3) / (1.0 - load).sqrt() + waiting);
        let seconds: Vec<Second> = (0..self.seconds)
            .map(|second| {
                let (failing, slower) = problem(second);
                self.second(rate, typical * slower, failing)
            })
            .collect();
        self.clock += SignedDuration::from_secs(seconds.len() as i64);
        let held = Some(rate <= limit);
        Step {
            rate,
            throughput: Some(rate.min(limit)),
            overloaded: rate > 1.2 * limit,
            timeout: Some(2_000_000),
            warm_up: Some(4),
            begun,
            seconds,
            held,
            late: 180,
            busy: 0.1 + rate / 20_000.0,
            ..Step::default()
        }
    }

    fn second(&mut self, rate: f64, typical: f64, failing: f64) -> Second {
        let sent = (rate * (1.0 + 0.05 * (self.random.random::<f64>() - 0.5))) as u64;
        let failed = (sent as f64 * failing) as u64;
        let mut latency = Histogram::<u64>::new_with_bounds(1, 60_000_000, 3).unwrap();
        for _ in failed..sent {
            // Right-skewed like real latencies: most are near the median, a few far above it.
            let slow = -self.random.random::<f64>().max(1e-9).ln();
            latency.saturating_record((typical * (0.6 + 0.3 * slow + 0.12 * slow.powi(2))) as u64);
        }
        let errors = if failed == 0 { BTreeMap::new() } else { [("refused".to_owned(), failed)].into() };
        Second { sent, errors, latency: Latency::from(latency), failing: (failed > 0).then_some((250, 750)) }
    }
}
