//! The periodic work that keeps the node's history: sampling resource usage, and deleting old logs.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use roster_agent_containers::linux::{LinuxRuntime, logs::Retention};
use roster_model::{assignment::AssignmentSet, collect::CollectBTree, id::TaskId, time::Timestamp};
use roster_proto::wire::{self, container_answer::Answer};
use roster_shim::clock;
use roster_util::task::blocking;
use tokio::{sync::watch, time::sleep};
use tracing::warn;

use super::{blocking_io, host, stats};
use crate::{
    reconcile::DesiredState,
    session::Failure,
    usage_history::{self, Writer, rates},
};

/// Logs are pruned this long after a container's removal, so that many removals share one scan.
const PRUNE_DELAY: Duration = Duration::from_secs(2);
/// Logs also expire while no container is removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug)]
pub struct History {
    pub data_dir: PathBuf,
    pub log_retention: Retention,
    /// `None`: no samples are taken.
    pub usage_interval: Option<Duration>,
}

impl History {
    pub(super) async fn keep(&self, runtime: &Arc<LinuxRuntime>, wanted: watch::Receiver<DesiredState>) -> Infallible {
        let set = wanted.borrow().set.clone().unwrap_or_default();
        let index = runtime.log_index();
        let adopt = move || set.tasks.values().map(|assignment| index.adopt(assignment)).fold(Ok(()), Result::and);
        if let Err(failure) = blocking_io("label the logs of adopted containers", adopt).await {
            warn!(?failure);
        }
        tokio::select! {
            never = self.prune_logs(runtime) => never,
            never = self.sample_usage(runtime, wanted) => never,
        }
    }

    async fn prune_logs(&self, runtime: &LinuxRuntime) -> Infallible {
        let (began, interval) =
            (Instant::now(), self.log_retention.age.map_or(PRUNE_INTERVAL, |it| it.min(PRUNE_INTERVAL)));
        loop {
            sleep(PRUNE_DELAY).await;
            // After a boot, the clock may be far ahead until it is synchronised.
            let age = self.log_retention.age.filter(|_| began.elapsed() >= interval);
            let (index, retention) = (runtime.log_index(), Retention { age, ..self.log_retention });
            if let Err(failure) = blocking_io("delete old logs", move || index.prune(retention, clock::now())).await {
                warn!(?failure);
            }
            _ = tokio::time::timeout(interval, runtime.log_index().container_removed()).await;
        }
    }

    async fn sample_usage(&self, runtime: &Arc<LinuxRuntime>, wanted: watch::Receiver<DesiredState>) -> Infallible {
        let Some(interval) = self.usage_interval else { std::future::pending().await };
        let period = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
        let (mut writer, mut sampler, mut had_failed) = (Writer::new(self.usage_dir()), Sampler::default(), false);
        // All nodes sample at multiples of the interval, so that their samples can be added up.
        let mut at = clock::now();
        loop {
            let (runtime, data_dir) = (runtime.clone(), self.data_dir.clone());
            let set = wanted.borrow().set.clone().unwrap_or_default();
            let work = blocking(move || {
                let written = sampler.sample(&runtime, &data_dir, &set).map_or(Ok(()), |it| writer.append(at, it));
                (writer, sampler, written)
            });
            let written;
            (writer, sampler, written) = work.await;
            if let Some(error) = written.as_ref().err().filter(|_| !had_failed) {
                warn!("cannot store a sample of resource usage: {error}; trying again at each interval");
            }
            had_failed = written.is_err();
            // The margin keeps a timer that fires early from repeating a sample.
            let now = clock::now();
            let next = Timestamp((now.0 + period / 10) / period * period + period);
            sleep(next.since(now)).await;
            // The clock may have been set in the meantime.
            at = Timestamp((clock::now().0 + period / 2) / period * period);
        }
    }

    pub(super) async fn read_usage(&self, query: wire::ReadUsage) -> Result<Vec<Answer>, Failure> {
        let Some(interval) = self.usage_interval else {
            return Err(Failure::Precondition("it takes no samples, because ROSTER_USAGE_INTERVAL is none".to_owned()));
        };
        let directory = self.usage_dir();
        let series = blocking_io("read the usage history", move || usage_history::read(&directory, &query, interval));
        Ok(series.await?.into_iter().map(Answer::Series).collect())
    }

    fn usage_dir(&self) -> PathBuf {
        self.data_dir.join("history/usage")
    }
}

/// The counters at the previous sample.
#[derive(Debug, Default)]
struct Sampler {
    host: Option<wire::Usage>,
    tasks: BTreeMap<TaskId, wire::Usage>,
}

impl Sampler {
    /// The usage since the previous call, by the name of the series. The first call only reads the counters.
    fn sample(
        &mut self,
        runtime: &LinuxRuntime,
        data_dir: &Path,
        set: &AssignmentSet,
    ) -> Option<BTreeMap<String, wire::UsagePoint>> {
        let host = host::counters(data_dir)?;
        let measure = |task: &TaskId| stats::read_usage(&runtime.find_running(task).ok()??, host.host).ok();
        let now = set.tasks.keys().filter_map(|task| Some((task.clone(), measure(task)?))).collect_map();
        // The previous counters remain for a task whose measurement has failed.
        self.tasks.retain(|task, _| set.tasks.contains_key(task));
        let before = self.tasks.clone();
        self.tasks.extend(now.clone());
        let host_before = self.host.replace(host)?;
        let mut points = BTreeMap::from([(String::new(), rates::between(&host_before, &host))]);
        // A new container's counters were zero at the previous sample.
        let zero = wire::Usage { at: host_before.at, ..Default::default() };
        for (task, assignment) in &set.tasks {
            let Some(usage) = now.get(task) else { continue };
            let point = rates::between(before.get(task).unwrap_or(&zero), usage);
            // A replica has two containers during a start-first update.
            let name = format!("{}.{}", assignment.service, assignment.slot);
            points.entry(name).and_modify(|other| rates::add(other, &point)).or_insert(point);
        }
        Some(points)
    }
}
