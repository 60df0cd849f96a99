use http::StatusCode;
use roster_model::spec::{Connection, NetworkSpec, ServiceSpec};

use super::*;
use crate::fixtures::{network, node, snapshot, task, view, with_tasks};

#[test]
fn a_service_is_in_the_stack_of_its_label_only_if_its_name_begins_with_it() {
    for (name, namespace, id) in [
        ("shop_web", Some("shop"), "shop/web"),
        ("shop_web", None, "docker-services/shop_web"),
        ("shopping", Some("shop"), "docker-services/shopping"),
    ] {
        let found = service_named(name, namespace.map(str::to_owned).as_ref()).unwrap();
        assert_eq!((found.to_string(), service_name(&found)), (id.to_owned(), name.to_owned()));
    }
}

#[test]
fn an_id_wins_over_a_name_and_a_name_over_a_prefix() {
    let all = [("abc1", "ab"), ("abc2", "abc1"), ("fff", "x")];
    let found = |given| find("node", given, all.iter(), |(id, name)| (id.to_string(), name.to_string()));
    for (given, id) in [("abc1", "abc1"), ("ab", "abc1"), ("f", "fff"), ("x", "fff")] {
        assert_eq!(found(given).unwrap().0, id, "{given}");
    }
    assert_eq!(found("abc").unwrap_err().status, StatusCode::BAD_REQUEST);
    assert_eq!(found("").unwrap_err().status, StatusCode::NOT_FOUND);
    assert_eq!(found("z").unwrap_err().message, "node z not found");
}

#[test]
fn a_replicas_name_finds_its_running_container() {
    let mut failed = task("t1", TaskState::Failed);
    (failed.created, failed.status.cause) = (Timestamp(99), Some(Cause::Exited { code: 3 }));
    let snapshot = with_tasks([failed, task("t2", TaskState::Running)]);
    let running = snapshot.container("/shop_web.1").unwrap();
    assert_eq!((running.id(), running.state()), (digest("t2").as_str(), State::Running));
    assert_eq!(running.labels()[NAMESPACE], "shop");
    assert_eq!(snapshot.container("t2").unwrap().id(), running.id());
    let exited = snapshot.container(&digest("t1")[..12]).unwrap();
    assert_eq!((exited.state(), exited.exit_code()), (State::Exited, 3));
    assert_eq!(snapshot.container("shop_web.2").unwrap_err().message, "No such container: shop_web.2");
}

#[test]
fn container_name_finds_only_a_single_replica() {
    for (replicas, is_found) in [(1, true), (2, false)] {
        let mut spec = ServiceSpec::of_image("app", replicas);
        let (network, aliases) = ("shop_default".parse().unwrap(), ["grafana".to_owned()].into());
        spec.task.networks = vec![Connection { network, aliases, address: None, gateway_priority: 0 }];
        let snapshot = snapshot(view(&spec), [task("t1", TaskState::Running)]);
        assert_eq!(snapshot.container("grafana").is_ok(), is_found);
        assert_eq!(snapshot.container("web").unwrap_err().status, StatusCode::NOT_FOUND);
    }
}

#[test]
fn a_task_has_no_container_before_it_has_a_node() {
    let pending = Task { node: None, ..task("t1", TaskState::Pending) };
    let snapshot = with_tasks([pending, task("t2", TaskState::Assigned)]);
    assert_eq!(snapshot.containers().map(|container| container.state()).collect::<Vec<_>>(), [State::Created]);
}

#[test]
fn constraints_accept_what_the_list_of_nodes_shows() {
    let mut snapshot = Snapshot::default();
    for node in [node("a", "a.example"), node("b", "c"), node("c", "c.example")] {
        snapshot.nodes.insert(node.id.clone(), node);
    }
    let id = node_id(&"a".parse().unwrap());
    for (given, expected) in [
        (format!("node.id!={id}").as_str(), "node.id != a"),
        ("node.id==a", "node.id == a"),
        ("node.hostname==a", "node.id == a"),
        ("node.hostname==a.example", "node.hostname == a.example"),
        ("node.hostname==c", "node.hostname == c"),
        ("node.labels.x==a", "node.labels.x == a"),
    ] {
        assert_eq!(snapshot.constraint(given.parse().unwrap()).to_string(), expected);
    }
}

#[test]
fn a_built_in_network_is_found_by_its_id_unless_a_network_has_that_name() {
    let (mut snapshot, id) = (Snapshot::default(), digest("host"));
    for given in ["host", &id, &id[..12]] {
        assert_eq!(snapshot.builtin_network(given), Some("host"));
    }
    let other = network(&id[..4], NetworkSpec::default());
    snapshot.networks.insert(other.name.clone(), other);
    assert_eq!(snapshot.builtin_network(&id[..4]), None);
    assert_eq!(snapshot.builtin_network("front"), None);
}
