//! Groups runs for comparison: one series per combination of the other varied parameters, ordered by the number of
//! replicas or, if that does not vary, of nodes.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Experiment, Kind, Varied,
    number::{counted, rate},
    run_stats::RunStats,
    statistics::{Interval, Median, Ratio, median, ratio},
};

#[derive(Debug)]
pub(crate) struct Grid<'a> {
    pub(crate) axis: Option<Scaled<'a>>,
    pub(crate) series: Vec<Series<'a>>,
}

/// What is counted along the horizontal axis.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scaled<'a> {
    /// Of this service.
    Replicas(&'a str),
    Nodes,
}

impl Scaled<'_> {
    /// `replica`, `node`
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Replicas(_) => "replica",
            Self::Nodes => "node",
        }
    }

    /// ` of web`, to follow a number of units.
    pub(crate) fn of(self) -> String {
        match self {
            Self::Replicas(service) => format!(" of {service}"),
            Self::Nodes => String::new(),
        }
    }

    /// `replicas of web`, `nodes`
    pub(crate) fn title(self) -> String {
        format!("{}s{}", self.unit(), self.of())
    }

    /// All counts that the experiment asks for, in ascending order.
    pub(crate) fn counts(self, experiment: &Experiment) -> Vec<u32> {
        let is_it = |varied: &&Varied| match self {
            Self::Replicas(service) => varied.is_replicas && varied.name == service,
            Self::Nodes => varied.is_nodes,
        };
        let values = experiment.vary.iter().filter(is_it).flat_map(|varied| &varied.values);
        values.filter_map(|value| value.parse().ok()).collect::<BTreeSet<u32>>().into_iter().collect()
    }

    /// `web × 4`, `4 nodes`
    pub(crate) fn short(self, count: u32) -> String {
        match self {
            Self::Replicas(service) => format!("{service} × {count}"),
            Self::Nodes => counted(count, "node"),
        }
    }
}

/// One combination of the varied parameters other than the axis.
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
    /// The number of replicas or nodes. `None` if there is no axis.
    pub(crate) count: Option<u32>,
    pub(crate) runs: Vec<&'a RunStats>,
}

impl<'a> Grid<'a> {
    pub(crate) fn new(experiment: &'a Experiment, runs: &'a [RunStats]) -> Self {
        let vary = &experiment.vary;
        let first =
            |is_it: fn(&Varied) -> bool| vary.iter().position(|varied| is_it(varied) && varied.values.len() > 1);
        let axis = first(|varied| varied.is_replicas).or_else(|| first(|varied| varied.is_nodes));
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
            let places = places.into_iter().map(|(count, runs)| CellRuns { count, runs }).collect();
            Series { key, name, places }
        });
        let scaled = |at: usize| if vary[at].is_nodes { Scaled::Nodes } else { Scaled::Replicas(&vary[at].name) };
        Self { axis: axis.map(scaled), series: series.collect() }
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = (&Series<'a>, &CellRuns<'a>)> {
        self.series.iter().flat_map(|series| series.places.iter().map(move |place| (series, place)))
    }

    /// `web × 4, shop:2`
    pub(crate) fn name(&self, series: &Series, place: &CellRuns) -> String {
        let replicas = self.axis.zip(place.count).map(|(axis, count)| axis.short(count));
        let series = Some(series.name.clone()).filter(|name| !name.is_empty());
        let parts: Vec<String> = replicas.into_iter().chain(series).collect();
        if parts.is_empty() { "the stack".to_owned() } else { parts.join(", ") }
    }

    /// ` with web × 4, shop:2`, or an empty string if nothing varies.
    pub(crate) fn with(&self, series: &Series, place: &CellRuns) -> String {
        let nothing = place.count.is_none() && series.name.is_empty();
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

    /// For each valid run, the next higher rate, which missed the limit. The true capacity lies between the two. `None`
    /// if a run has no such rate.
    fn missed(&self) -> Option<Vec<f64>> {
        let next = |run: &RunStats| run.missed().or((!run.is_lower_bound()).then(|| run.capacity.unwrap_or(0.0)));
        self.trusted().map(next).collect()
    }

    /// Whether the median is only a lower bound, because a run at or below it is.
    pub(crate) fn is_lower_bound(&self) -> bool {
        let mut capacities = self.capacities();
        capacities.sort_by(f64::total_cmp);
        let Some(middle) = capacities.get(capacities.len() / 2) else { return false };
        self.trusted().any(|run| run.is_lower_bound() && run.capacity.unwrap_or(0.0) <= *middle)
    }

    /// `2,310`, `at least 57`
    pub(crate) fn capacity_text(&self) -> Option<String> {
        let at_least = if self.is_lower_bound() { "at least " } else { "" };
        Some(format!("{at_least}{}", rate(self.capacity()?.value)))
    }

    /// The valid capacity runs.
    pub(crate) fn trusted(&self) -> impl Iterator<Item = &RunStats> {
        let runs = self.runs.iter().copied();
        runs.filter(|run| run.kind == Kind::Capacity && run.doubts.is_empty())
    }

    pub(crate) fn capacity(&self) -> Option<Median> {
        let held = median(&self.capacities())?;
        let interval = held.interval.zip(self.missed().and_then(|missed| median(&missed)?.interval));
        Some(Median { interval: interval.map(|(held, missed)| Interval { low: held.low, high: missed.high }), ..held })
    }

    /// The ratio of this cell's capacity to `other`'s. Lower bounds have none.
    pub(crate) fn ratio(&self, other: &CellRuns) -> Option<Ratio> {
        if self.is_lower_bound() || other.is_lower_bound() {
            return None;
        }
        let held = ratio(&self.capacities(), &other.capacities())?;
        let least = other.missed().and_then(|missed| ratio(&self.capacities(), &missed)?.interval);
        let most = self.missed().and_then(|missed| ratio(&missed, &other.capacities())?.interval);
        let interval = least.zip(most).map(|(least, most)| Interval { low: least.low, high: most.high });
        Some(Ratio { interval, ..held })
    }
}

/// `shop:2`, or `IMAGE shop:2, db × 3` if several parameters vary.
fn name(vary: &[Varied], others: &[usize], cell: &[String]) -> String {
    let of = |at: &usize| match (&vary[*at], others.len()) {
        (Varied { is_replicas: true, name, .. }, _) => format!("{name} × {}", cell[*at]),
        (Varied { is_nodes: true, .. }, _) => {
            cell[*at].parse().map_or_else(|_| cell[*at].clone(), |count: u32| counted(count, "node"))
        }
        // A number alone would not say what it is.
        (_, 1) if cell[*at].starts_with(|c: char| !c.is_ascii_digit()) => cell[*at].clone(),
        (Varied { name, .. }, _) => format!("{name} {}", cell[*at]),
    };
    others.iter().map(of).collect::<Vec<_>>().join(", ")
}
