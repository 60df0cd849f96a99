//! Searches for violations of the guarantees in `docs/deploying.md`, with applications that misbehave.
//!
//! [`hosts`] models containers and disks, and [`programs`] what runs in them. [`agent`], the planner, the autoscaler and
//! [`client`] make their real decisions. [`actions`] has the users' commands and the hosts' faults, and [`checker`]
//! judges by the model alone. [`comparison`] adds programs that are drawn from parts, and compares with [`plain`].

mod actions;
mod agent;
mod checker;
mod client;
mod comparison;
mod hosts;
mod plain;
mod programs;
mod simulation;

use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::*, strategy::ValueTree, test_runner::TestRunner};
use roster_controller_core::state::{
    ClusterState, MoveStep,
    command::{Command, CommandError, Outcome, RolloutAction},
};
use roster_model::{id::VolumeName, node::Availability, spec::FailureAction};
use serde::{
    Deserialize,
    de::value::{Error, StrDeserializer},
};

use self::{
    actions::{
        Action, History, NodeAction, Policy, ReplicaAction, ServiceAction, VolumeAction, any_action, apply_file,
        history, perform, repair,
    },
    programs::App,
    simulation::Simulation,
};
use super::{acts::NODES, config};
use crate::world::service_id;

/// The commands that neither stop nor place a container, nor change where data is. `Autoscale` is in the histories of
/// [`comparison`], and only earlier releases propose `SetNodeOverdue`.
const NOT_SIMULATED: &str = "\
    SetUnmeasured CreateNetwork RemoveNetwork RenewFault KeepIncidents CreateFile RemoveFiles UseFilesKey \
    InitCluster PutController SetControllerSilent SetSpares DismissController RemoveController SetAuthorities \
    PutToken RevokeToken UseToken PutGrant ReadmitNode PutUser RemoveUser NoteCopies ForgetContainers Autoscale \
    ConfirmGrant NoteSignal NoteImagePrune NoteTags UseAcmeKey AdvanceCertificate SetNodeOverdue \
    ReportRevocations";

proptest! {
    #![proptest_config(config(300))]

    #[test]
    fn the_guarantees_hold(History { services, steps } in history()) {
        play_with(services, &steps);
    }
}

fn play(steps: &[(Action, u64)]) {
    play_with(Vec::new(), steps);
}

/// Runs each action and lets its seconds pass.
fn play_with(services: Vec<&'static str>, steps: &[(Action, u64)]) {
    let mut simulation = Simulation::new();
    simulation.services = services;
    repair(&mut simulation);
    for (action, seconds) in steps {
        perform(&mut simulation, *action);
        simulation.run(*seconds);
    }
    repair(&mut simulation);
    simulation.check_quiet_period();
}

/// Random histories of this length seldom combine an update with a later fault of the same service.
#[test]
fn the_guarantees_hold_after_each_kind_of_update() {
    for app in App::ALL {
        let apply = |service, seconds| (Action::Apply { service, app, policy: Policy::Default }, seconds);
        let kill = |service| (Action::Replica(service, 0, ReplicaAction::Kill), 2);
        play(&[
            apply("worker", 0),
            apply("limited", 0),
            apply("exporter", 0),
            apply("web", 400),
            kill("worker"),
            kill("web"),
        ]);
    }
}

#[test]
fn only_a_project_directory_with_data_waits_for_its_node() {
    for fault in [NodeAction::PowerOff, NodeAction::ShutDown, NodeAction::Partition] {
        let mut simulation = Simulation::new();
        repair(&mut simulation);
        for serving in [2, 0] {
            let owner = simulation.hosts.running().find(|container| container.mounts_project()).unwrap().node.clone();
            let owner = NODES.into_iter().find(|node| *node == owner.as_str()).unwrap();
            perform(&mut simulation, Action::Node(owner, fault));
            simulation.run(400);
            assert_eq!(simulation.world.view("site").unwrap().up, serving, "{fault:?}");
            repair(&mut simulation);
            perform(&mut simulation, Action::WriteProjectFile);
            simulation.run(0);
        }
    }
}

#[test]
fn the_guarantees_hold_when_the_replicas_of_a_project_directory_are_replaced() {
    let (write, move_directory) = (Action::WriteProjectFile, Action::Volume(hosts::PROJECT, VolumeAction::Move));
    play(&[
        (Action::Service("site", ServiceAction::Restart), 200),
        (move_directory, 100),
        (write, 0),
        (move_directory, 100),
    ]);
    for policy in [Policy::Default, Policy::TwoAtOnce] {
        let update = Action::Apply { service: "site", app: App::ExitsAtOnce, policy };
        play(&[(write, 0), (update, 100), (Action::Replica("site", 0, ReplicaAction::Kill), 100)]);
    }
}

