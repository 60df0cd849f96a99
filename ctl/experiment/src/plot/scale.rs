//! Axis scales: maps values to positions and chooses round tick values.

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scale {
    Linear {
        from: f64,
        to: f64,
    },
    Log {
        from: f64,
        to: f64,
    },
    /// A categorical axis with this many categories, numbered from 0.
    Slots(usize),
}

impl Scale {
    /// A linear scale from zero to a round value of at least `highest`, with its ticks.
    pub(crate) fn from_zero(highest: f64) -> (Self, Vec<f64>) {
        let highest = if highest > f64::MIN_POSITIVE { highest } else { 1.0 };
        let step = round_step(highest / 5.0);
        let steps = (highest / step - 1e-9).ceil();
        (Self::Linear { from: 0.0, to: steps * step }, (0..=steps as u32).map(|at| f64::from(at) * step).collect())
    }

    /// A logarithmic scale with round bounds that covers all values, which must be positive.
    pub(crate) fn logarithmic(values: impl Iterator<Item = f64>) -> (Self, Vec<f64>) {
        let (low, high) = values.fold((f64::MAX, 0.0_f64), |(low, high), value| (low.min(value), high.max(value)));
        let (low, high) = if low <= high { (low.max(1.0), high.max(1.0)) } else { (1.0, 10.0) };
        let rounds = |exponent: i32| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(exponent));
        let all: Vec<f64> = (low.log10().floor() as i32..=high.log10().floor() as i32 + 1).flat_map(rounds).collect();
        let first = all.iter().rposition(|round| *round <= low).unwrap_or(0);
        let last = all.iter().position(|round| *round >= high).unwrap_or(all.len() - 1).max(first + 1);
        let mut ticks = all[first..=last].to_vec();
        let scale = Self::Log { from: ticks[0], to: ticks[ticks.len() - 1] };
        if ticks.len() > 7 {
            ticks.retain(|tick| (tick.log10() - tick.log10().round()).abs() < 1e-9);
        } else if ticks.len() < 4 {
            // 15 between 10 and 20, 30 between 20 and 50.
            let between: Vec<f64> = ticks.windows(2).map(|pair| 1.5 * pair[0]).collect();
            ticks.extend(between);
            ticks.sort_by(f64::total_cmp);
        }
        (scale, ticks)
    }

    /// The relative position of a value: 0 at the start of the axis, 1 at its end.
    pub(crate) fn place(self, value: f64) -> f64 {
        match self {
            Self::Linear { from, to } => (value - from) / (to - from),
            Self::Log { from, to } => (value.max(from) / from).ln() / (to / from).ln(),
            Self::Slots(count) => (value + 0.5) / count as f64,
        }
    }
}

/// 1, 2 or 5 times a power of ten.
fn round_step(about: f64) -> f64 {
    let power = 10_f64.powf(about.log10().floor());
    let digit = [1.0, 2.0, 5.0].into_iter().find(|digit| digit * power >= about * 0.999).unwrap_or(10.0);
    digit * power
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round() {
        assert_eq!(Scale::from_zero(3700.0).1, [0.0, 1000.0, 2000.0, 3000.0, 4000.0]);
        assert_eq!(Scale::from_zero(1.1).1, [0.0, 0.5, 1.0, 1.5]);
        assert_eq!(Scale::from_zero(4329.0).1.last(), Some(&5000.0));
        assert_eq!(Scale::from_zero(0.0).1.len(), 6);
        assert_eq!(Scale::logarithmic([3400.0, 61_000.0].into_iter()).1, [2e3, 5e3, 1e4, 2e4, 5e4, 1e5]);
        assert_eq!(Scale::logarithmic([900.0, 20_000_000.0].into_iter()).1, [1e3, 1e4, 1e5, 1e6, 1e7]);
        assert_eq!(Scale::logarithmic([].into_iter()).1, [1.0, 2.0, 5.0, 10.0]);
        assert_eq!(Scale::logarithmic([12_000.0, 21_000.0].into_iter()).1, [1e4, 1.5e4, 2e4, 3e4, 5e4]);
        assert_eq!(Scale::logarithmic([5000.0].into_iter()).1, [5e3, 7.5e3, 1e4]);
    }

    #[test]
    fn places() {
        assert_eq!(Scale::Linear { from: 0.0, to: 8.0 }.place(2.0), 0.25);
        let log = Scale::Log { from: 1.0, to: 100.0 };
        assert_eq!((log.place(10.0), log.place(0.0)), (0.5, 0.0));
        assert_eq!(Scale::Slots(2).place(1.0), 0.75);
    }
}
