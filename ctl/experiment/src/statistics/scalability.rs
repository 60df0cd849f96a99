//! The Universal Scalability Law: the throughput of N replicas under contention and coherency costs.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{Interval, sorted};

const BOOTSTRAP_SAMPLES: usize = 500;
/// Minimum runs per replica count for a confidence band. With fewer, the bootstrap samples are too similar.
const MIN_RUNS: usize = 5;
/// The relative error up to which Amdahl's law describes a point.
const AMDAHL_TOLERANCE: f64 = 0.05;

/// C(N) = λN / (1 + σ(N−1) + κN(N−1))
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Law {
    /// λ: the throughput of one replica.
    pub one: f64,
    /// σ: the serial fraction of the work, which only one replica can do at a time.
    pub contention: f64,
    /// κ: the coordination cost per pair of replicas.
    pub coherency: f64,
}

/// The fitted law and its bootstrap confidence band.
#[derive(Clone, Debug, PartialEq)]
pub struct Fit {
    pub law: Law,
    /// One interval per requested replica count; empty if there are too few runs. With 6 runs per replica count, it
    /// contains the true law in about 9 of 10 cases.
    pub band: Vec<Interval>,
}

impl Law {
    pub fn at(&self, replicas: f64) -> f64 {
        let others = replicas - 1.0;
        self.one * replicas / (1.0 + self.contention * others + self.coherency * replicas * others)
    }

    /// Fits (replicas, throughput) points. Returns `None` for fewer than three distinct replica counts, where three
    /// unknowns would fit anything.
    pub fn fit(points: &[(f64, f64)]) -> Option<Self> {
        let points: Vec<(f64, f64)> = points.iter().copied().filter(|(_, carried)| *carried > 0.0).collect();
        let mut counts: Vec<u64> = points.iter().map(|(replicas, _)| replicas.to_bits()).collect();
        counts.sort_unstable();
        counts.dedup();
        if counts.len() < 3 {
            return None;
        }
        // N/X = 1/λ + σ/λ (N−1) + κ/λ N(N−1) is linear. Non-negative least squares: fit each subset of the terms, and
        // take the best fit that has no negative coefficient.
        let best = [&[0, 1, 2][..], &[0, 1], &[0, 2], &[0]]
            .into_iter()
            .filter_map(|columns| least_squares(&points, columns))
            .filter(|(coefficients, _)| coefficients[0] > 0.0 && coefficients.iter().all(|c| *c >= 0.0))
            .min_by(|(_, left), (_, right)| left.total_cmp(right))?;
        let [base, contention, coherency] = best.0;
        Some(Self { one: 1.0 / base, contention: contention / base, coherency: coherency / base })
    }
}

/// Amdahl's serial fraction, from one (workers, speed-up) point per count. `None` unless the law describes the points.
pub fn serial_fraction(points: &[(f64, f64)]) -> Option<f64> {
    // Amdahl's law is the case κ = 0. It has two parameters, so it would pass through any two points.
    let ([base, serial, _], _) = least_squares(points, &[0, 1]).filter(|_| points.len() > 2)?;
    let law = Law { one: 1.0 / base, contention: serial / base, coherency: 0.0 };
    let is_close = |&(workers, speedup): &(f64, f64)| {
        workers >= 1.0 && (law.at(workers) / speedup - 1.0).abs() <= AMDAHL_TOLERANCE
    };
    ((0.0..=1.0).contains(&law.contention) && points.iter().all(is_close)).then_some(law.contention)
}

impl Fit {
    /// The same seed gives the same band.
    pub fn new(points: &[(f64, f64)], at: &[f64], seed: u64) -> Option<Self> {
        let law = Law::fit(points)?;
        let mut runs: BTreeMap<u64, Vec<(f64, f64)>> = BTreeMap::new();
        for point in points {
            runs.entry(point.0.to_bits()).or_default().push(*point);
        }
        if runs.values().any(|runs| runs.len() < MIN_RUNS) {
            return Some(Self { law, band: Vec::new() });
        }
        let mut random = StdRng::seed_from_u64(seed);
        let laws: Vec<Law> = (0..BOOTSTRAP_SAMPLES)
            .filter_map(|_| {
                // Draw as many runs for each replica count as were measured.
                let again: Vec<(f64, f64)> = runs
                    .values()
                    .flat_map(|runs| runs.iter().map(|_| runs[random.random_range(0..runs.len())]).collect::<Vec<_>>())
                    .collect();
                Law::fit(&again)
            })
            .collect();
        let band = at.iter().map(|replicas| {
            let carried = sorted(&laws.iter().map(|law| law.at(*replicas)).collect::<Vec<_>>());
            let left_out = carried.len() / 40;
            Interval { low: carried[left_out], high: carried[carried.len() - 1 - left_out] }
        });
        Some(Self { law, band: band.collect() })
    }
}

