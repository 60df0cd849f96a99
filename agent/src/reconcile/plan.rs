//! What is left to do so that this host has what the assignment set says. Pure: the clock is an argument.
//!
//! For every task at most one step, the next one; the step's end leads to the next plan. So the steps of one task
//! come strictly in order, those of different tasks are independent, and a plan made right after one that was carried
//! out is empty.
//!
//! Guarantees:
//! * A task with an outcome is never started, nor is one that was started before.
//! * Published ports and names lead away from a container before it is told to stop, or to stand still.
//! * Nothing that is outside the set is touched before the controller itself has sent a set: the ledger may be older
//!   than what runs, so it can tell what to start, not what to destroy.
//! * A singleton is started only while the node holds a lease.
//! * What shares another container's namespaces is started only while that one runs, and is stopped when it has ended.
//! * An outcome is recorded before its container is removed, and the container stays until the controller has the
//!   outcome on disk.
//! * What failed is kept for inspection, until the controller's set names the task in none of its two parts.

mod exposure;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_model::{
    assignment::{Assignment, AssignmentSet},
    cause::Cause,
    id::{NetworkName, TaskId},
    network::NetworkView,
    remote::Remote,
    spec::HealthTest,
    task::{Desired, StopReason, TaskState, TaskStatus},
};

pub use self::exposure::publish;
use super::{
    local::{self, Facts, KILL_AGAIN, Local, Stopping},
    step::{Step, Verb, Why},
};
use crate::{
    clock::{BootTime, Moment},
    network,
    runtime::{Exposure, Phase},
};

/// What the agent may go by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footing {
    /// The set came from the controller, in this life of the agent.
    pub authoritative: bool,
    /// The node holds a lease: singletons may be started.
    pub leased: bool,
    /// Of the one task that is planned for.
    pub partner: Partner,
}

/// The container on this host whose namespaces a task's is to share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partner {
    /// Or there is none to share with.
    #[default]
    Runs,
    /// It is not there yet, or about to end.
    Waits,
    /// It ran, and does no more.
    Gone,
}

/// Everything a plan depends on.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// `None`: neither the controller nor the ledger has given one.
    pub set: Option<&'a AssignmentSet>,
    /// What runs on other hosts.
    pub remote: &'a Remote,
    pub footing: Footing,
    pub tasks: &'a BTreeMap<TaskId, Local>,
    /// What leads to the host's containers now; `None`: not known.
    pub published: Option<&'a Exposure>,
    pub now: Moment,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// When to plan again though nothing happened.
    pub wake: Option<BootTime>,
}

/// One task's part of a plan.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Next {
    pub step: Option<Step>,
    pub wake: Option<BootTime>,
}

/// The whole plan.
pub fn plan(view: View<'_>) -> Plan {
    let mut plan = Plan::default();
    let Some(set) = view.set else { return plan };
    plan.steps.extend(publish(set, view.remote, view.tasks, view.published));
    let nothing = Local::default();
    let ids: BTreeSet<&TaskId> = set.tasks.keys().chain(view.tasks.keys()).collect();
    for id in ids {
        let local = view.tasks.get(id).unwrap_or(&nothing);
        let footing = Footing { partner: Partner::of(set.tasks.get(id), view.tasks), ..view.footing };
        let next = next(id, Wish::of(set, id), footing, local, view.now);
        plan.steps.extend(next.step);
        plan.wake = earlier(plan.wake, next.wake);
    }
    plan
}

impl Partner {
    pub fn of(assignment: Option<&Assignment>, tasks: &BTreeMap<TaskId, Local>) -> Self {
        let Some(task) = assignment.and_then(|assignment| assignment.shares_with.as_ref()) else { return Self::Runs };
        let Some(Local { phase, facts }) = tasks.get(task) else { return Self::Gone };
        match phase {
            _ if facts.outcome.is_some() => Self::Gone,
            Some(Phase::Running(_)) if facts.stopping.is_none() => Self::Runs,
            Some(Phase::Running(_)) => Self::Waits,
            None | Some(Phase::Broken) if facts.started.is_none() => Self::Waits,
            None | Some(Phase::Broken | Phase::Ended(_) | Phase::Kept) => Self::Gone,
        }
    }
}

/// What the set says of one task.
#[derive(Clone, Copy, Debug)]
pub struct Wish<'a> {
    pub assignment: Option<&'a Assignment>,
    /// It failed, and is there for inspection.
    pub kept: bool,
    pub networks: &'a Networks,
}

type Networks = BTreeMap<NetworkName, Arc<NetworkView>>;

impl<'a> Wish<'a> {
    pub fn of(set: &'a AssignmentSet, task: &TaskId) -> Self {
        Self { assignment: set.tasks.get(task), kept: set.kept.contains(task), networks: &set.networks }
    }
}

