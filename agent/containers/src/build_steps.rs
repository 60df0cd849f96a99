//! Identifies the containers of build steps, which share the host with the containers of tasks.

use roster_model::id::TaskId;

/// Name prefix of step containers. It cannot clash with task ids, which have no hyphen.
pub const PREFIX: &str = "build-";

/// Whether the container runs a build step. Such containers appear in no assignment set.
pub fn is_step(task: &TaskId) -> bool {
    task.as_str().starts_with(PREFIX)
}