#[test]
fn the_replicas_of_a_project_directory_do_not_count_towards_a_majority() {
    let scale = Action::Service("shard", ServiceAction::Scale(3));
    let restart = Action::Service("shard", ServiceAction::Restart);
    for node in NODES {
        play(&[(scale, 100), (Action::Node(node, NodeAction::PowerOff), 400), (restart, 100)]);
    }
}

#[test]
fn a_missing_image_does_not_run_in_a_service_whose_programs_exit() {
    let update = (Action::Apply { service: "web", app: App::MissingImage, policy: Policy::Default }, 0);
    let act = |action| (Action::Service("web", action), 0);
    play_with(vec!["web"], &[act(ServiceAction::Break), update, act(ServiceAction::Scale(4)), update]);
}

#[test]
fn the_guarantees_hold_when_an_exhausted_update_is_retried_with_another_policy() {
    let update = |policy| Action::Apply { service: "limited", app: App::ExitsAtOnce, policy };
    for seconds in [0, 400] {
        play(&[(update(Policy::OnFailure(FailureAction::Continue)), 20), (update(Policy::Default), seconds)]);
    }
}

#[test]
fn the_guarantees_hold_when_an_update_fails_while_its_stopped_replicas_are_drained() {
    let update = Action::Apply { service: "exporter", app: App::NeverStarts, policy: Policy::Default };
    let drain = |node| Action::Node(node, NodeAction::Set(Availability::Drain));
    play(&[(update, 0), (drain("a"), 0), (drain("b"), 20)]);
}

#[test]
fn the_guarantees_hold_when_a_failed_update_is_stopped_during_a_backoff() {
    let update = Action::Apply { service: "db", app: App::ExitsAtOnce, policy: Policy::Default };
    play(&[(update, 20), (Action::Service("db", ServiceAction::Stop), 20), (update, 400)]);
}

#[test]
fn a_scale_up_does_not_let_a_member_stop_while_another_is_failing() {
    let mut simulation = Simulation::new();
    repair(&mut simulation);
    for action in [
        Action::Replica("shard", 0, ReplicaAction::KillWithoutLeader),
        Action::Apply { service: "db", app: App::Works, policy: Policy::Default },
        Action::Service("shard", ServiceAction::Scale(3)),
    ] {
        perform(&mut simulation, action);
        simulation.run(0);
    }
    assert!(simulation.hosts.running().any(|container| container.service == service_id("db") && container.serves()));
    repair(&mut simulation);
}

#[test]
fn the_guarantees_hold_without_spare_replicas() {
    let update = |service| (Action::Apply { service, app: App::ExitsAtOnce, policy: Policy::Default }, 20);
    for node in NODES {
        play(&[(Action::Node(node, NodeAction::PowerOff), 100), update("shard"), update("exporter")]);
    }
    play(&[(Action::Service("db", ServiceAction::Stop), 20), (Action::Volume("data", VolumeAction::Remove), 0)]);
}

#[test]
fn the_guarantees_hold_when_the_last_working_replica_loses_its_slot() {
    let update = (Action::Apply { service: "exporter", app: App::NeverListens, policy: Policy::Default }, 20);
    let drain = Action::Node("a", NodeAction::Set(Availability::Drain));
    play(&[(drain, 0), update, update, (Action::ArmVariants(false), 0)]);
}

#[test]
fn the_guarantees_hold_when_the_last_working_replica_is_drained_during_a_backoff() {
    let drain = |node| Action::Node(node, NodeAction::Set(Availability::Drain));
    play(&[
        (drain("c"), 0),
        (Action::Service("exporter", ServiceAction::Break), 0),
        (Action::Apply { service: "exporter", app: App::DownloadsSlowly, policy: Policy::Default }, 20),
        (Action::ArmVariants(false), 400),
        (drain("b"), 20),
    ]);
}

#[test]
fn the_guarantees_hold_when_power_fails_just_as_a_replacement_is_up() {
    let update = Action::Apply { service: "web", app: App::ExitsLate, policy: Policy::Default };
    play(&[(update, 20), (Action::Service("worker", ServiceAction::Scale(0)), 20), (Action::ColdStart("c"), 0)]);
}

