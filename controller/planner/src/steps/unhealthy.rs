//! Turns the decisions of [`impaired`] on unhealthy replicas into changes.
//!
//! The restart of an unhealthy replica takes these steps, of which this module is the third:
//!
//! 1. The agent's `Monitor` (in `agent/health`) counts `retries` failed probes in a row.
//! 2. If the container has been healthy before, the agent keeps it running, probes it without traffic, and reports the
//!    result as an `Impairment`. If it has not, the agent waits for the end of its `StartAllowance`, and continues with
//!    step 4 without the leader.
//! 3. [`impaired::decide`] chooses `Handling::Replace`, now or later. That is stored in the task's status, and reaches
//!    the agent in the task's assignment. An agent that has had no leader for a few seconds, or is sent no handling, no
//!    longer waits for it.
//! 4. The agent's `plan_running` stops the container, and reports the task as `Failed` with `Cause::Unhealthy`, which
//!    has the output of the last probe. The task's desired state is still `Run`, so it has no stop reason.
//! 5. [`super::slot::refill`] creates the next task as after any other failure, if the restart policy allows it.
//!
//! A user's apply also restarts the unhealthy replicas of a service that serves nothing. `state::apply::repair` in
//! `controller/core` decides that.

use roster_controller_core::state::{Service, command::Change};

use crate::{
    builder::PlanBuilder,
    replica::impaired::{self, Decision},
};

/// Tells agents which unhealthy tasks to restart, and which keep their traffic.
pub(crate) fn reconcile(builder: &mut PlanBuilder, service: &Service) {
    for Decision { task, handling, delay } in impaired::decide(&builder.state, service, &builder.clock) {
        if let Some(delay) = delay {
            builder.wake_in(delay.left);
        }
        if handling != task.status.handling && !builder.is_full() {
            builder.push(Change::HandleTask { task: task.id.clone(), handling });
        }
    }
}
