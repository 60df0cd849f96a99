//! Updates of every kind keep their guarantees at every step, while the user pauses, resumes and undoes them.

use std::{collections::BTreeSet, time::Duration};

use proptest::{collection::vec, prelude::*};
use roster_controller_core::state::{
    Service,
    command::{Command, Outcome, RolloutAction},
};
use roster_model::{
    id::{TaskId, Version},
    node::Capacity,
    spec::{ServiceSpec, UpdateOrder},
    task::Desired,
};

use super::{acts::NODES, config};
use crate::world::{World, service_id};

#[derive(Clone, Copy, Debug)]
enum Step {
    Plan,
    SimulateAgents,
    Advance(u64),
    Act(RolloutAction),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => Just(Step::Plan),
        5 => Just(Step::SimulateAgents),
        2 => (0..6_000_u64).prop_map(Step::Advance),
        1 => Just(Step::Act(RolloutAction::Pause)),
        1 => Just(Step::Act(RolloutAction::Resume)),
    ]
}

fn service(world: &World) -> &Service {
    &world.state.services[&service_id("web")]
}

fn act(world: &mut World, action: RolloutAction) -> Outcome {
    world.apply(Command::ChangeRollout { services: [service_id("web")].into(), action, by: "ann".to_owned() })
}

fn settle(world: &mut World) {
    for _ in 0..200 {
        let changes = world.plan();
        if !world.simulate_agents() && changes.is_empty() {
            match world.think().next_wake {
                Some(wake) => world.advance(wake.since(world.now)),
                None => return,
            }
        }
    }
    panic!("it never settles: {:#?}", world.view("web"));
}

/// Slots with a task of this spec, whether it is up yet or not.
fn slots_with(world: &World, version: Version) -> usize {
    let live = world.state.tasks_of(&service_id("web")).filter(|task| !task.status.state.is_terminal());
    live.filter(|task| task.spec_version == version).map(|task| &task.slot).collect::<BTreeSet<_>>().len()
}

/// The live tasks of this spec version that have not been asked to stop.
fn undisturbed(world: &World, version: Version) -> BTreeSet<TaskId> {
    let tasks = world.state.tasks_of(&service_id("web"));
    let stays = tasks.filter(|task| task.spec_version == version && task.desired == Desired::Run);
    stays.filter(|task| !task.status.state.is_terminal()).map(|task| task.id.clone()).collect()
}

proptest! {
    #![proptest_config(config(256))]

    #[test]
    fn an_update_respects_parallelism_canaries_pause_and_undo(
        (replicas, parallelism, canary) in (1..7_u32, 0..4_u32, 0..4_u32),
        starts_first in any::<bool>(),
        steps in vec(step(), 0..30),
        goes_back in any::<bool>(),
    ) {
        let mut world = World::default();
        for node in NODES {
            world.register(node, Capacity { nano_cpus: 8_000_000_000, memory: 1 << 30 });
        }
        let mut spec = ServiceSpec::of_image("app:1", replicas);
        (spec.update.parallelism, spec.canary) = (parallelism, canary);
        spec.update.order = if starts_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
        world.put(&[("web", spec.clone())], false);
        settle(&mut world);
        let (before, old) = (spec.clone(), service(&world).spec_version);
        spec.task.image = "app:2".to_owned();
        world.put(&[("web", spec)], false);
        let new = service(&world).spec_version;

        let at_once = match (starts_first, parallelism) {
            (true, _) => 0,
            (false, 0) => replicas,
            (false, some) => some,
        };
        let mut is_past_canary = !(1..replicas).contains(&canary);
        for step in steps {
            let (old_before, is_paused) = (undisturbed(&world, old).len(), service(&world).rollout.paused.is_some());
            match step {
                Step::Plan => {
                    world.plan();
                }
                Step::SimulateAgents => {
                    world.simulate_agents();
                }
                Step::Advance(millis) => world.advance(Duration::from_millis(millis)),
                Step::Act(action) => {
                    act(&mut world, action);
                    is_past_canary |= !service(&world).rollout.stops_after_canaries();
                }
            }
            let up = world.view("web").expect("it is there").up;
            prop_assert!(up + at_once >= replicas, "{up} of {replicas} are up after {step:?}");
            let updated = slots_with(&world, new);
            prop_assert!(is_past_canary || updated <= canary as usize, "{updated} are updated after {step:?}");
            let stopped = old_before - undisturbed(&world, old).len();
            prop_assert!(!is_paused || starts_first || stopped == 0, "{stopped} more were told to stop while it was paused");
        }

        if goes_back {
            let stay = undisturbed(&world, old);
            prop_assert_eq!(act(&mut world, RolloutAction::Undo), Outcome::Applied);
            settle(&mut world);
            prop_assert_eq!(&service(&world).spec, &before);
            let now = undisturbed(&world, old);
            prop_assert!(stay.is_subset(&now), "{stay:?} were to stay: {now:?}");
        } else {
            // Resume twice, because a paused rollout first continues only to its canary hold.
            act(&mut world, RolloutAction::Resume);
            act(&mut world, RolloutAction::Resume);
            settle(&mut world);
            prop_assert_eq!(slots_with(&world, new), replicas as usize);
        }
        prop_assert!(world.view("web").expect("it is there").converged);
    }
}
