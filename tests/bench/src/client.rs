//! A client that sends one request per second, and so measures the seconds without service.

use std::{
    fmt, io,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

const INTERVAL: Duration = Duration::from_secs(1);

/// Sends requests until it is finished or dropped.
#[derive(Debug)]
pub struct Client {
    stop: Sender<()>,
    samples: Receiver<Sample>,
    /// Of the samples that have been received.
    total: Availability,
}

#[derive(Debug)]
struct Sample {
    /// Since the start of the client.
    sent: Duration,
    /// `None` if the request failed.
    latency: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Availability {
    pub requests: u32,
    /// Each failed request stands for one second without service.
    pub failed: u32,
    /// When the last failed request was sent, since the start of the client.
    pub last_failure: Option<Duration>,
    /// Among the requests that succeeded.
    pub slowest: Duration,
}

impl Client {
    /// `request` must have a timeout. Each call has its own thread, so that one that waits does not delay the next.
    pub fn start(request: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        let (results, samples) = mpsc::channel();
        let request = Arc::new(request);
        let began = Instant::now();
        thread::spawn(move || {
            let mut next = began;
            let is_due = |time: Instant| {
                stopped.recv_timeout(time.saturating_duration_since(Instant::now())) == Err(RecvTimeoutError::Timeout)
            };
            while is_due(next) {
                let request = Arc::clone(&request);
                let results = results.clone();
                thread::spawn(move || {
                    let sent = Instant::now();
                    let latency = request().is_ok().then(|| sent.elapsed());
                    // A client that was dropped needs no result.
                    _ = results.send(Sample { sent: sent - began, latency });
                });
                next += INTERVAL;
            }
        });
        Self { stop, samples, total: Availability::default() }
    }

    /// The result of the requests that have ended so far.
    pub fn read_availability(&mut self) -> Availability {
        self.total.add(self.samples.try_iter());
        self.total
    }

    /// Stops sending, and waits for the requests in flight.
    pub fn finish(mut self) -> Availability {
        drop(self.stop);
        self.total.add(self.samples);
        self.total
    }
}

impl Availability {
    fn add(&mut self, samples: impl IntoIterator<Item = Sample>) {
        for Sample { sent, latency } in samples {
            self.requests += 1;
            match latency {
                Some(latency) => self.slowest = self.slowest.max(latency),
                None => {
                    self.failed += 1;
                    self.last_failure = self.last_failure.max(Some(sent));
                }
            }
        }
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} of {} s without service", self.failed, self.requests)?;
        if let Some(time) = self.last_failure {
            write!(formatter, ", last failure at {} s", time.as_secs())?;
        }
        write!(formatter, ", slowest response {:.1} s", self.slowest.as_secs_f64())
    }
}
