//! Groups runs for comparison: one series per combination of the other varied parameters, ordered by replica count.

use std::collections::BTreeMap;

use crate::{
    Experiment, Kind, Varied,
    run_stats::RunStats,
    statistics::{Interval, Median, Ratio, median, ratio},
};

#[derive(Debug)]
pub(crate) struct Grid<'a> {
    /// The service whose replica count varies, if any.
    pub(crate) service: Option<&'a str>,
    pub(crate) series: Vec<Series<'a>>,
}

/// One combination of the varied parameters other than the replica count.
#[derive(Debug)]
pub(crate) struct Series<'a> {
    /// For each of those parameters, the index of its value in the experiment's list.
    key: Vec<usize>,
    /// Empty if there is only one series.
    pub(crate) name: String,
    pub(crate) places: Vec<CellRuns<'a>>,
}

/// All runs of one cell.
#[derive(Debug)]
pub(crate) struct CellRuns<'a> {
    /// `None` if no replica count varies.
    pub(crate) replicas: Option<u32>,
    pub(crate) runs: Vec<&'a RunStats>,
}

impl<'a> Grid<'a> {
    pub(crate) fn new(experiment: &'a Experiment, runs: &'a [RunStats]) -> Self {
        let vary = &experiment.vary;
        let axis = vary.iter().position(|varied| varied.is_replicas && varied.values.len() > 1);
        let others: Vec<usize> = (0..vary.len()).filter(|at| Some(*at) != axis && vary[*at].values.len() > 1).collect();
        let mut sorted: BTreeMap<Vec<usize>, BTreeMap<Option<u32>, Vec<&RunStats>>> = BTreeMap::new();
        for run in runs {
            let place = |at: &usize| vary[*at].values.iter().position(|value| *value == run.cell[*at]);
            // Runs with an unknown value sort last.
            let key = others.iter().map(|at| place(at).unwrap_or(usize::MAX)).collect();
            let replicas = axis.and_then(|at| run.cell[at].parse().ok());
            sorted.entry(key).or_default().entry(replicas).or_default().push(run);
        }
        let series = sorted.into_iter().map(|(key, places)| {
            let first = places.values().flatten().next();
            let name = first.map(|run| name(vary, &others, &run.cell)).unwrap_or_default();
            let places = places.into_iter().map(|(replicas, runs)| CellRuns { replicas, runs }).collect();
            Series { key, name, places }
        });
        Self { service: axis.map(|at| vary[at].name.as_str()), series: series.collect() }
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = (&Series<'a>, &CellRuns<'a>)> {
        self.series.iter().flat_map(|series| series.places.iter().map(move |place| (series, place)))
    }

    /// `web × 4, shop:2`
    pub(crate) fn name(&self, series: &Series, place: &CellRuns) -> String {
        let replicas = self.service.zip(place.replicas).map(|(service, count)| format!("{service} × {count}"));
        let series = Some(series.name.clone()).filter(|name| !name.is_empty());
        let parts: Vec<String> = replicas.into_iter().chain(series).collect();
        if parts.is_empty() { "the stack".to_owned() } else { parts.join(", ") }
    }

    /// ` with web × 4, shop:2`, or an empty string if nothing varies.
    pub(crate) fn with(&self, series: &Series, place: &CellRuns) -> String {
        let nothing = place.replicas.is_none() && series.name.is_empty();
        if nothing { String::new() } else { format!(" with {}", self.name(series, place)) }
    }

    /// Pairs of series that differ in exactly one parameter, as (parameter index, series, baseline). The baseline has
    /// the parameter's first value.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (usize, &Series<'a>, &Series<'a>)> {
        self.series.iter().flat_map(move |series| {
            (0..series.key.len()).filter(|at| series.key[*at] > 0).filter_map(move |at| {
                let mut base = series.key.clone();
                base[at] = 0;
                Some((at, series, self.series.iter().find(|other| other.key == base)?))
            })
        })
    }
}

impl CellRuns<'_> {
    /// The capacities of the valid runs. A run that met the limit at no rate counts as 0.
    pub(crate) fn capacities(&self) -> Vec<f64> {
        self.trusted().map(|run| run.capacity.unwrap_or(0.0)).collect()
    }

    /// For each valid run, the next higher rate, which missed the limit. The true capacity lies between the two.
    fn missed(&self) -> Vec<f64> {
        let next = |run: &RunStats| {
            let capacity = run.capacity.unwrap_or(0.0);
            let above = run.steps.iter().map(|step| step.rate).filter(|rate| *rate > capacity);
            above.min_by(f64::total_cmp).unwrap_or(capacity)
        };
        self.trusted().map(next).collect()
    }

    fn trusted(&self) -> impl Iterator<Item = &RunStats> {
        let runs = self.runs.iter().copied();
        runs.filter(|run| run.kind == Kind::Capacity && run.doubts.is_empty())
    }

    pub(crate) fn capacity(&self) -> Option<Median> {
        let held = median(&self.capacities())?;
        let interval = held.interval.zip(median(&self.missed())?.interval);
        Some(Median { interval: interval.map(|(held, missed)| Interval { low: held.low, high: missed.high }), ..held })
    }

    /// The ratio of this cell's capacity to `other`'s.
    pub(crate) fn ratio(&self, other: &CellRuns) -> Option<Ratio> {
        let held = ratio(&self.capacities(), &other.capacities())?;
        let least = ratio(&self.capacities(), &other.missed())?.interval;
        let most = ratio(&self.missed(), &other.capacities())?.interval;
        let interval = least.zip(most).map(|(least, most)| Interval { low: least.low, high: most.high });
        Some(Ratio { interval, ..held })
    }
}

/// `shop:2`, or `IMAGE shop:2, db × 3` if several parameters vary.
fn name(vary: &[Varied], others: &[usize], cell: &[String]) -> String {
    let of = |at: &usize| match (&vary[*at], others.len()) {
        (Varied { is_replicas: true, name, .. }, _) => format!("{name} × {}", cell[*at]),
        (_, 1) => cell[*at].clone(),
        (Varied { name, .. }, _) => format!("{name} {}", cell[*at]),
    };
    others.iter().map(of).collect::<Vec<_>>().join(", ")
}
