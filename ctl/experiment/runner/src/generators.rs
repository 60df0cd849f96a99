//! The load generators: one on each node that is reserved for them.
//!
//! A generator is a container in which the runner executes `roster-load` for each *step*, a period of load that is
//! measured. The runner divides the load among the generators, and merges the JSON lines that they print.
//!
//! The load is either a request rate, which is sent regardless of the responses (open loop), or a number of *users*
//! (closed loop). A user waits for each response, and then for a *think time*, before it sends its next request.
//! A *stage* is a part of a step in which the rate or the number of users is constant or changes linearly.

use std::{fmt, time::Duration};

use futures::future::try_join_all;
use jiff::Timestamp;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use roster_client::{Client, ConnectOptions, Transport, all, lookup};
use roster_ctl_common::{error::Error, program_output};
use roster_experiment::{
    Responses, Second, Stage,
    line::{End, Line},
    merged,
};
use roster_experiment_file::Http;
use roster_model::{probe::GENERATOR, task::Task};
use roster_proto::wire::{self, live_client::LiveClient};

use crate::load_service::GENERATORS;

/// The default request timeout of `roster-load`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The lower bound for a generator's `--connections`.
const MIN_CONNECTIONS: f64 = 1000.0;
/// The upper bound for a generator's `--connections`.
const MAX_CONNECTIONS: f64 = 20_000.0;
/// Bounds the number of a second in a generator's output, and so the memory for parsing it. No step is this long.
const MAX_SECONDS: usize = 10_000_000;
/// The largest mean for which `poisson` simulates every arrival.
const MAX_SAMPLED_GAPS: f64 = 1000.0;

#[derive(Debug)]
pub struct Generators {
    client: LiveClient<Transport>,
    tasks: Vec<Task>,
    http: Http,
    /// The highest latency in the experiment's limit or, without one, the request timeout.
    bound: Duration,
}

/// How much load a step sends, summed over all generators.
#[derive(Clone, Debug, PartialEq)]
pub enum Level {
    /// Requests per second.
    Rate(f64),
    Users {
        count: u32,
        think: Duration,
    },
    /// With `think`, the stages give numbers of users instead of rates.
    Stages {
        stages: Vec<Stage>,
        think: Option<Duration>,
    },
}

impl Level {
    /// This load with a random number of requests in `length`. The generators send an exact number at uniformly random
    /// times, which is a Poisson process if that number has a Poisson distribution.
    pub(crate) fn with_random_count(&self, length: Duration, seed: u64) -> Self {
        let Self::Rate(rate) = self else { return self.clone() };
        // The seed is inverted, because the first generator draws its arrival times from `seed`. With the same random
        // sequence, those times would correlate with their number.
        let count = poisson(rate * length.as_secs_f64(), &mut StdRng::seed_from_u64(!seed));
        Self::Rate(count.max(1.0) / length.as_secs_f64())
    }

    /// The constant load with which this one begins.
    pub(crate) fn initial(&self) -> Self {
        let Self::Stages { stages, think } = self else { return self.clone() };
        let load = stages.first().map_or(0.0, |stage| stage.from);
        match *think {
            Some(think) => Self::Users { count: load as u32, think },
            None => Self::Rate(load),
        }
    }
}

/// Draws a number from a Poisson distribution, by counting the arrivals with exponentially distributed gaps that fit
/// into a period of length `mean`.
///
/// To bound the time, a large mean is approximated. For a mean of 100,000, a count is drawn with the mean 1,000, and
/// its deviation from 1,000 is multiplied by 10, the square root of the ratio. The variance then equals the mean.
fn poisson(mean: f64, random: &mut StdRng) -> f64 {
    let scaled = mean.min(MAX_SAMPLED_GAPS);
    let (mut count, mut elapsed) = (-1.0, 0.0);
    while elapsed <= scaled {
        elapsed -= (1.0 - random.random::<f64>()).ln();
        count += 1.0;
    }
    (mean + (count - scaled) * (mean / scaled).sqrt()).round()
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rate(rate @ ..10.0) => write!(f, "{rate:.1} requests per second"),
            Self::Rate(rate) => write!(f, "{rate:.0} requests per second"),
            Self::Users { count: 1, .. } => write!(f, "1 user"),
            Self::Users { count, .. } => write!(f, "{count} users"),
            Self::Stages { stages, think: Some(_) } => write!(f, "up to {} users", Stage::peak(stages)),
            Self::Stages { stages, think: None } => write!(f, "up to {:.0} requests per second", Stage::peak(stages)),
        }
    }
}