/// The next step of one task.
pub fn next(task: &TaskId, wish: Wish<'_>, footing: Footing, local: &Local, now: Moment) -> Next {
    let facts = &local.facts;
    let wanted = wish.assignment;
    if let Some((verb, since)) = facts.busy {
        let over = match wanted {
            Some(assignment) => assignment.desired != Desired::Run,
            None => footing.authoritative,
        };
        let over = over || matches!(local.phase, Some(Phase::Ended(_) | Phase::Broken));
        return while_busy(task, over, verb, since, now);
    }
    let step = match wanted {
        None if !footing.authoritative => return Next::default(),
        None => unwanted(task, wish.kept, local, now),
        Some(_) if facts.outcome.is_some() => settled(task, local, now),
        Some(assignment) => toward(assignment, wish.networks, footing, local, now),
    };
    match step {
        Turn::Step(step) => match facts.troubles.get(&step.verb()) {
            Some(trouble) if now.boot < trouble.retry_at => Next { step: None, wake: Some(trouble.retry_at) },
            _ => Next { step: Some(step), wake: None },
        },
        Turn::Wait(until) => Next { step: None, wake: until },
    }
}

/// What is to be done now, or until when nothing is.
// It is taken apart as soon as it is made.
#[allow(clippy::large_enum_variant)]
enum Turn {
    Step(Step),
    Wait(Option<BootTime>),
}

const REST: Turn = Turn::Wait(None);
/// One that does not say in this time that it leads elsewhere is not waited for.
const OTHERS_FORGET: Duration = Duration::from_secs(2);

/// `over`: a preparation under way has lost its purpose.
fn while_busy(task: &TaskId, over: bool, verb: Verb, since: BootTime, now: Moment) -> Next {
    if verb == Verb::Prepare && over {
        return Next { step: Some(Step::Abandon { task: task.clone() }), wake: None };
    }
    // To say what takes so long.
    let wake =
        Some(since.plus(local::QUIET)).filter(|at| matches!(verb, Verb::Prepare | Verb::Start) && *at > now.boot);
    Next { step: None, wake }
}

fn unwanted(task: &TaskId, kept: bool, local: &Local, now: Moment) -> Turn {
    let task = task.clone();
    match local.phase {
        None => Turn::Step(Step::Forget { task }),
        Some(Phase::Running(_)) => stop(task, Why::Unwanted, local.facts.grace, &local.facts, now),
        Some(Phase::Ended(_) | Phase::Broken) if kept => Turn::Step(Step::Keep { task }),
        Some(Phase::Kept) if kept => REST,
        Some(Phase::Ended(_) | Phase::Broken | Phase::Kept) => Turn::Step(Step::Remove { task }),
    }
}

fn settled(task: &TaskId, local: &Local, now: Moment) -> Turn {
    match local.phase {
        None | Some(Phase::Kept) => REST,
        // Its record says it ended, so this is none of what the controller counts on.
        Some(Phase::Running(_)) => stop(task.clone(), Why::Unwanted, local.facts.grace, &local.facts, now),
        Some(Phase::Ended(_) | Phase::Broken) if local.facts.acknowledged => {
            Turn::Step(match local.facts.has_failed() {
                true => Step::Keep { task: task.clone() },
                false => Step::Remove { task: task.clone() },
            })
        }
        Some(Phase::Ended(_) | Phase::Broken) => REST,
    }
}

fn toward(assignment: &Assignment, networks: &Networks, footing: Footing, local: &Local, now: Moment) -> Turn {
    let facts = &local.facts;
    let task = assignment.task.clone();
    let grace = assignment.spec.stop_grace_period;
    let told = match &assignment.desired {
        Desired::Run => None,
        Desired::Stop(reason) => Some(reason),
    };
    match (&local.phase, told) {
        (Some(Phase::Ended(ended)), told) => settle(task, local::ended_status(told, facts, ended)),
        (Some(Phase::Running(_)), Some(reason)) => stop(task, Why::Told(reason.clone()), grace, facts, now),
        (Some(Phase::Running(_)), None) if facts.unhealthy.is_some() => stop(task, Why::Unhealthy, grace, facts, now),
        (Some(Phase::Running(_)), None) if footing.partner == Partner::Gone => {
            stop(task, Why::Told(StopReason::Severed), grace, facts, now)
        }
        (Some(Phase::Running(_)), None) if assignment.paused != facts.frozen => pause(assignment, facts, now),
        (Some(Phase::Running(_)), None) => look_up_healthcheck(assignment, facts),
        (Some(Phase::Broken | Phase::Kept) | None, Some(reason)) => settle(task, stopped_status(reason, facts, now)),
        (Some(Phase::Kept), None) => settle(task, local::lost_status(facts, now)),
        (Some(Phase::Broken) | None, None) if facts.started.is_some() => settle(task, local::lost_status(facts, now)),
        (Some(Phase::Broken) | None, None) if footing.partner == Partner::Gone => {
            settle(task, stopped_status(&StopReason::Severed, facts, now))
        }
        (Some(Phase::Broken) | None, None) => match facts.fatal() {
            Some(trouble) => settle(task, local::failed_status(trouble, facts, now.wall)),
            None => make(assignment, networks, footing, local),
        },
    }
}

