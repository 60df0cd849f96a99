//! The measured times, and the rows that compare them.

use std::collections::BTreeMap;

use super::side::Side;
use crate::{
    median,
    report::{Aim, Better, Row},
};

const BENCH: &str = "everyday";

/// What a row measures.
#[derive(Clone, Debug)]
pub(super) struct Work {
    /// The feature and the size of its input.
    pub(super) name: String,
    /// The target for the peer's time divided by Roster's. `None` if the row is only reported.
    speedup: Option<f64>,
}

#[derive(Debug, Default)]
pub(super) struct Samples {
    timed: BTreeMap<String, Times>,
    /// Values that have a limit instead of a peer.
    limited: BTreeMap<String, Values>,
}

#[derive(Debug)]
struct Times {
    speedup: Option<f64>,
    milliseconds: BTreeMap<Side, Vec<f64>>,
}

#[derive(Debug)]
struct Values {
    limit: f64,
    unit: &'static str,
    values: Vec<f64>,
}

impl Work {
    /// Work that Roster should do twice as fast as its peer. `size` may be empty.
    pub(super) fn new(feature: &str, size: impl ToString) -> Self {
        let size = size.to_string();
        let name = if size.is_empty() { feature.to_owned() } else { format!("{feature}, {size}") };
        Self { name, speedup: Some(2.0) }
    }

    /// Roster may take this multiple of the peer's time.
    pub(super) fn within(self, multiple: f64) -> Self {
        Self { speedup: Some(1.0 / multiple), ..self }
    }

    /// For work that includes the wait for `monitor`, or whose peer does less.
    pub(super) fn without_aim(self) -> Self {
        Self { speedup: None, ..self }
    }
}

impl Samples {
    pub(super) fn add_time(&mut self, work: &Work, side: Side, milliseconds: f64) {
        let new = || Times { speedup: work.speedup, milliseconds: BTreeMap::new() };
        let times = self.timed.entry(work.name.clone()).or_insert_with(new);
        times.milliseconds.entry(side).or_default().push(milliseconds);
    }

    pub(super) fn add_value(&mut self, name: &str, value: f64, limit: f64, unit: &'static str) {
        let new = || Values { limit, unit, values: Vec::new() };
        self.limited.entry(name.to_owned()).or_insert_with(new).values.push(value);
    }

    /// Rows without a peer come last.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut rows: Vec<Row> = self.timed.iter().flat_map(|(name, times)| times.rows(name)).collect();
        let ratio = |row: &Row| row.ratio.unwrap_or(f64::INFINITY);
        rows.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
        for (name, Values { limit, unit, values }) in &self.limited {
            rows.push(row_without_peer(name, values, unit, Aim::AtMost(*limit)));
        }
        rows
    }
}

impl Times {
    /// One row for each of Roster's interfaces.
    fn rows(&self, name: &str) -> Vec<Row> {
        let peer = self.milliseconds.iter().find(|(side, _)| side.is_peer());
        let row = |(side, ours): (&Side, &Vec<f64>)| {
            let metric = format!("{}: {name}", side.name());
            let Some((peer, theirs)) = peer else { return row_without_peer(&metric, ours, "ms", Aim::Stated) };
            let speedup = self.speedup.unwrap_or_default();
            let row = Row::in_turns(BENCH, &metric, (ours, "ms"), (peer.name(), theirs), Better::Less, speedup);
            if self.speedup.is_some() { row } else { row.without_aim() }
        };
        self.milliseconds.iter().filter(|(side, _)| !side.is_peer()).map(row).collect()
    }
}

fn row_without_peer(metric: &str, values: &[f64], unit: &'static str, aim: Aim) -> Row {
    let value = median(values.to_vec()).unwrap_or(f64::NAN);
    Row::new(BENCH, metric, (value, unit), None, aim).samples(values.len())
}
