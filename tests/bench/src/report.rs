//! The rows that `deploy/bench` prints.

use serde::Serialize;

use super::median;

#[derive(Clone, Copy, Debug)]
pub enum Aim {
    /// This many times better than the peer.
    Times(f64),
    /// At most this value.
    AtMost(f64),
    /// At least this value.
    AtLeast(f64),
    /// No target: the value is only reported.
    Stated,
}

#[derive(Clone, Copy, Debug)]
pub enum Better {
    Less,
    More,
}

#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub bench: &'static str,
    pub metric: String,
    pub value: f64,
    pub unit: &'static str,
    /// The number of measurements behind the value.
    pub samples: usize,
    pub peer: Option<&'static str>,
    pub peer_value: Option<f64>,
    pub peer_samples: Option<usize>,
    /// How many times better than the peer.
    pub ratio: Option<f64>,
    pub aim: String,
    /// `None`: there is no target, or it is a ratio and the peer is absent.
    pub met: Option<bool>,
}

impl Row {
    /// A row for a metric where lower is better.
    pub fn new(
        bench: &'static str,
        metric: &str,
        (value, unit): (f64, &'static str),
        peer: Option<(&'static str, f64)>,
        aim: Aim,
    ) -> Self {
        let ratio = peer.map(|(_, peer_value)| peer_value / value);
        let (aim, met) = match aim {
            Aim::Times(times) => (format!("{}x", (times * 100.0).round() / 100.0), ratio.map(|ratio| ratio >= times)),
            Aim::AtMost(most) => (format!("<= {most} {unit}"), Some(value <= most)),
            Aim::AtLeast(least) => (format!(">= {least} {unit}"), Some(value >= least)),
            Aim::Stated => ("-".to_owned(), None),
        };
        Self {
            bench,
            metric: metric.to_owned(),
            samples: 1,
            peer_samples: peer.map(|_| 1),
            value,
            unit,
            peer: peer.map(|(name, _)| name),
            peer_value: peer.map(|(_, value)| value),
            ratio,
            aim,
            met,
        }
    }

    /// A row for a metric where higher is better. The target is `times` the peer's value.
    pub fn more(
        bench: &'static str,
        metric: &str,
        measured: (f64, &'static str),
        peer: Option<(&'static str, f64)>,
        times: f64,
    ) -> Self {
        let ratio = peer.map(|(_, peer_value)| measured.0 / peer_value);
        let met = ratio.map(|ratio| ratio >= times);
        Self { ratio, met, ..Self::new(bench, metric, measured, peer, Aim::Times(times)) }
    }

    /// A row for interleaved measurements. Both values are medians, and the ratio is the median of the ratios within
    /// each round.
    pub fn in_turns(
        bench: &'static str,
        metric: &str,
        (values, unit): (&[f64], &'static str),
        (peer, theirs): (&'static str, &[f64]),
        better: Better,
        times: f64,
    ) -> Self {
        let of_turn = |(ours, theirs): (&f64, &f64)| match better {
            Better::Less => theirs / ours,
            Better::More => ours / theirs,
        };
        let ratio = middle(values.iter().zip(theirs).map(of_turn).collect());
        let peer = Some((peer, middle(theirs.to_vec())));
        let row = Self::new(bench, metric, (middle(values.to_vec()), unit), peer, Aim::Times(times));
        Self { ratio: Some(ratio), met: Some(ratio >= times), ..row.samples(values.len()) }
    }

    /// The same row without a target.
    pub fn without_aim(self) -> Self {
        Self { aim: "-".to_owned(), met: None, ..self }
    }

    /// The same row with this sample size, also for its peer.
    pub fn samples(self, samples: usize) -> Self {
        Self { samples, peer_samples: self.peer.map(|_| samples), ..self }
    }

    /// Repeats each row for every peer that has the same metric. Lower is better, and targets stay as they are.
    pub fn compare(ours: Vec<Self>, peers: &[(&'static str, Vec<Self>)]) -> Vec<Self> {
        let with_peers = |row: Self| {
            let beside = |(peer, rows): &(&'static str, Vec<Self>)| {
                let theirs = rows.iter().find(|theirs| theirs.metric == row.metric)?;
                Some(Self {
                    peer: Some(peer),
                    peer_value: Some(theirs.value),
                    peer_samples: Some(theirs.samples),
                    ratio: Some(theirs.value / row.value).filter(|ratio| ratio.is_finite()),
                    ..row.clone()
                })
            };
            let rows: Vec<Self> = peers.iter().filter_map(beside).collect();
            if rows.is_empty() { vec![row] } else { rows }
        };
        ours.into_iter().flat_map(with_peers).collect()
    }
}

fn middle(values: Vec<f64>) -> f64 {
    median(values).unwrap_or(f64::NAN)
}

pub fn print(rows: &[Row], json: bool) {
    if json {
        for row in rows {
            println!("{}", serde_json::to_string(row).expect("a row is plain data"));
        }
        return;
    }
    println!(
        "{:<15} {:<44} {:>10} {:<3} {:>4} {:>11} {:>10} {:>4} {:>7}  {:<10} MET",
        "BENCH", "METRIC", "VALUE", "", "N", "PEER", "VALUE", "N", "RATIO", "AIM"
    );
    for row in rows {
        let number = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.2}"));
        println!(
            "{:<15} {:<44} {:>10.2} {:<3} {:>4} {:>11} {:>10} {:>4} {:>7}  {:<10} {}",
            row.bench,
            row.metric,
            row.value,
            row.unit,
            row.samples,
            row.peer.unwrap_or("-"),
            number(row.peer_value),
            row.peer_samples.map_or_else(|| "-".to_owned(), |samples| samples.to_string()),
            number(row.ratio),
            row.aim,
            match row.met {
                Some(true) => "yes",
                Some(false) => "NO",
                None if row.peer.is_none() && row.aim != "-" => "no peer",
                None => "-",
            }
        );
    }
}