/// The measurements of one period, merged over all generators.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) begun: Timestamp,
    /// The results of the requests, by the second in which they were due to be sent.
    pub(crate) seconds: Vec<Second>,
    pub(crate) responses: Responses,
    /// The successful responses that arrived in each second. Empty if a generator does not count them.
    pub(crate) completions: Vec<u64>,
    /// See [`Step::in_flight`](roster_experiment::Step::in_flight).
    pub(crate) in_flight: Vec<u64>,
    /// Each generator's node and final line.
    pub(crate) ends: Vec<(String, End)>,
}

impl Measured {
    /// The measurements of the period of `length` that follows the warm-up. `warm_up` must be whole seconds.
    pub(crate) fn without_warm_up(mut self, warm_up: Duration, length: Duration) -> Self {
        if warm_up.is_zero() {
            return self;
        }
        let skipped = warm_up.as_secs() as usize;
        self.seconds.drain(..skipped.min(self.seconds.len()));
        for counts in [&mut self.completions, &mut self.in_flight] {
            counts.drain(..skipped.min(counts.len()));
        }
        let completed = match self.completions.is_empty() {
            true => self.seconds.iter().map(successes).sum(),
            false => self.completions.iter().sum(),
        };
        Self { begun: self.begun + warm_up, responses: Responses::new(&self.seconds, completed, length), ..self }
    }

    /// Why a generator, not the service, may have been the bottleneck.
    pub(crate) fn warning(&self) -> Option<String> {
        let of = |(node, end): &(String, End)| {
            Some(format!("the generator on {node} may have been the bottleneck: {}", end.limited.as_ref()?))
        };
        self.ends.iter().find_map(of)
    }
}

