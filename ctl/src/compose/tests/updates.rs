//! How services are updated, and what becomes of updates that fail.

use roster_model::spec::{FailureAction, Mode, RestartCondition, UpdateOrder};

use super::*;

#[test]
fn an_update_that_fails_goes_back_on_request() {
    let spec = service(
        "deploy: {update_config: {failure_action: rollback, max_failure_ratio: 0.25}, \
         rollback_config: {parallelism: 0, order: start-first, failure_action: continue}}",
    );
    assert_eq!((spec.update.failure_action, spec.update.max_failure_ratio), (FailureAction::Rollback, 250_000));
    assert!(!spec.update.tolerates(2, 4) && spec.update.tolerates(1, 4));
    let back = spec.rollback.expect("it says how");
    assert_eq!(
        (back.parallelism, back.order, back.failure_action),
        (0, UpdateOrder::StartFirst, FailureAction::Continue)
    );
    assert_eq!(service("deploy: {rollback_config: {order: stop-first}}").rollback, None);
}

#[test]
fn a_job_is_not_started_again_after_its_end() {
    for (text, mode, condition) in [
        ("deploy: {mode: replicated-job, replicas: 3}", Mode::Replicated { replicas: 3 }, RestartCondition::OnFailure),
        ("deploy: {mode: global-job, restart_policy: {max_attempts: 2}}", Mode::Global, RestartCondition::OnFailure),
        ("restart: 'no'\ndeploy: {mode: global-job}", Mode::Global, RestartCondition::Never),
        ("deploy: {mode: global}", Mode::Global, RestartCondition::Always),
    ] {
        let spec = service(text);
        assert_eq!((spec.mode, spec.restart.condition), (mode, condition), "{text}");
    }
}

#[test]
fn the_first_replicas_are_fewer_than_all() {
    let spec = |first: u32, replicas: u32| {
        format!("services: {{web: {{image: a, x-canary: {first}, deploy: {{replicas: {replicas}}}}}}}")
    };
    let canary = |text: &str| read_with(text, &[]).expect("it is right").0.services.values().map(|it| it.canary).sum();
    assert_eq!((canary(&spec(2, 5)), said(&spec(2, 5))), (2_u32, vec![]));
    assert_eq!(said(&spec(0, 5)), Vec::<String>::new());
    // It stays in the spec: there may be more replicas one day.
    assert_eq!(canary(&spec(3, 3)), 3_u32);
    assert_eq!(said(&spec(3, 3)), ["`x-canary: 3` has no effect: the service has no more than 3 replicas"]);
}
