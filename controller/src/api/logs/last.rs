//! Splits `--tail` across the successive containers of each replica.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use roster_model::{collect::CollectBTree, id::TaskId, task::Task};
use roster_proto::wire;

use super::{Logs, Source};

impl Logs {
    /// How many trailing lines to read from each task; `None` means all. Tasks that contribute no lines are omitted.
    ///
    /// A replica's last lines come from its newest container. Older containers supply the rest only if that one has too
    /// few.
    pub(super) async fn shares(&self, tasks: &[Arc<Task>]) -> BTreeMap<TaskId, Option<u64>> {
        let Some(tail) = self.query.tail else { return tasks.iter().map(|task| (task.id.clone(), None)).collect_map() };
        let mut replicas: BTreeMap<_, Vec<&Arc<Task>>> = BTreeMap::new();
        for task in tasks {
            replicas.entry((&task.service, task.name())).or_default().push(task);
        }
        let shares = join_all(replicas.into_values().map(|tasks| self.share(tasks, tail))).await;
        shares.into_iter().flatten().collect_map()
    }

    /// Splits `tail` across one replica's tasks, which are given oldest first.
    async fn share(&self, mut tasks: Vec<&Arc<Task>>, tail: u64) -> Vec<(TaskId, Option<u64>)> {
        let (mut shares, mut left) = (Vec::new(), tail);
        while let Some(task) = tasks.pop() {
            shares.push((task.id.clone(), Some(left)));
            if tasks.is_empty() {
                break;
            }
            left = left.saturating_sub(self.count(task, left).await);
            if left == 0 {
                break;
            }
        }
        shares
    }

    /// Counts the task's lines, up to `most`. Errors are ignored here, because the read that follows reports them.
    async fn count(&self, task: &Arc<Task>, most: u64) -> u64 {
        let query = wire::LogQuery { tail: Some(most), follow: false, ..self.query };
        let Ok(mut source) = Source::open(&self.broker, task, query, None).await else { return 0 };
        let mut lines = 0;
        while let Some(Ok(line)) = source.next().await {
            lines += u64::from(!line.partial);
        }
        lines
    }
}
