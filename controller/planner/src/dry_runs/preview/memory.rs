//! Warns about more replicas than a node's memory can hold. The scheduler counts only reservations.

use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    report::{SlotAction, SlotPlan},
    units::Bytes,
};

/// The memory of an idle container, with its shim and its kernel objects.
const IDLE_CONTAINER_BYTES: u64 = 1 << 20;
/// The memory of the operating system and the daemons.
const HOST_BYTES: u64 = 256 << 20;

/// `after` is the state in which the slots have started.
pub(super) fn warning(after: &ClusterState, slots: &[SlotPlan]) -> Option<String> {
    let started = slots.iter().filter(|slot| slot.action == SlotAction::Start);
    for node in started.filter_map(|slot| slot.node.as_ref()).collect_set() {
        let memory = after.nodes.get(node)?.description.capacity.memory;
        let capacity = (memory - HOST_BYTES.min(memory / 2)) / IDLE_CONTAINER_BYTES;
        let count = after.tasks_on(node).filter(|task| !task.status.state.is_terminal()).count() as u64;
        if capacity > 0 && count > capacity {
            return Some(format!(
                "node {node} would run {count} containers, but its {} of memory hold only about {capacity} idle ones: \
                 lower `replicas`, or add nodes",
                Bytes(memory)
            ));
        }
    }
    None
}