#[test]
fn the_guarantees_hold_when_power_fails_during_the_monitor_period() {
    let update = Action::Apply { service: "web", app: App::HealthyOnce, policy: Policy::Default };
    play(&[(update, 20), (Action::ArmVariants(false), 20), (Action::ColdStart("a"), 400)]);
}

#[test]
fn the_guarantees_hold_when_an_update_that_scales_down_is_rolled_back() {
    let update = (Action::Apply { service: "shard", app: App::MissingImage, policy: Policy::RollbackConfig }, 0);
    play(&[update, (Action::Service("shard", ServiceAction::Scale(3)), 100), update]);
}

#[test]
fn the_guarantees_hold_when_the_replaced_container_was_never_ready() {
    play(&[
        (Action::RemoveStack, 20),
        (Action::Apply { service: "web", app: App::Works, policy: Policy::Default }, 20),
        (Action::Replica("limited", 0, ReplicaAction::ToggleReadiness), 0),
        (Action::ArmVariants(false), 20),
    ]);
}

#[test]
fn the_guarantees_hold_when_a_service_is_removed_and_created_during_a_partition() {
    play(&[(Action::Node("a", NodeAction::Partition), 0), (Action::Rename, 0), (Action::Rename, 0)]);
}

#[test]
fn the_guarantees_hold_when_a_removal_is_undone_during_a_partition() {
    play(&[
        (Action::Node("b", NodeAction::Partition), 0),
        (Action::RemoveStack, 0),
        (Action::Apply { service: "web", app: App::Works, policy: Policy::Default }, 0),
        (Action::ArmVariants(false), 0),
        (Action::Node("a", NodeAction::Set(Availability::Drain)), 20),
    ]);
}

#[test]
fn the_guarantees_hold_when_an_update_is_retried_without_the_replica_that_failed() {
    let update = (Action::Apply { service: "exporter", app: App::NeverStarts, policy: Policy::StartFirst }, 0);
    play(&[update, (Action::Node("a", NodeAction::Set(Availability::Drain)), 20), update]);
}

#[test]
fn the_guarantees_hold_when_an_update_is_retried_while_its_other_replicas_are_lost() {
    let update = (Action::Apply { service: "web", app: App::NeverStarts, policy: Policy::Default }, 200);
    play(&[(Action::ArmVariants(false), 0), (Action::ColdStart("c"), 100), update, update]);
}

#[test]
fn the_guarantees_hold_when_a_fallback_fits_only_one_node() {
    play(&[
        (Action::Node("a", NodeAction::Set(Availability::Pause)), 0),
        (Action::Service("worker", ServiceAction::Break), 0),
        (Action::ArmVariants(false), 0),
        (Action::Apply { service: "worker", app: App::NeverStarts, policy: Policy::TwoAtOnce }, 20),
    ]);
}

#[test]
fn the_guarantees_hold_when_a_member_reboots_during_the_update_of_another() {
    let update = Action::Apply { service: "db", app: App::NeverStarts, policy: Policy::TwoAtOnce };
    for node in NODES {
        play(&[(Action::Node(node, NodeAction::PowerOff), 0), (update, 0)]);
    }
}

#[test]
fn the_guarantees_hold_when_a_volume_move_waits_for_a_failing_member() {
    let apply = |service, app| Action::Apply { service, app, policy: Policy::Default };
    let move_volume = |volume| (Action::Volume(volume, VolumeAction::Move), 0);
    play(&[(apply("shard", App::NeverStarts), 0), move_volume("data"), (apply("web", App::Works), 20)]);
    play(&[
        (Action::Service("db", ServiceAction::Break), 0),
        (Action::Replica("db", 0, ReplicaAction::Kill), 0),
        move_volume("shard-1"),
    ]);
}

#[test]
fn the_guarantees_hold_when_a_start_first_update_is_retried_during_a_drain_or_a_cold_start() {
    let fail = |service, app| (Action::Apply { service, app, policy: Policy::StartFirst }, 0);
    let retry = (Action::Apply { service: "worker", app: App::Works, policy: Policy::Default }, 20);
    play(&[fail("web", App::NeverStarts), (Action::Node("c", NodeAction::Set(Availability::Drain)), 0), retry]);
    play(&[fail("limited", App::MissingImage), (Action::ColdStart("c"), 20), retry]);
}

#[test]
fn the_guarantees_hold_when_a_new_service_returns_to_its_first_spec_during_a_handover() {
    let apply = |service, app, policy| (Action::Apply { service, app, policy }, 0);
    play(&[
        (Action::RemoveStack, 20),
        apply("web", App::Works, Policy::Default),
        apply("exporter", App::ExitsLate, Policy::StartFirst),
    ]);
}