impl Generators {
    /// Finds the generators of the stack that are up. Fails if there is none.
    pub async fn find(client: &Client, options: &ConnectOptions, stack: &str, http: &Http) -> Result<Self, Error> {
        let filter = lookup::by_service(&format!("{stack}/{GENERATORS}"));
        let request = wire::ListTasksRequest { filter: Some(filter), all: false };
        let tasks: Vec<Task> = all(roster_client::tasks(client, request).await?.tasks)?;
        let tasks: Vec<Task> = tasks.into_iter().filter(Task::is_up).collect();
        if tasks.is_empty() {
            return Err(Error::Refused(
                "no generator is running: `rctl node ls` shows whether its nodes are Ready".to_owned(),
            ));
        }
        let bound = http.limit.iter().flat_map(|limit| &limit.latency).map(|bound| bound.micros).max();
        let bound = bound.map(Duration::from_micros).or(http.timeout).unwrap_or(DEFAULT_TIMEOUT);
        Ok(Self { client: roster_client::live(options).await?, tasks, http: http.clone(), bound })
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.http.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// For each URL, a single generator that requests only that URL.
    pub(crate) fn per_url(&self) -> impl Iterator<Item = (&str, Self)> {
        self.http.urls.iter().map(move |(url, _)| {
            let http = Http { urls: vec![(url.clone(), 1)], ..self.http.clone() };
            let tasks = self.tasks.iter().take(1).cloned().collect();
            (url.as_str(), Self { client: self.client.clone(), tasks, http, bound: self.bound })
        })
    }

    /// Runs all generators concurrently, each with an equal share of the load.
    pub(crate) async fn send(&self, level: &Level, length: Duration, seed: u64) -> Result<Measured, Error> {
        let begun = Timestamp::now();
        let sending = self.tasks.iter().enumerate().filter_map(|(index, task)| {
            let seed = format!("--seed={}", seed.wrapping_add(index as u64));
            let words = [arguments(&self.http), self.share(level, length, index)?, vec![seed]].concat();
            let output = program_output::output(self.client.clone(), task.id.to_string(), words);
            Some(async move { output.await.map(|output| (output, task)) })
        });
        let (mut seconds, mut ends) = (Vec::new(), Vec::new());
        for (output, task) in try_join_all(sending).await? {
            // A generator also fails if no request got a response, but that is still a valid measurement.
            let (its, end) = parse(&output.stdout).ok_or_else(|| {
                let unreadable = || format!("cannot read what {} measured", task.name());
                Error::Refused(output.failure.clone().unwrap_or_else(unreadable))
            })?;
            seconds.push(its);
            ends.push((task.node.as_ref().map(ToString::to_string).unwrap_or_default(), end));
        }
        let mut seconds = merged(&seconds);
        // The last seconds may have had no request.
        seconds.resize_with(seconds.len().max(length.as_secs() as usize), Second::default);
        let responses = Responses::new(&seconds, ends.iter().map(|(_, end)| end.completed).sum(), length);
        let completions = completions(&ends, seconds.len());
        let mut in_flight = in_flight(&seconds, &completions);
        in_flight.truncate(length.as_secs() as usize);
        Ok(Measured { begun, seconds, responses, completions, in_flight, ends })
    }

    /// The arguments for the share of the generator at `index`. `None`: it has no user or no request.
    ///
    /// With three generators, 300 requests per second become 100 for each, and 7 users become 3, 2 and 2. A step with
    /// only two requests in total uses only two generators.
    fn share(&self, level: &Level, length: Duration, index: usize) -> Option<Vec<String>> {
        let requests = if let Level::Rate(rate) = level { (rate * length.as_secs_f64()) as usize } else { usize::MAX };
        let generators = Some(requests.clamp(1, self.tasks.len())).filter(|count| index < *count)? as f64;
        let length = format!("--for={}ms", length.as_millis());
        // By Little's law, a generator needs as many connections as its rate times the latency. It gets twice the
        // number for the latency `bound`, so that only a service that misses the limit anyway can occupy them all.
        let connections = |rate: f64| {
            let needed = 2.0 * rate / generators * self.bound.as_secs_f64();
            format!("--connections={:.0}", needed.clamp(MIN_CONNECTIONS, MAX_CONNECTIONS))
        };
        // This generator's part of `count` users, which are assigned to the generators round-robin.
        let users = |count: f64| (index..count as usize).step_by(self.tasks.len()).len();
        let millis = |stage: &Stage| (stage.seconds * 1000.0).max(1.0).round();
        Some(match level {
            Level::Rate(rate) => vec![format!("--rate={}", rate / generators), length, connections(*rate)],
            Level::Users { count, think } => {
                let users = users(f64::from(*count));
                (users > 0)
                    .then(|| vec![format!("--users={users}"), format!("--think={}ms", think.as_millis()), length])?
            }
            Level::Stages { stages, think: Some(think) } => {
                let stage = |stage: &Stage| {
                    format!("--user-stage={}-{}:{}ms", users(stage.from), users(stage.to), millis(stage))
                };
                stages.iter().map(stage).chain([format!("--think={}ms", think.as_millis())]).collect()
            }
            Level::Stages { stages, think: None } => {
                let stage = |stage: &Stage| {
                    format!("--stage={}-{}:{}ms", stage.from / generators, stage.to / generators, millis(stage))
                };
                stages.iter().map(stage).chain([connections(Stage::peak(stages))]).collect()
            }
        })
    }
}

/// The successful responses that arrived in each second, summed over the generators. Empty if one does not count them.
fn completions(ends: &[(String, End)], seconds: usize) -> Vec<u64> {
    let counts = || ends.iter().map(|(_, end)| &end.completions);
    let seconds = if counts().any(Vec::is_empty) { 0 } else { seconds };
    (0..seconds).map(|second| counts().filter_map(|counts| counts.get(second)).sum()).collect()
}

/// How many of the requests that were due in this second succeeded, whenever their responses arrived.
fn successes(second: &Second) -> u64 {
    second.sent.saturating_sub(second.errors.values().sum())
}

/// The successful requests that still await their responses at the end of each second. For example, with 25 and 5
/// requests sent in two seconds, and 5 responses in each, 20 are in flight after both.
fn in_flight(seconds: &[Second], completions: &[u64]) -> Vec<u64> {
    let (mut counts, mut count) = (Vec::new(), 0);
    for (second, completed) in seconds.iter().zip(completions) {
        count = (count + successes(second)).saturating_sub(*completed);
        counts.push(count);
    }
    counts
}

/// The part of the command line that is the same for all generators.
fn arguments(http: &Http) -> Vec<String> {
    let mut words = vec![GENERATOR.to_owned(), "--json".to_owned()];
    words.extend(http.urls.iter().map(|(url, _)| url.clone()));
    words.extend(http.urls.iter().map(|(_, weight)| format!("--weights={weight}")));
    words.extend(http.timeout.iter().map(|timeout| format!("--timeout={}ms", timeout.as_millis().max(1))));
    words.extend(http.statuses.iter().map(|status| format!("--statuses={status}")));
    words.extend(http.method.iter().map(|method| format!("--method={method}")));
    words.extend(http.headers.iter().map(|(name, value)| format!("--header={name}: {value}")));
    words.extend(http.body.iter().map(|body| format!("--body={body}")));
    words
}

/// Parses a generator's output: a JSON line for each second with requests, and a final line. `None` if a line is
/// invalid, or if the final line is missing.
fn parse(answer: &[u8]) -> Option<(Vec<Second>, End)> {
    let mut seconds = Vec::new();
    for line in answer.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        match serde_json::from_slice(line).ok()? {
            Line::Second { second, figures } => {
                // A second without requests has no line.
                seconds
                    .resize_with(usize::try_from(second).ok().filter(|second| *second < MAX_SECONDS)?, Second::default);
                seconds.push(figures);
            }
            Line::End(end) => return Some((seconds, end)),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_without_requests_keep_their_place() {
        let line = Line::Second { second: 2, figures: Second { sent: 5, ..Second::default() } };
        let end = r#"{"end":true,"late":80,"busy":0.4,"connections":12,"limited":null}"#;
        let (seconds, _) = parse(format!("{}\n{end}\n", serde_json::to_string(&line).unwrap()).as_bytes()).unwrap();
        assert_eq!(seconds.iter().map(|second| second.sent).collect::<Vec<_>>(), [0, 0, 5]);
    }

    #[test]
    fn the_number_of_requests_has_a_poisson_distribution() {
        for mean in [45.0, 1e6] {
            let counts = Vec::from_iter((0..1000).map(|seed| poisson(mean, &mut StdRng::seed_from_u64(seed))));
            let average = counts.iter().sum::<f64>() / 1000.0;
            let variance = counts.iter().map(|count| (count - average).powi(2)).sum::<f64>() / 999.0;
            assert!(
                (average / mean - 1.0).abs() < 0.015 && (variance / mean - 1.0).abs() < 0.15,
                "{average} {variance}"
            );
        }
    }

    #[test]
    fn the_requests_of_the_warm_up_count_only_as_in_flight_and_as_throughput() {
        // 20 users of a server that completes 5 requests per second.
        let seconds = [25, 5, 5].map(|sent| Second { sent, ..Second::default() }).to_vec();
        let measured = Measured {
            begun: Timestamp::UNIX_EPOCH,
            responses: Responses::new(&seconds, 15, Duration::from_secs(3)),
            in_flight: in_flight(&seconds, &[5; 3]),
            completions: vec![5; 3],
            seconds,
            ends: Vec::new(),
        };
        let step = measured.without_warm_up(Duration::from_secs(1), Duration::from_secs(2));
        assert_eq!((step.begun.as_second(), step.seconds.len(), step.responses.throughput()), (1, 2, 5.0));
        assert_eq!(step.in_flight, [20, 20]);
    }

    #[test]
    fn output_without_an_end_line_is_rejected() {
        let end = r#"{"end":true,"late":80,"busy":0.4,"connections":12,"limited":null}"#;
        assert!(
            parse(format!("{end}\n").as_bytes()).is_some_and(|(seconds, end)| seconds.is_empty() && end.late == 80)
        );
        assert!(parse(b"").is_none() && parse(b"hello\n").is_none());
    }
}
