use std::time::Duration;

use roster_controller_planner::world::{World, node_id, service_id};
use roster_model::{
    node::{NodeDescription, NodeState},
    spec::{DOWN_AFTER, MetricProbe, RequestBalancing, ServiceSpec},
};
use roster_proto::wire::{self, task_figure::Figure};

use super::*;

#[test]
fn a_shared_queue_is_distinguished_from_balanced_replicas() {
    assert!(looks_shared(&[400.0, 391.0, 396.0], 20.0) && looks_shared(&[7.0, 7.0], 20.0));
    for values in [&[400.0][..], &[0.0, 0.0], &[18.0, 19.0], &[400.0, 30.0]] {
        assert!(!looks_shared(values, 20.0), "{values:?}");
    }
}

/// One replica on the node `server`, whose clients use the proxy on the node `client`.
struct ProxiedService {
    world: World,
    usage: UsageStore,
    autoscale: Autoscale,
}

impl ProxiedService {
    fn new(measure: Measure) -> Self {
        let autoscale = Autoscale { min: 1, max: 9, measure, target: MILLI, down_after: DOWN_AFTER, metric: None };
        let mut spec = ServiceSpec::of_image("web:1", 1);
        (spec.autoscale, spec.balance) = (Some(autoscale.clone()), Some(RequestBalancing::default()));
        let mut world = World::default();
        world.describe("server", NodeDescription::default());
        world.put(&[("web", spec)], false);
        for _ in 0..3 {
            world.plan();
            world.simulate_agents();
        }
        world.advance(Duration::from_secs(60));
        world.describe("client", NodeDescription::default());
        Self { world, usage: UsageStore::default(), autoscale }
    }

    /// The replica gets 4 requests per second that bypass the proxies.
    fn report_replica(&self, in_flight: u64, from_hosts: u64) {
        let task = self.world.state.tasks_of(&service_id("web")).next().unwrap().id.to_string();
        for second in 0..3 {
            let value = if self.autoscale.measure == Measure::Requests { 4 * second } else { in_flight };
            let figures = wire::Figures {
                at: second * 1_000_000,
                tasks: vec![wire::TaskFigure { task: task.clone(), figure: Some(Figure::Value(value)) }],
                in_flight: [(task.clone(), in_flight)].into(),
                in_flight_from_hosts: [(task.clone(), from_hosts)].into(),
                proxy: Some(wire::ProxyFigures::default()),
                ..Default::default()
            };
            self.usage.record(&node_id("server"), figures);
        }
    }

    /// The proxy gets 10 requests per second.
    fn report_proxy(&self, in_flight: u64, refused_per_second: u64) {
        for second in 0..3 {
            let (requests, refused) = (10 * second, refused_per_second * second);
            let counts = wire::proxy_figures::Service { requests, refused, in_flight, ..Default::default() };
            let services = [(service_id("web").to_string(), counts)].into();
            let proxy = Some(wire::ProxyFigures { services, ..Default::default() });
            self.usage
                .record(&node_id("client"), wire::Figures { at: second * 1_000_000, proxy, ..Default::default() });
        }
    }

    /// The total, the requests in flight, and the measured replicas. Only those can be removed.
    fn load(&self) -> (u64, u64, u32) {
        let World { state, clock, .. } = &self.world;
        let (sampler, service) =
            (Sampler { state, usage: &self.usage, clock, now: Instant::now() }, &state.services[&service_id("web")]);
        let load = sampler.measure(service, &self.autoscale, &sampler.proxied(service)).load.unwrap();
        (load.total / MILLI, load.in_flight / MILLI, load.measured)
    }
}

#[tokio::test(start_paused = true)]
async fn requests_count_once_whether_or_not_they_pass_a_proxy() {
    for (case, at_proxy, at_replica, from_hosts, expected) in [
        ("HTTP/1.1", 20, 20, 20, 20),
        ("one HTTP/2 connection", 20, 1, 1, 20),
        ("held", 20, 0, 0, 20),
        ("HTTP/2 and other containers", 20, 6, 1, 25),
        ("HTTP/1.1 and a program on a host", 20, 23, 23, 23),
    ] {
        for (measure, total) in [(Measure::Concurrency, expected), (Measure::Requests, 14)] {
            let service = ProxiedService::new(measure);
            service.report_replica(at_replica, from_hosts);
            service.report_proxy(at_proxy, 0);
            assert_eq!(service.load(), (total, expected, 1), "{case}, {measure:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_replica_is_removed_while_a_proxy_refuses_requests_or_does_not_report() {
    let mut service = ProxiedService::new(Measure::Concurrency);
    service.report_replica(2, 0);
    service.report_proxy(5, 1);
    assert_eq!(service.load(), (7, 7, 0), "it refuses requests");
    service.report_proxy(5, 0);
    assert_eq!(service.load(), (7, 7, 1));

    tokio::time::advance(Duration::from_secs(5)).await;
    service.report_replica(2, 0);
    assert_eq!(service.load(), (2, 2, 0), "its node is silent");
    service.world.set_node("client", NodeState::Down);
    assert_eq!(service.load(), (2, 2, 1), "its node is Down");
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_the_source_without_a_value_is_the_stated_reason_for_not_scaling_down() {
    let ProxiedService { mut world, usage, autoscale } = ProxiedService::new(Measure::Concurrency);
    let autoscale = Autoscale { measure: Measure::Metric, metric: Some("queue/jobs".parse().unwrap()), ..autoscale };
    let mut queue = ServiceSpec::of_image("queue:1", 2);
    queue.metrics.insert("jobs".to_owned(), MetricProbe::new(vec!["jobs".to_owned()]));
    world.put(&[("queue", queue)], false);
    for _ in 0..3 {
        world.plan();
        world.simulate_agents();
    }
    let World { state, clock, .. } = &world;
    let task = state.tasks_of(&service_id("queue")).next().unwrap();
    let sample =
        wire::MetricSample { task: task.id.to_string(), name: "jobs".to_owned(), outcome: Some(Outcome::Value(0.0)) };
    usage.record(task.node.as_ref().unwrap(), wire::Figures { metrics: vec![sample], ..Default::default() });
    let sampler = Sampler { state, usage: &usage, clock, now: Instant::now() };
    let measurement = sampler.measure(&state.services[&service_id("web")], &autoscale, &Proxied::default());
    assert_eq!(measurement.warning.unwrap(), "no replica is removed until all replicas of queue report queue/jobs");
}
