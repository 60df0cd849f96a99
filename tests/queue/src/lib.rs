//! A first-come, first-served queue in simulated time. All times are in seconds.

use std::collections::VecDeque;

use rand::{RngExt, SeedableRng, rngs::StdRng};

/// [`Model::capacity`] judges each rate by this many requests, and halves the range this often.
const REFERENCE_REQUESTS: usize = 100_000;
const BISECTIONS: usize = 8;

#[derive(Clone, Copy, Debug)]
pub struct Model {
    pub servers: usize,
    /// The mean.
    pub service_time: f64,
    pub is_exponential: bool,
    /// More waiting requests than this are rejected.
    pub max_waiting: Option<usize>,
    /// Whether a request is served although its client has timed out.
    pub serves_abandoned: bool,
    pub timeout: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome {
    /// With its latency.
    Response(f64),
    Rejected,
    Timeout,
}

impl Model {
    /// An unbounded queue whose servers together complete `maximum` requests per second, each in a constant time.
    pub fn new(maximum: f64, servers: usize) -> Self {
        let service_time = servers as f64 / maximum;
        Self { servers, service_time, is_exponential: false, max_waiting: None, serves_abandoned: true, timeout: 10.0 }
    }

    pub fn maximum(&self) -> f64 {
        self.servers as f64 / self.service_time
    }

    /// The mean latency of an unbounded queue, by Erlang's C formula. With constant service times, it is exact only for
    /// one server.
    pub fn mean_latency(&self, rate: f64) -> f64 {
        let (load, utilization) = (rate * self.service_time, rate / self.maximum());
        let blocking = (1..=self.servers).fold(1.0, |fewer, servers| load * fewer / (servers as f64 + load * fewer));
        let waiting = blocking / (1.0 - utilization * (1.0 - blocking)) / (self.maximum() - rate);
        self.service_time + if self.is_exponential { waiting } else { waiting / 2.0 }
    }

    /// The highest rate at which, in the long run, `percentile` is at most `latency` and at most the fraction `errors` fails.
    pub fn capacity(&self, percentile: f64, latency: f64, errors: f64) -> f64 {
        let (mut low, mut high) = (0.0_f64, self.maximum());
        for _ in 0..BISECTIONS {
            let (rate, mut queue) = (low.midpoint(high), Queue::new(*self, 0));
            let (mut fast, mut slow, mut failed) = (0.0, 0.0, 0.0);
            for (_, outcome) in queue.open_loop(REFERENCE_REQUESTS, REFERENCE_REQUESTS as f64 / rate) {
                match outcome {
                    Outcome::Response(time) if time <= latency => fast += 1.0,
                    Outcome::Response(_) => slow += 1.0,
                    Outcome::Rejected => failed += 1.0,
                    Outcome::Timeout => (slow, failed) = (slow + 1.0, failed + 1.0),
                }
            }
            let is_met = fast / (fast + slow) >= percentile / 100.0 && failed / REFERENCE_REQUESTS as f64 <= errors;
            (low, high) = if is_met { (rate, high) } else { (low, rate) };
        }
        low.midpoint(high)
    }
}

#[derive(Debug)]
pub struct Queue {
    model: Model,
    random: StdRng,
    /// When the clients of the last load had all their outcomes. The servers may still be busy then.
    pub now: f64,
    /// When each server has finished the requests so far.
    free: Vec<f64>,
    /// When the requests that may still be waiting begin their service.
    starts: VecDeque<f64>,
}

impl Queue {
    pub fn new(model: Model, seed: u64) -> Self {
        Self {
            model,
            random: StdRng::seed_from_u64(seed),
            now: 0.0,
            free: vec![0.0; model.servers],
            starts: VecDeque::new(),
        }
    }

    /// Sends `count` requests at random times, as `roster-load` does. Returns each one's offset and outcome, in order.
    pub fn open_loop(&mut self, count: usize, length: f64) -> Vec<(f64, Outcome)> {
        let (begun, mut rest) = (self.now, 1.0);
        self.now += length;
        let request = |left: usize| {
            rest *= self.random.random::<f64>().powf(1.0 / left as f64);
            let offset = length * (1.0 - rest);
            (offset, self.request(begun + offset).0)
        };
        (1..=count).rev().map(request).collect()
    }