fn make(assignment: &Assignment, networks: &Networks, footing: Footing, local: &Local) -> Turn {
    Turn::Step(match (&local.phase, &local.facts.prepared) {
        (Some(_), _) => Step::Remove { task: assignment.task.clone() },
        (None, None) => Step::Prepare { assignment: assignment.clone() },
        // A lease that comes leads here again.
        (None, Some(_)) if assignment.spec.singleton && !footing.leased => return REST,
        // So does its partner's running.
        (None, Some(_)) if footing.partner == Partner::Waits => return REST,
        (None, Some(_)) => Step::Start { legs: network::legs(assignment, networks), assignment: assignment.clone() },
    })
}

/// Everything that this host must no longer run has ended, or executes nothing more.
pub fn is_settled(set: &AssignmentSet, tasks: &BTreeMap<TaskId, Local>) -> bool {
    tasks.iter().all(|(task, local)| {
        let facts = &local.facts;
        let wanted = set.tasks.get(task).is_some_and(|assignment| assignment.desired == Desired::Run);
        // What is half made may have processes, too.
        let runs = matches!(local.phase, Some(Phase::Running(_) | Phase::Broken))
            || matches!(facts.busy, Some((Verb::Start, _)));
        let killed = facts.stopping.as_ref().is_some_and(|stopping| stopping.killed.is_some());
        !runs || killed || (wanted && facts.outcome.is_none())
    })
}

/// A container taken back runs already, but its image may have a healthcheck this agent does not know yet.
fn look_up_healthcheck(assignment: &Assignment, facts: &Facts) -> Turn {
    let disabled = assignment.spec.healthcheck.as_ref().is_some_and(|check| check.test == HealthTest::Disabled);
    let hopeless = facts.troubles.get(&Verb::Prepare).is_some_and(|trouble| !trouble.transient);
    if facts.prepared.is_some() || facts.stopping.is_some() || disabled || hopeless {
        return REST;
    }
    Turn::Step(Step::Prepare { assignment: assignment.clone() })
}

fn settle(task: TaskId, status: TaskStatus) -> Turn {
    Turn::Step(Step::Settle { task, status })
}

fn stopped_status(reason: &StopReason, facts: &Facts, now: Moment) -> TaskStatus {
    local::last_status(TaskState::Shutdown, Cause::Stopped { reason: reason.clone() }, now.wall, facts)
}

/// What stands still answers nobody, so the published ports lead elsewhere first.
fn pause(assignment: &Assignment, facts: &Facts, now: Moment) -> Turn {
    let task = assignment.task.clone();
    match assignment.paused {
        true if facts.exposed => REST,
        true if is_known_elsewhere(facts, now) => Turn::Wait(forgotten_at(facts)),
        true => Turn::Step(Step::Freeze { task }),
        false => Turn::Step(Step::Thaw { task }),
    }
}

/// When other hosts lead to it no more, as far as they are waited for.
fn forgotten_at(facts: &Facts) -> Option<BootTime> {
    facts.hidden.filter(|_| !facts.forgotten).map(|since| since.plus(OTHERS_FORGET))
}

fn is_known_elsewhere(facts: &Facts, now: Moment) -> bool {
    forgotten_at(facts).is_some_and(|at| now.boot < at)
}

/// Signal, grace, SIGKILL; before all that, names and published ports lead elsewhere, on other hosts too.
fn stop(task: TaskId, why: Why, grace: Duration, facts: &Facts, now: Moment) -> Turn {
    if facts.exposed {
        return REST;
    }
    match &facts.stopping {
        None if is_known_elsewhere(facts, now) => Turn::Wait(forgotten_at(facts)),
        None => Turn::Step(Step::Stop { task, why, grace }),
        Some(stopping) if now.boot >= kill_due(stopping) => Turn::Step(Step::Kill { task }),
        Some(Stopping { signaled: true, .. }) => Turn::Wait(facts.stopping.as_ref().map(kill_due)),
        // The signal did not get through. What was begun goes on under its own name and with its own deadline.
        Some(stopping) => match facts.troubles.get(&Verb::Stop) {
            Some(trouble) if now.boot < trouble.retry_at => Turn::Wait(Some(trouble.retry_at.min(kill_due(stopping)))),
            _ => Turn::Step(Step::Stop { task, why: stopping.why.clone(), grace }),
        },
    }
}

fn kill_due(stopping: &Stopping) -> BootTime {
    stopping.killed.map_or(stopping.kill_at.boot, |at| at.plus(KILL_AGAIN))
}

pub fn earlier(a: Option<BootTime>, b: Option<BootTime>) -> Option<BootTime> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

#[cfg(test)]
mod tests;
