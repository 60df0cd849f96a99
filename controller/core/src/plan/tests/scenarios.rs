//! One test per scenario; the golden output is in `snapshots/`.

use super::scenario::play;

macro_rules! scenarios {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                let text = include_str!(concat!("../scenarios/", stringify!($name), ".txt"));
                insta::with_settings!({ omit_expression => true, prepend_module_to_snapshot => false }, {
                    insta::assert_snapshot!(stringify!($name), play(text));
                });
            }
        )*
    };
}

scenarios! {
    address_in_full_subnet
    address_is_stable
    address_of_orphaned_task
    address_start_first
    address_upgrade
    anonymous_volumes
    anonymous_volumes_return
    autoscale
    brake
    brake_by_hand
    brake_nodes_return
    budget_and_lost_nodes
    budget_and_unplaced_replicas
    canary
    canary_fails
    canary_global
    canary_is_replaced
    canary_is_undone
    canary_loses_its_node
    canary_of_all
    canary_of_what_never_ran
    clock_of_host
    clock_set
    clock_set_in_rollout
    clock_set_under_brake
    container
    container_loses_its_node
    crash_loop
    create_and_scale
    devices
    directory_pins
    directory_shared
    down_before_start
    drain_and_pause
    drain_fits_nowhere
    drain_some_at_once
    drain_two_at_once
    drain_and_unplaced_update
    drain_during_an_update
    drain_start_first
    drain_start_first_fails
    failed_migration
    failed_start_first_update
    failed_update_is_scaled_down
    failed_update_does_not_spread
    gives_up
    global
    history_is_bounded
    host_ports
    job_at_most_once
    jobs_finish
    maintenance
    maintenance_and_the_brake
    maintenance_and_the_clock
    maintenance_of_a_drained_node
    maintenance_singleton
    no_node
    node_down_alone
    node_down_moves
    node_down_while_stopping
    old_reports
    once_fails_for_good
    one_off
    one_off_loses_its_node
    one_off_is_removed
    only_what_changed
    order
    order_after_failures
    order_circle
    order_fails_for_good
    order_in_updates
    order_not_required
    order_of_replicas
    order_restarts_with_it
    order_when_draining
    order_when_the_node_returns
    other_runtime
    ports_in_host_network
    placement
    placement_busy
    placement_most_replicas
    placement_spread
    preview
    rebalance_by_hand
    rebalance_changes_its_mind
    rebalance_fails
    rebalance_flapping
    rebalance_full
    rebalance_joins
    rebalance_leaves_alone
    rebalance_returns
    rebalance_waits
    rebalance_zones
    rejected_backs_off
    removal
    removal_order
    removal_undone
    remove_node
    remove_node_singleton
    reservations
    restart_backoff
    restart_backoff_is_capped
    restart_delay_zero
    restart_in_place
    restart_of_what_ended
    restart_on_a_lost_node
    restart_one
    restart_rolls
    restart_singleton
    restart_start_first
    restart_then_update
    rollback
    rollback_start_first
    rollback_to_last_success
    rollout_all_at_once
    rollout_tolerates
    rollout_changes_its_mind
    rollout_fixes_a_bad_one
    rollout_held_by_failures
    rollout_parallel_with_delay
    rollout_paused
    rollout_paused_before
    rollout_start_first
    rollout_start_first_changes_its_mind
    rollout_start_first_fails
    rollout_start_first_loses_its_node
    rollout_start_first_loses_its_old_node
    rollout_stop_first
    rollout_undone
    schedule_node_returns_elsewhere
    schedule_nodes_of_uneven_size
    schedule_waits_for_room
    schedule_zones_of_uneven_size
    singleton
    singleton_available
    singleton_is_updated
    singleton_loses_its_lease
    singleton_returns
    scale_down_after_a_loss
    scale_down_keeps_what_runs
    scale_down_sharing
    schedule
    schedule_and_the_clock
    schedule_and_the_summer
    schedule_fails
    schedule_held
    schedule_is_changed
    schedule_missed
    schedule_overlaps
    sharing
    sharing_follows
    sharing_global
    sharing_when_draining
    spread
    stop_and_start
    two_writers
    update_stays_even
    volume_abandoned
    volume_anywhere
    volume_changes_its_writer
    volume_is_given_up
    volume_move
    volume_move_fails
    volume_move_refused
    volume_move_together
    volume_of_global_service
    volume_per_replica
    volume_revert
    volume_upgrade
    volumes_together
    why_there
    volumes_apart
    volume_pins
}

/// A scenario that is missing from the list above would never run.
#[test]
fn every_scenario_is_listed() {
    let listed = include_str!("scenarios.rs");
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/plan/scenarios")).unwrap() {
        let path = file.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        assert!(listed.lines().any(|line| line.trim() == name), "{name} is not listed");
    }
}
