//! Turns counters into samples, and combines samples. Pure.

use roster_proto::wire::{Usage, UsagePoint};

const MICROS_PER_SECOND: u128 = 1_000_000;

/// The usage from one reading of the counters to the next. A counter that `before` lacks was zero.
pub(crate) fn between(before: &Usage, now: &Usage) -> UsagePoint {
    let elapsed = u128::from(now.at.saturating_sub(before.at).max(1));
    let per_second = |counter: fn(&Usage) -> Option<u64>| {
        let growth = counter(now)?.saturating_sub(counter(before).unwrap_or(0));
        u64::try_from(u128::from(growth) * MICROS_PER_SECOND / elapsed).ok()
    };
    UsagePoint {
        at: 0,
        // A millisecond per second is a thousandth of a CPU.
        cpu: per_second(|it| it.cpu).map(|nanos| nanos / 1_000_000),
        cpu_peak: None,
        memory: now.memory,
        memory_limit: Some(now.memory_limit),
        received: per_second(|it| Some(it.network?.r#in)),
        sent: per_second(|it| Some(it.network?.out)),
        read: per_second(|it| Some(it.block?.r#in)),
        written: per_second(|it| Some(it.block?.out)),
        files: now.files.map(|files| files.used),
        files_limit: now.files.map(|files| files.limit),
    }
}

/// The values that are averaged over time.
fn means(point: &mut UsagePoint) -> [&mut Option<u64>; 5] {
    [&mut point.cpu, &mut point.received, &mut point.sent, &mut point.read, &mut point.written]
}

/// The values of which the highest is kept.
fn peaks(point: &mut UsagePoint) -> [&mut Option<u64>; 5] {
    [&mut point.cpu_peak, &mut point.memory, &mut point.memory_limit, &mut point.files, &mut point.files_limit]
}

fn sum(totals: [&mut Option<u64>; 5], values: [&mut Option<u64>; 5]) {
    for (total, value) in totals.into_iter().zip(values) {
        *total = value.map(|value| value.saturating_add(total.unwrap_or(0))).or(*total);
    }
}

/// Adds the usage of another container at the same time. Limits are not added.
pub(crate) fn add(total: &mut UsagePoint, other: &UsagePoint) {
    let mut other = UsagePoint { memory_limit: None, files_limit: None, ..*other };
    sum(means(total), means(&mut other));
    sum(peaks(total), peaks(&mut other));
}

/// Consecutive samples.
#[derive(Debug, Default)]
pub(super) struct Summary {
    total: UsagePoint,
    count: u64,
}

impl Summary {
    pub(super) fn include(&mut self, sample: &UsagePoint) {
        let mut sample = UsagePoint { cpu_peak: sample.cpu, ..*sample };
        sum(means(&mut self.total), means(&mut sample));
        for (peak, value) in peaks(&mut self.total).into_iter().zip(peaks(&mut sample)) {
            *peak = (*peak).max(*value);
        }
        self.count += 1;
    }

    pub(super) fn point(mut self, at: u64) -> UsagePoint {
        means(&mut self.total).into_iter().flatten().for_each(|total| *total /= self.count.max(1));
        UsagePoint { at, ..self.total }
    }
}