#[test]
fn the_guarantees_hold_when_the_last_task_that_worked_is_removed_from_the_history() {
    let apply = |service, app, policy, seconds| (Action::Apply { service, app, policy }, seconds);
    let correction = |seconds| apply("shard", App::ExitsAtOnce, Policy::Default, seconds);
    let cold_start = (Action::ColdStart("a"), 0);
    play_with(
        vec!["shard", "site"],
        &[apply("shard", App::NeverStarts, Policy::Default, 20), cold_start, correction(0), correction(100)],
    );
    play_with(
        vec!["web"],
        &[
            (Action::Node("a", NodeAction::DrainFault), 20),
            apply("web", App::NeverListens, Policy::Default, 0),
            apply("web", App::NeverStarts, Policy::StartFirst, 20),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_a_file_returns_to_its_first_spec_after_a_cold_start() {
    let apply = |app, policy, seconds| (Action::Apply { service: "web", app, policy }, seconds);
    play_with(
        vec!["web", "migration"],
        &[
            apply(App::Works, Policy::Default, 20),
            apply(App::NeverStarts, Policy::StartFirst, 0),
            apply(App::NeverStarts, Policy::OnFailure(FailureAction::Continue), 20),
            (Action::ColdStart("a"), 0),
        ],
    );
}

#[test]
fn a_global_replica_keeps_its_version_if_its_node_is_drained_while_it_is_down() {
    let update = Action::Apply { service: "exporter", app: App::MissingImage, policy: Policy::Default };
    let drain = Action::Node("a", NodeAction::Set(Availability::Drain));
    play_with(vec!["exporter"], &[(Action::Node("a", NodeAction::PowerOff), 0), (update, 0), (drain, 0)]);
}

#[test]
fn the_guarantees_hold_when_a_drain_stops_the_last_working_replica_of_a_failed_update() {
    let apply = |app, policy, seconds| (Action::Apply { service: "worker", app, policy }, seconds);
    let drain = (Action::Node("b", NodeAction::Set(Availability::Drain)), 0);
    play_with(
        vec!["worker"],
        &[apply(App::NeverListens, Policy::Default, 0), apply(App::NeverStarts, Policy::TwoAtOnce, 20), drain],
    );
}

#[test]
fn a_retry_that_is_moved_is_judged_by_its_own_result() {
    let mut simulation = Simulation::new();
    simulation.services = vec!["web", "limited"];
    repair(&mut simulation);
    let update = |policy| Action::Apply { service: "limited", app: App::ExitsAtOnce, policy };
    for (action, seconds) in [
        (update(Policy::OnFailure(FailureAction::Continue)), 20),
        (update(Policy::Default), 0),
        (Action::Node("a", NodeAction::Set(Availability::Drain)), 0),
    ] {
        perform(&mut simulation, action);
        simulation.run(seconds);
    }
    assert!(!simulation.world.state.services[&service_id("limited")].is_held_as_failed());
}

#[test]
fn the_guarantees_hold_when_a_new_version_crashes_during_a_partition() {
    let node = |name, action, seconds| (Action::Node(name, action), seconds);
    play_with(
        vec!["exporter"],
        &[
            node("a", NodeAction::PowerOff, 0),
            node("c", NodeAction::PowerOff, 0),
            (Action::Apply { service: "exporter", app: App::ExitsAtOnce, policy: Policy::Default }, 0),
            node("c", NodeAction::PowerOn, 0),
            node("c", NodeAction::Partition, 20),
        ],
    );
}

#[test]
fn the_members_of_another_service_count_towards_the_majority() {
    let move_volume = Action::Volume("shard-1", VolumeAction::Move);
    let scale = Action::Service("shard", ServiceAction::Scale(4));
    play_with(vec!["shard", "db"], &[(Action::Node("c", NodeAction::PowerOff), 0), (move_volume, 0), (scale, 100)]);
}

#[test]
fn the_guarantees_hold_when_a_file_returns_to_a_spec_that_was_up_without_listening() {
    let apply = |app, policy, seconds| (Action::Apply { service: "exporter", app, policy }, seconds);
    play_with(
        vec!["exporter"],
        &[
            apply(App::Migrates, Policy::OnFailure(FailureAction::Continue), 100),
            apply(App::NeverStarts, Policy::Default, 0),
            apply(App::Migrates, Policy::Default, 0),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_an_update_stops_the_starting_replica_that_a_scale_down_keeps() {
    let update = (Action::Apply { service: "limited", app: App::Works, policy: Policy::Default }, 0);
    let change = |action, seconds| (Action::Service("limited", action), seconds);
    play_with(vec!["limited"], &[update, change(ServiceAction::Break, 20), change(ServiceAction::Scale(2), 0), update]);
}

#[test]
fn the_guarantees_hold_when_a_failing_member_is_updated_while_another_waits_for_it() {
    let apply = |service, policy| (Action::Apply { service, app: App::WrongPort, policy }, 0);
    let kill = (Action::Replica("shard", 0, ReplicaAction::Kill), 0);
    play_with(vec!["shard", "db"], &[kill, apply("db", Policy::TwoAtOnce), apply("shard", Policy::Default)]);
}

#[test]
fn a_drain_does_not_end_the_start_allowance_of_a_migration() {
    let update = Action::Apply { service: "db", app: App::Migrates, policy: Policy::Default };
    let drain = Action::Node("a", NodeAction::Set(Availability::Drain));
    play_with(vec!["db"], &[(drain, 0), (update, 100), (Action::Volume("data", VolumeAction::Move), 0)]);
}

#[test]
fn the_guarantees_hold_when_replicas_turn_unhealthy_during_a_handover() {
    let apply = |app, policy, seconds| (Action::Apply { service: "web", app, policy }, seconds);
    play_with(
        vec!["web"],
        &[
            apply(App::HealthyOnce, Policy::StartFirst, 0),
            apply(App::HealthyOnce, Policy::OnFailure(FailureAction::Continue), 400),
            apply(App::ExitsAtOnce, Policy::Default, 0),
            (Action::Node("a", NodeAction::Set(Availability::Drain)), 0),
            apply(App::HealthyOnce, Policy::Default, 400),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_power_fails_during_the_first_start_of_a_new_version() {
    let apply = |service, seconds| (Action::Apply { service, app: App::HealthyOnce, policy: Policy::Default }, seconds);
    play_with(
        vec!["web", "site"],
        &[
            (Action::RemoveStack, 20),
            apply("site", 0),
            apply("web", 20),
            (Action::ColdStart("c"), 0),
            apply("web", 400),
        ],
    );
}

#[test]
fn a_member_that_fits_on_no_node_counts_against_the_majority() {
    let apply = |app| (Action::Apply { service: "shard", app, policy: Policy::Default }, 0);
    let drain = Action::Node("b", NodeAction::Set(Availability::Drain));
    play_with(vec!["shard", "db"], &[apply(App::NeverStarts), (drain, 100), apply(App::Works)]);
}

#[test]
fn the_guarantees_hold_when_a_scale_up_ends_the_majority_that_an_update_waits_for() {
    let scale = |count, seconds| (Action::Service("shard", ServiceAction::Scale(count)), seconds);
    let update = Action::Apply { service: "db", app: App::ExitsAtOnce, policy: Policy::Default };
    play_with(vec!["shard", "db"], &[scale(1, 20), scale(2, 0), (update, 0), scale(3, 0)]);
}

#[test]
fn the_guarantees_hold_when_a_held_update_has_the_spec_of_an_older_version() {
    let apply = |service, app, policy, seconds| (Action::Apply { service, app, policy }, seconds);
    play_with(
        vec!["web", "site"],
        &[
            apply("web", App::WrongPort, Policy::OnFailure(FailureAction::Continue), 0),
            apply("site", App::ExitsAtOnce, Policy::Default, 400),
            (Action::Service("web", ServiceAction::Rollout(RolloutAction::Pause)), 0),
            apply("web", App::ExitsAtOnce, Policy::Default, 0),
            apply("web", App::WrongPort, Policy::Default, 0),
            apply("site", App::ExitsAtOnce, Policy::Default, 400),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_a_lost_member_returns_while_another_waits_for_it() {
    let apply = |service, app, policy, seconds| (Action::Apply { service, app, policy }, seconds);
    play_with(
        vec!["shard", "db"],
        &[
            apply("shard", App::StartsSlowly, Policy::OnFailure(FailureAction::Continue), 20),
            (Action::Node("c", NodeAction::PowerOff), 0),
            apply("shard", App::NeverStarts, Policy::RollbackConfig, 20),
            apply("db", App::WrongPort, Policy::TwoAtOnce, 20),
            apply("shard", App::StartsSlowly, Policy::Default, 0),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_the_backoff_of_an_outdated_start_first_replacement_ends() {
    let apply = |app, policy, seconds| (Action::Apply { service: "exporter", app, policy }, seconds);
    play_with(
        vec!["exporter"],
        &[
            apply(App::ExitsAtOnce, Policy::Default, 20),
            apply(App::Works, Policy::Default, 0),
            (Action::Node("b", NodeAction::Set(Availability::Drain)), 0),
            apply(App::ExitsAtOnce, Policy::StartFirst, 0),
        ],
    );
}

#[test]
fn a_member_whose_tasks_have_all_waited_for_its_node_counts_against_the_majority() {
    let apply = |app, seconds| (Action::Apply { service: "shard", app, policy: Policy::Default }, seconds);
    play_with(
        vec!["shard", "db"],
        &[
            (
                Action::Apply {
                    service: "shard",
                    app: App::NeverStarts,
                    policy: Policy::OnFailure(FailureAction::Pause),
                },
                2,
            ),
            (Action::Volume("data", VolumeAction::Move), 10),
            (Action::Node("b", NodeAction::PowerOff), 0),
            apply(App::WrongPort, 0),
            apply(App::NeverStarts, 0),
            apply(App::WrongPort, 0),
        ],
    );
}

#[test]
fn a_single_replica_serves_again_after_each_failed_update() {
    for app in [App::NeverStarts, App::ExitsAtOnce, App::NeverListens, App::NeverHealthy] {
        let mut simulation = Simulation::new();
        repair(&mut simulation);
        for service in ["limited", "db"] {
            perform(&mut simulation, Action::Apply { service, app, policy: Policy::Default });
        }
        simulation.run(400);
        let serving = |name| {
            simulation
                .hosts
                .containers
                .iter()
                .find(|container| container.service == service_id(name) && container.serves())
        };
        assert_eq!(serving("limited").map(|container| container.app), Some(App::StopsSlowly), "{app:?}");
        assert_eq!(serving("db").is_some(), app == App::NeverStarts, "{app:?} on a volume");
    }
}

#[test]
fn a_database_runs_again_from_its_snapshot() {
    for is_host_lost in [false, true] {
        let mut simulation = Simulation::new();
        repair(&mut simulation);
        let volume = "data".parse().unwrap();
        let owner = NODES.into_iter().find(|node| *node == simulation.hosts.data[&volume].as_str()).unwrap();
        let snapshot = Action::Volume("data", VolumeAction::Snapshot { completes: true });
        let mut actions = vec![snapshot; 3];
        if is_host_lost {
            actions.extend([NodeAction::PowerOff, NodeAction::Fence].map(|action| Action::Node(owner, action)));
        }
        for action in actions.into_iter().chain([Action::Volume("data", VolumeAction::Revert), snapshot]) {
            perform(&mut simulation, action);
            simulation.run(100);
        }
        let mut containers = simulation.hosts.containers.iter();
        let database =
            containers.find(|container| container.service == service_id("db") && container.serves()).unwrap();
        assert_eq!(database.node.as_str() != owner, is_host_lost);
        assert_eq!(simulation.world.state.automatic_snapshots(&volume).len(), 3, "the revert has cost a snapshot");
        perform(&mut simulation, snapshot);
        assert_eq!(simulation.world.state.automatic_snapshots(&volume).len(), 2);
    }
}

#[test]
fn every_command_has_an_action() {
    let mut runner = TestRunner::deterministic();
    // The error for an unknown variant lists all variants.
    let error = Command::deserialize(StrDeserializer::<Error>::new("")).unwrap_err().to_string();
    let mut missing: BTreeSet<&str> = error.split('`').skip(3).step_by(2).collect();
    let expected = NOT_SIMULATED.split(' ').collect();
    // Some commands need two particular actions in one history.
    for history in 1..=200 {
        let mut simulation = Simulation::new();
        repair(&mut simulation);
        for action in vec(any_action(), 30).new_tree(&mut runner).unwrap().current() {
            perform(&mut simulation, action);
            simulation.run(0);
        }
        let name = |command: &Command| format!("{command:?}").split(' ').next().unwrap().to_owned();
        for (_, entry) in &simulation.world.log {
            missing.remove(name(&entry.command).as_str());
        }
        if history >= 20 && missing == expected {
            break;
        }
    }
    assert_eq!(missing, expected);
}

#[test]
fn a_volume_move_waits_for_the_replica_of_the_previous_move() {
    let [first, second] = ["shard-2", "shard-1"].map(|volume| Action::Volume(volume, VolumeAction::Move));
    // With this drain, the first replica cannot start on its new node.
    let drain = Action::Node("a", NodeAction::Set(Availability::Drain));
    for actions in [&[first, second][..], &[first, drain, second]] {
        let mut simulation = Simulation::new();
        repair(&mut simulation);
        for action in actions {
            perform(&mut simulation, *action);
            simulation.run(0);
        }
        simulation.run(20);
        assert!(simulation.world.state.move_of(&"shard-1".parse().unwrap()).is_some());
        repair(&mut simulation);
    }
}

#[test]
fn a_volume_move_does_not_interrupt_a_migration() {
    let (mut simulation, volume) = (Simulation::new(), "data".parse().unwrap());
    repair(&mut simulation);
    let owner = simulation.hosts.data[&volume].clone();
    perform(&mut simulation, Action::Apply { service: "db", app: App::Migrates, policy: Policy::Default });
    simulation.run(20);
    perform(&mut simulation, Action::Volume("data", VolumeAction::Move));
    simulation.run(400);
    assert_ne!(simulation.hosts.data[&volume], owner);
    let runs = simulation.hosts.containers.iter().filter(|container| container.app == App::Migrates);
    assert_eq!(runs.map(|run| run.answered_at.is_some()).collect::<Vec<_>>(), [true, true]);
}

#[test]
fn a_cold_start_does_not_put_an_update_on_hold() {
    let mut simulation = Simulation::new();
    repair(&mut simulation);
    let update = Action::Apply { service: "web", app: App::ExitsLate, policy: Policy::StartFirst };
    for action in [update, Action::ColdStart("c")] {
        perform(&mut simulation, action);
        simulation.run(0);
    }
    assert!(simulation.world.state.services.values().all(|service| !service.rollout.is_held()));
}

/// A move of `shard-1`, and its next step, which an apply has made stale since.
fn move_with_stale_step() -> (Simulation, VolumeName, MoveStep) {
    let (mut simulation, volume) = (Simulation::new(), "shard-1".parse().unwrap());
    repair(&mut simulation);
    perform(&mut simulation, Action::Volume("shard-1", VolumeAction::Move));
    let stop = MoveStep::StopIfUnchanged { base: simulation.world.state.plan_base };
    perform(&mut simulation, Action::Apply { service: "shard", app: App::ExitsLate, policy: Policy::Default });
    (simulation, volume, stop)
}

#[test]
fn a_volume_move_checks_the_budget_again_after_a_change() {
    let (mut simulation, volume, stop) = move_with_stale_step();
    assert!(matches!(simulation.world.advance_move(&volume, Some(stop)), Outcome::Refused(CommandError::Stale { .. })));
}

#[test]
fn a_volume_move_stays_forced_after_the_state_is_reloaded() {
    let (mut simulation, volume, stop) = move_with_stale_step();
    simulation.world.advance_move(&volume, Some(stop));
    simulation.world.advance_move(&volume, Some(MoveStep::Force));
    assert!(ClusterState::decode(&simulation.world.state.encode()).unwrap().move_of(&volume).unwrap().is_forced);
}

/// With the same image, `db` and the two replicas of `shard` count as the members of one database.
#[test]
fn a_member_that_waits_for_a_dependency_counts_as_down_unless_it_waits_for_the_next_member() {
    for web_needs_db in [false, true] {
        let mut simulation = Simulation::new();
        repair(&mut simulation);
        let working = simulation.file.clone();
        perform(&mut simulation, Action::Apply { service: "shard", app: App::NeverStarts, policy: Policy::Default });
        simulation.run(0);

        // The replacement of shard.1 has to wait for the update of web.
        simulation.file = working;
        simulation.file.values_mut().for_each(|spec| spec.task.command = Some(vec!["next".to_owned()]));
        if web_needs_db {
            let dependency = simulation.file["shard"].depends_on[&service_id("web").name];
            simulation.file.get_mut("web").unwrap().depends_on.insert(service_id("db").name, dependency);
        }
        apply_file(&mut simulation);
        for _ in 0..100 {
            simulation.run(9);
            let members = simulation
                .hosts
                .running()
                .filter(|run| run.volume.is_some() && !run.mounts_project() && run.stop.is_none());
            assert!(web_needs_db || members.count() >= 2, "{:#?}", simulation.world.events);
        }
        simulation.file.keys().for_each(|service| simulation.checker().check_repaired(&service_id(service)));
    }
}

#[test]
fn a_server_that_exited_with_code_0_keeps_its_earlier_version_during_a_failed_update() {
    let apply = |policy| Action::Apply { service: "worker", app: App::NeverStarts, policy };
    let terminate = Action::Replica("worker", 0, ReplicaAction::Terminate);
    play_with(vec!["worker"], &[(apply(Policy::TwoAtOnce), 0), (terminate, 0), (apply(Policy::Default), 100)]);
}

#[test]
fn a_restore_replaces_the_data_between_two_runs_of_the_database() {
    let (mut simulation, volume) = (Simulation::new(), "data".parse().unwrap());
    repair(&mut simulation);
    let epoch = simulation.world.state.volumes[&volume].epoch;
    perform(&mut simulation, Action::Volume("data", VolumeAction::Restore));
    simulation.run(100);
    assert_ne!(simulation.world.state.volumes[&volume].epoch, epoch);
    let runs = simulation.hosts.containers.iter().filter(|container| container.volume.as_ref() == Some(&volume));
    assert_eq!(runs.map(|run| run.exit.is_some()).collect::<Vec<_>>(), [true, false]);
    assert!(simulation.world.state.restores.values().all(|restore| !restore.is_active()));
}

#[test]
fn an_update_keeps_an_outdated_replacement_that_is_the_only_one_to_serve() {
    let apply = |app, policy| (Action::Apply { service: "worker", app, policy }, 0);
    let steps =
        [(Action::RemoveStack, 20), apply(App::Migrates, Policy::Default), apply(App::HealthyOnce, Policy::StartFirst)];
    play_with(vec!["worker", "shard"], &steps);
}

#[test]
fn the_guarantees_hold_when_a_rollback_needs_a_second_pass() {
    let apply = |service, policy| Action::Apply { service, app: App::NeverStarts, policy };
    let steps = [
        (apply("shard", Policy::Default), 0),
        (apply("shard", Policy::RollbackConfig), 0),
        (Action::Node("b", NodeAction::PowerOff), 10),
        (Action::Replica("shard", 0, ReplicaAction::Kill), 10),
        (apply("db", Policy::Default), 10),
    ];
    play_with(vec!["shard", "db"], &steps);
}

#[test]
fn time_on_a_lost_node_does_not_make_a_spec_stable() {
    let apply = |app, policy| Action::Apply { service: "exporter", app, policy };
    play(&[
        (apply(App::HealthyOnce, Policy::StartFirst), 0),
        (Action::Node("a", NodeAction::PowerOff), 0),
        (apply(App::ExitsLate, Policy::Default), 20),
        (apply(App::HealthyOnce, Policy::OnFailure(FailureAction::Pause)), 20),
    ]);
}

#[test]
fn a_return_to_the_earlier_spec_keeps_a_replacement_that_is_the_only_one_to_serve() {
    let apply = |policy, seconds| (Action::Apply { service: "web", app: App::Works, policy }, seconds);
    let kill = |index, action, seconds| (Action::Replica("web", index, action), seconds);
    play_with(
        vec!["web"],
        &[
            kill(0, ReplicaAction::Kill, 0),
            apply(Policy::StartFirst, 2),
            apply(Policy::Default, 2),
            apply(Policy::Default, 10),
            kill(2, ReplicaAction::KillWithoutLeader, 2),
            kill(0, ReplicaAction::Kill, 0),
            apply(Policy::Default, 2),
            apply(Policy::Default, 10),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_a_waiting_replica_and_a_restart_get_a_failing_version_in_one_plan() {
    let apply = |service, policy, seconds| (Action::Apply { service, app: App::NeverStarts, policy }, seconds);
    let migration = |seconds| apply("migration", Policy::Default, seconds);
    play_with(
        vec!["migration", "site"],
        &[
            migration(0),
            migration(0),
            (Action::Service("site", ServiceAction::Scale(1)), 10),
            (Action::ColdStart("a"), 0),
            apply("site", Policy::OnFailure(FailureAction::Pause), 0),
            migration(0),
            migration(0),
            migration(0),
            migration(10),
        ],
    );
}

#[test]
fn the_guarantees_hold_when_no_node_accepts_the_replacement_of_a_drained_replica() {
    let apply = |policy| Action::Apply { service: "worker", app: App::MissingImage, policy };
    let drain = |node| Action::Node(node, NodeAction::Set(Availability::Drain));
    let actions = [
        apply(Policy::StartFirst),
        apply(Policy::RollbackConfig),
        drain("a"),
        Action::ArmVariants(false),
        drain("b"),
        apply(Policy::Default),
    ];
    play_with(vec!["worker", "site"], &actions.map(|action| (action, 0)));
}