/// Returns the coefficients (zero for omitted columns) and the residual sum of squares.
fn least_squares(points: &[(f64, f64)], columns: &[usize]) -> Option<([f64; 3], f64)> {
    // Runs scatter in proportion to their throughput, so minimize the relative error.
    let rows: Vec<[f64; 3]> = points
        .iter()
        .map(|(replicas, carried)| {
            let weight = carried / replicas;
            [weight, weight * (replicas - 1.0), weight * replicas * (replicas - 1.0)]
        })
        .collect();
    let size = columns.len();
    let mut normal = vec![vec![0.0; size + 1]; size];
    for row in &rows {
        for (i, a) in columns.iter().enumerate() {
            for (j, b) in columns.iter().enumerate() {
                normal[i][j] += row[*a] * row[*b];
            }
            normal[i][size] += row[*a];
        }
    }
    let solved = solve(normal)?;
    let mut coefficients = [0.0; 3];
    for (column, value) in columns.iter().zip(solved) {
        coefficients[*column] = value;
    }
    let error = |row: &[f64; 3]| (row.iter().zip(&coefficients).map(|(x, c)| x * c).sum::<f64>() - 1.0).powi(2);
    Some((coefficients, rows.iter().map(error).sum()))
}

/// Gauss-Jordan elimination; the last column is the right-hand side. `None` if there is no unique solution.
fn solve(mut rows: Vec<Vec<f64>>) -> Option<Vec<f64>> {
    let size = rows.len();
    for column in 0..size {
        let pivot = (column..size).max_by(|a, b| rows[*a][column].abs().total_cmp(&rows[*b][column].abs()))?;
        rows.swap(column, pivot);
        let head = rows[column].clone();
        if head[column].abs() < f64::EPSILON * head.iter().map(|value| value.abs()).sum::<f64>() {
            return None;
        }
        for (_, row) in rows.iter_mut().enumerate().filter(|(at, _)| *at != column) {
            let factor = row[column] / head[column];
            for (value, of_head) in row.iter_mut().zip(&head) {
                *value -= factor * of_head;
            }
        }
    }
    Some(rows.iter().enumerate().map(|(at, row)| row[size] / row[at]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE: Law = Law { one: 700.0, contention: 0.05, coherency: 0.002 };

    #[test]
    fn finds_the_law_that_made_the_points() {
        let points: Vec<(f64, f64)> = [1.0, 2.0, 4.0, 8.0, 16.0].map(|n| (n, TRUE.at(n))).into();
        let law = Law::fit(&points).unwrap();
        assert!((law.one - 700.0).abs() < 1e-6 && (law.contention - 0.05).abs() < 1e-9, "{law:?}");
        assert!((law.coherency - 0.002).abs() < 1e-9, "{law:?}");
        assert_eq!(Law::fit(&points[..2]), None);
    }

    #[test]
    fn no_coefficient_is_negative() {
        // Superlinear scaling: twice the replicas give more than twice the throughput.
        let law = Law::fit(&[(1.0, 100.0), (2.0, 210.0), (4.0, 450.0)]).unwrap();
        assert_eq!((law.contention, law.coherency), (0.0, 0.0));
        assert!((100.0..113.0).contains(&law.one), "{law:?}");
    }

    #[test]
    fn the_band_holds_the_law_and_repeats() {
        let mut random = StdRng::seed_from_u64(4);
        let mut measured = || -> Vec<(f64, f64)> {
            let runs = [1.0, 2.0, 4.0, 8.0].into_iter().flat_map(|replicas| [replicas; 6]);
            runs.map(|replicas| (replicas, TRUE.at(replicas) * (0.95 + 0.1 * random.random::<f64>()))).collect()
        };
        let held = (0..30).filter(|seed| {
            let band = Fit::new(&measured(), &[8.0], *seed).unwrap().band[0];
            assert!(band.high < 1.15 * band.low, "{band:?}");
            band.low < TRUE.at(8.0) && TRUE.at(8.0) < band.high
        });
        let held = held.count();
        assert!(held >= 24, "{held} of 30");

        let points = measured();
        assert_eq!(Fit::new(&points, &[1.0, 3.0], 9), Fit::new(&points, &[1.0, 3.0], 9));
        assert_eq!(Fit::new(&points[..16], &[1.0], 9).unwrap().band, [], "too few runs with 4 replicas");
    }
}