    /// Each user sends the next request as soon as the last has ended.
    pub fn closed_loop(&mut self, users: usize, length: f64) -> Vec<(f64, Outcome)> {
        let (begun, mut next, mut requests) = (self.now, vec![self.now; users], Vec::new());
        while let Some(at) = earliest(&mut next).filter(|at| **at < begun + length) {
            let (outcome, ended) = self.request(*at);
            requests.push((*at - begun, outcome));
            *at = ended;
        }
        requests
    }

    /// Lets one second of a Poisson process pass. Returns when each of its requests will end, and its service time.
    pub fn poisson_second(&mut self, rate: f64) -> Vec<(f64, f64)> {
        self.poisson_arrivals(rate).into_iter().filter_map(|at| self.serve(at)).collect()
    }

    /// Like [`Self::poisson_second`], but returns the latencies.
    pub fn poisson_latencies(&mut self, rate: f64) -> Vec<f64> {
        self.poisson_arrivals(rate).into_iter().filter_map(|at| Some(self.serve(at)?.0 - at)).collect()
    }

    /// Lets one second of a Poisson process pass, and returns its arrival times.
    pub fn poisson_arrivals(&mut self, rate: f64) -> Vec<f64> {
        let (mut at, mut arrivals) = (self.now + self.exponential(1.0 / rate), Vec::new());
        self.now += 1.0;
        while at < self.now {
            arrivals.push(at);
            at += self.exponential(1.0 / rate);
        }
        arrivals
    }

    pub fn set_servers(&mut self, servers: usize) {
        self.free.resize(servers, self.now);
    }

    /// Also returns when the client learns the outcome.
    fn request(&mut self, at: f64) -> (Outcome, f64) {
        let (outcome, ended) = match self.serve(at) {
            None => (Outcome::Rejected, at + self.model.service_time),
            Some((end, _)) if end - at > self.model.timeout => (Outcome::Timeout, at + self.model.timeout),
            Some((end, _)) => (Outcome::Response(end - at), end),
        };
        self.now = self.now.max(ended);
        (outcome, ended)
    }

    /// When a request that arrives `at` ends, and its service time. `None` if it is rejected.
    pub fn serve(&mut self, at: f64) -> Option<(f64, f64)> {
        let Model { service_time, is_exponential, max_waiting, serves_abandoned, timeout, .. } = self.model;
        self.starts.drain(..self.starts.partition_point(|start| *start <= at));
        if max_waiting.is_some_and(|most| self.starts.len() >= most) {
            return None;
        }
        let time = if is_exponential { self.exponential(service_time) } else { service_time };
        let free = earliest(&mut self.free)?;
        let start = free.max(at);
        if serves_abandoned || start - at < timeout {
            *free = start + time;
            self.starts.push_back(start);
        }
        Some((start + time, time))
    }

    fn exponential(&mut self, mean: f64) -> f64 {
        -mean * (1.0 - self.random.random::<f64>()).ln()
    }
}

fn earliest(times: &mut [f64]) -> Option<&mut f64> {
    times.iter_mut().min_by(|a, b| a.total_cmp(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_latency_agrees_with_a_long_simulation() {
        assert!((Model::new(5.0, 1).mean_latency(4.5) - 1.1).abs() < 1e-9);
        let model = Model { is_exponential: true, ..Model::new(100.0, 4) };
        let mut queue = Queue::new(model, 1);
        let latencies = Vec::from_iter((0..2000).flat_map(|_| queue.poisson_latencies(70.0)));
        let mean = latencies.iter().sum::<f64>() / latencies.len() as f64;
        assert!((mean / model.mean_latency(70.0) - 1.0).abs() < 0.03, "{mean}");
    }

    #[test]
    fn the_capacities_agree_with_queueing_theory() {
        let exponential = Model { is_exponential: true, ..Model::new(100.0, 1) };
        // M/M/1: the latency is exponential with the rate μ − λ.
        assert!((exponential.capacity(95.0, 0.1, 0.0) - (100.0 - 20_f64.ln() / 0.1)).abs() < 1.5);
        // M/M/1/2 at half its maximum rejects one request in seven.
        assert!((Model { max_waiting: Some(1), ..exponential }.capacity(50.0, 1.0, 1.0 / 7.0) - 50.0).abs() < 1.5);
        // M/D/1: the fraction 1 − ρ does not wait.
        assert!((Model::new(100.0, 1).capacity(50.0, 0.010_001, 0.0) - 50.0).abs() < 1.5);
    }
}
