//! Readiness probes.

use roster_model::{
    listeners::AwaitedListeners,
    spec::ExposedPort,
    task::{Health, Readiness, TaskState},
};

use super::*;

fn task() -> Assignment {
    with_port(run_task("a", TaskSpec { readiness: with_healthcheck().healthcheck, ..spec() }))
}

#[tokio::test]
async fn a_replica_that_is_not_ready_is_unpublished_but_never_stopped() {
    let bench = Bench::new();
    let agent = bench.agent();
    bench.controller.want(set(1, [task()]));
    bench.controller.until_task(&id("a"), |status| status.readiness == Readiness::Ready).await;
    assert_eq!(bench.runtime.published().len(), 1, "it is reported ready only once its port is published");

    bench.runtime.set_sick(&id("a"), Some("overloaded\n"));
    let status = bench.controller.until_task(&id("a"), |status| !status.is_up()).await;
    assert_eq!(status.state, TaskState::Running);
    assert_eq!(status.cause.unwrap().to_string(), "its readiness probe failed: overloaded");
    controller::until("the port to close", || bench.runtime.published().is_empty().then_some(()).ok_or("open")).await;

    bench.runtime.set_sick(&id("a"), None);
    let status = bench.controller.until_task(&id("a"), |status| status.is_up()).await;
    assert_eq!((status.cause, bench.runtime.published().len()), (None, 1));
    assert_eq!((bench.calls("start").len(), bench.calls("stop").len()), (1, 0));
    agent.stop().await;
}

#[tokio::test]
async fn a_restart_of_the_agent_does_not_change_load_balancing() {
    for sick in [None, Some("overloaded")] {
        let bench = Bench::new();
        let agent = bench.agent();
        bench.controller.want(set(1, [task()]));
        bench.controller.until_task(&id("a"), |status| status.is_up()).await;
        bench.runtime.set_sick(&id("a"), sick);
        bench.controller.until_task(&id("a"), |status| status.is_up() == sick.is_none()).await;
        agent.crash().await;

        let before = bench.calls("publish").len();
        let agent = bench.agent();
        controller::until("the ports", || (bench.calls("publish").len() > before).then_some(()).ok_or("not yet")).await;
        let since = bench.calls("publish").split_off(before);
        assert!(since.iter().all(|call| call.contains("8080") == sick.is_none()), "{sick:?}: {since:?}");
        agent.stop().await;
    }
}

#[tokio::test]
async fn a_replica_without_a_probe_is_published_once_it_listens() {
    let bench = Bench::new();
    let agent = bench.agent();
    bench.runtime.open_port(9000);
    bench
        .controller
        .want(set(1, [Assignment { listen_ports: Some([80, 443].into()), ..with_port(run_task("a", spec())) }]));
    let status = bench.controller.until_task(&id("a"), |status| status.state == TaskState::Running).await;
    assert!(!status.is_up() && bench.runtime.published().is_empty());
    assert_eq!(status.cause.unwrap().to_string(), "it does not listen on port 80 or 443 yet");

    bench.runtime.open_port(80);
    let status = bench.controller.until_task(&id("a"), |status| status.is_up()).await;
    assert_eq!((status.cause, bench.runtime.published().len()), (None, 1));
    agent.stop().await;
}

#[tokio::test]
async fn a_replacement_that_does_not_listen_fails_also_after_a_restart_of_the_agent() {
    let bench = Bench::new();
    let agent = bench.agent();
    let ports = ExposedPort::parse("80").unwrap().collect();
    let awaited = AwaitedListeners {
        ports,
        any: true,
        timeout: Duration::from_millis(200),
        is_required: true,
        ..Default::default()
    };
    let task = with_port(run_task("a", with_healthcheck()));
    bench.runtime.open_port(9000);
    bench
        .controller
        .want(set(1, [Assignment { listen_ports: Some([80].into()), awaited_listeners: Some(awaited), ..task }]));
    let status = bench.controller.until_task(&id("a"), |status| status.health == Health::Unhealthy).await;
    assert!(status.cause.unwrap().to_string().starts_with("it does not listen on port 80 after"));
    assert!(bench.runtime.published().is_empty());
    agent.crash().await;

    let agent = bench.agent();
    let status = bench.controller.until_task(&id("a"), |status| status.health != Health::Unhealthy).await;
    assert_eq!(status.health, Health::Starting);
    bench.runtime.open_port(80);
    let status = bench.controller.until_task(&id("a"), |status| status.is_up()).await;
    assert_eq!(status.listeners.unwrap().ports.len(), 1);
    assert!(bench.calls("stop").is_empty());
    agent.stop().await;
}

#[tokio::test]
async fn a_failed_replacement_is_up_once_its_port_is_no_longer_awaited() {
    let bench = Bench::new();
    let agent = bench.agent();
    let task = |ports: &str| {
        let ports = ExposedPort::parse(ports).unwrap().collect();
        let awaited = AwaitedListeners {
            ports,
            any: true,
            timeout: Duration::from_millis(200),
            is_required: true,
            ..Default::default()
        };
        let task = with_port(run_task("a", spec()));
        Assignment { listen_ports: Some([80].into()), awaited_listeners: Some(awaited), ..task }
    };
    bench.runtime.open_port(80);
    bench.runtime.open_port(9000);
    bench.controller.want(set(1, [task("80-81")]));
    bench.controller.until_task(&id("a"), |status| status.health == Health::Unhealthy).await;
    bench.controller.want(set(2, [task("80")]));
    bench.controller.until_task(&id("a"), |status| status.is_up()).await;
    assert!(bench.calls("stop").is_empty());
    agent.stop().await;
}
