//! Tells `rctl` on this host what the agent does while it has no leader, when no controller can.

use roster_agent_containers::Runtime;
use roster_model::{assignment::Assignment, task::Desired};

use super::{Reconciler, local::Local};

impl<R: Runtime> Reconciler<R> {
    pub(super) fn current_notice(&self) -> Option<String> {
        let has_leader = self.parts.leader_lost.borrow().is_none();
        let set = self.current.set.as_ref().filter(|set| !has_leader && !set.tasks.is_empty())?;
        let waits =
            |it: &&Assignment| it.desired == Desired::Run && self.tasks.get(&it.task).is_some_and(Local::is_lost);
        let effect = match set.tasks.values().filter(waits).count() {
            0 => "Its containers keep running, except for singletons with a lease. A replica that was already waiting to \
                  be restarted waits for the leader, which may have started it elsewhere.".to_owned(),
            count => format!(
                "After a reboot it waits for a controller before it starts its containers ({count}), because they may \
                 run elsewhere by now."
            ),
        };
        Some(format!("This host's agent cannot reach the cluster's leader. {effect}\n"))
    }
}
