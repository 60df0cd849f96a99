//! The current and past values of services' metrics, for display. Kept in memory only, so a new leader starts empty.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::RangeInclusive,
};

use parking_lot::Mutex;
use roster_model::{id::ServiceId, time::Timestamp};
use roster_proto::wire::{self, metric_series::Kind};

const SECOND: u64 = 1_000_000;
/// The step in microseconds and the number of points of each resolution: 20 minutes, and a day.
const RESOLUTIONS: [(u64, usize); 2] = [(SECOND, 1200), (60 * SECOND, 1440)];
/// About the width of a chart in pixels.
const MAX_POINTS: u64 = 400;

/// A service's values at one time, or why they are missing.
#[derive(Debug, Default)]
pub(super) struct Reading {
    pub(super) values: BTreeMap<(Kind, String), Result<f64, String>>,
    pub(super) warnings: Vec<String>,
}

#[derive(Debug, Default)]
pub struct MetricHistory(Mutex<BTreeMap<ServiceId, ServiceHistory>>);

#[derive(Debug, Default)]
struct ServiceHistory {
    latest: Reading,
    series: BTreeMap<(Kind, String), Series>,
}

/// For each of [`RESOLUTIONS`], the start and the highest value of each step, oldest first.
#[derive(Debug, Default)]
struct Series([VecDeque<(u64, f64)>; 2]);

impl MetricHistory {
    /// Forgets the services and series that have no reading.
    pub(super) fn record(&self, at: Timestamp, readings: BTreeMap<ServiceId, Reading>) {
        let mut services = self.0.lock();
        services.retain(|id, _| readings.contains_key(id));
        for (id, reading) in readings {
            let history = services.entry(id).or_default();
            history.series.retain(|key, _| reading.values.contains_key(key));
            for (key, value) in &reading.values {
                if let Ok(value) = value {
                    history.series.entry(key.clone()).or_default().push(at.0, *value);
                }
            }
            history.latest = reading;
        }
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// The current values, and the points in `range`.
    pub(crate) fn read(
        &self,
        service: &ServiceId,
        range: Option<&RangeInclusive<u64>>,
    ) -> Option<wire::ServiceMetrics> {
        let services = self.0.lock();
        let history = services.get(service)?;
        let mut series = Vec::new();
        for (key, value) in &history.latest.values {
            let (step, points) =
                history.series.get(key).zip(range).map(|(series, range)| series.points(range)).unwrap_or_default();
            let (value, error) = (value.clone().ok(), value.clone().err());
            series.push(wire::MetricSeries { kind: key.0.into(), name: key.1.clone(), value, error, points, step });
        }
        Some(wire::ServiceMetrics { service: service.to_string(), series, warnings: history.latest.warnings.clone() })
    }
}

impl Series {
    fn push(&mut self, at: u64, value: f64) {
        for (points, (step, capacity)) in self.0.iter_mut().zip(RESOLUTIONS) {
            let start = at / step * step;
            // The clock may have been set back.
            points.truncate(points.partition_point(|(at, _)| *at <= start));
            match points.back_mut() {
                Some((last, highest)) if *last == start => *highest = highest.max(value),
                _ => points.push_back((start, value)),
            }
            if points.len() > capacity {
                points.pop_front();
            }
        }
    }

    /// The step and the points, from the finest resolution that covers the range.
    fn points(&self, range: &RangeInclusive<u64>) -> (u64, BTreeMap<u64, f64>) {
        let is_covered = self.0[0].len() < RESOLUTIONS[0].1 || self.0[0][0].0 <= *range.start();
        let level = usize::from(!is_covered);
        let selected = Vec::from_iter(self.0[level].iter().filter(|(at, _)| range.contains(at)));
        let span = selected.first().zip(selected.last()).map_or(0, |(first, last)| last.0 - first.0);
        let step = (span / MAX_POINTS).max(1).next_multiple_of(RESOLUTIONS[level].0);
        let mut points = BTreeMap::new();
        for &(at, value) in selected {
            let highest = points.entry(at / step * step).or_insert(value);
            *highest = value.max(*highest);
        }
        (step, points)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_kept_with_its_peaks() {
        let mut series = Series::default();
        for second in 0..100_000 {
            series.push(second * SECOND, if second == 50_001 { 9.0 } else { 1.0 });
        }
        let (step, day) = series.points(&(0..=u64::MAX));
        assert_eq!((step / SECOND, day.len()), (240, 361));
        assert_eq!(day.values().filter(|value| **value == 9.0).count(), 1);
        assert_eq!(series.points(&(99_900 * SECOND..=u64::MAX)).1.len(), 100);

        series.push(SECOND, 2.0);
        assert_eq!(series.points(&(0..=u64::MAX)).1, [(SECOND, 2.0)].into());
    }
}
