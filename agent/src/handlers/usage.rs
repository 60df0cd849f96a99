//! Cumulative resource usage of the host and selected containers, which the controller compares from second to second.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use roster_agent_containers::linux::{LinuxRuntime, Seen};
use roster_model::id::TaskId;
use roster_proto::wire::{self, autoscale::Measure, task_figure::Figure};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;

use super::{stats, top::Units};

const KIB: u64 = 1024;

pub(super) async fn tell(runtime: &LinuxRuntime, measure: &wire::Measure) -> wire::Figures {
    let asked = measure.tasks.iter().filter_map(|task| Some((TaskId::new(task.task.as_str()).ok()?, task.measure())));
    let asked: BTreeMap<TaskId, Measure> = asked.collect();
    let counted: BTreeSet<TaskId> =
        asked.iter().filter(|(_, measure)| **measure == Measure::Requests).map(|(task, _)| task.clone()).collect();
    let requests = runtime.count_requests(&counted).await;
    let requests = requests.map_err(|error| format!("requests cannot be counted: {}", Chain(&error)));
    // A task that is not running has no measurement, which is not an error.
    let seen = asked.into_iter().filter_map(|(task, measure)| Some((runtime.see(&task).ok()??, measure)));
    let seen: Vec<(Seen, Measure)> = seen.collect();
    let looked = tokio::task::spawn_blocking(move || {
        let figure = |(seen, measure): &(Seen, Measure)| {
            let figure = match measure {
                Measure::Requests => match &requests {
                    Ok(counts) => counts.get(&seen.task).copied().map(Figure::Value),
                    Err(error) => Some(Figure::Missing(error.clone())),
                },
                measure => Some(used(seen, *measure)),
            };
            figure.map(|figure| wire::TaskFigure { task: seen.task.to_string(), figure: Some(figure) })
        };
        let tasks = seen.iter().filter_map(figure).collect();
        let at = u64::try_from(BootTime::now().0.as_micros()).unwrap_or(u64::MAX);
        wire::Figures { at, cpu: busy(), memory: taken(), tasks }
    });
    looked.await.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}

fn used(seen: &Seen, measure: Measure) -> Figure {
    let (value, missing) = match measure {
        Measure::Cpu => (stats::cpu_time(seen).ok(), "its processes cannot be read"),
        Measure::Memory => (stats::used(&seen.cgroup.stats()), "this host's kernel does not count containers' memory"),
        Measure::Pressure => {
            let waited = seen.cgroup.stats().cpu.psi.map(|psi| psi.some.total);
            (
                waited,
                "this host's kernel does not report CPU pressure (PSI): boot it with psi=1 and cgroup v2, or measure cpu",
            )
        }
        Measure::Requests | Measure::Unspecified => (None, "this agent does not support this metric: update it"),
    };
    value.map_or_else(|| Figure::Missing(missing.to_owned()), Figure::Value)
}

/// Busy time of all CPUs in nanoseconds, from proc_stat(5).
fn busy() -> Option<u64> {
    busy_in(&fs::read_to_string("/proc/stat").ok()?)
}

fn busy_in(stat: &str) -> Option<u64> {
    let times = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let times: Vec<u64> = times.split_whitespace().map_while(|time| time.parse().ok()).collect();
    // Guest time is included in user time; the fourth and fifth fields (idle, iowait) are not busy.
    let [user, nice, system, _, _, interrupts, soft_interrupts, ..] = times[..] else { return None };
    let ticks = [user, nice, system, interrupts, soft_interrupts].into_iter().fold(0, u64::saturating_add);
    Some(Units::of_host().micros(ticks).saturating_mul(1000))
}

/// Bytes of memory in use that cannot be reclaimed, from proc_meminfo(5).
fn taken() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let number = |key: &str| -> Option<u64> {
        text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
    };
    Some(number("MemTotal:")?.saturating_sub(number("MemAvailable:")?).saturating_mul(KIB))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_busy() {
        let ticks = Units::of_host().micros(1) * 1000;
        let stat = "cpu  10 1 5 900 70 2 3 50 8 0\ncpu0 1 1 1 1 1 1 1 0 0 0\nctxt 5\n";
        assert_eq!(busy_in(stat), Some(21 * ticks));
        assert_eq!(busy_in("cpu  10 1\n"), None);
        assert!(busy().is_some_and(|busy| busy > 0) && taken().is_some_and(|taken| taken > 0));
    }
}
