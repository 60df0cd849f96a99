//! The ownership of host names, URLs and ports 80 and 443.

use roster_controller_core::state::command::RolloutAction;
use roster_model::spec::Route;

use super::*;

fn routed(urls: &[&str]) -> ServiceSpec {
    ServiceSpec { routes: urls.iter().map(|url| Route::parse(url).expect("a URL")).collect(), ..web(1) }
}

fn put_in(name: &str, services: &[(&str, ServiceSpec)], prune: bool) -> Command {
    let Command::PutStack { mut stack, .. } = put(services) else { panic!("it puts a stack") };
    stack.name = name.parse().expect("a name");
    Command::PutStack { stack, prune, base: None, record: None, found: Default::default() }
}

fn refusal(state: &mut ClusterState, command: Command) -> Refusal {
    match apply(state, command) {
        Outcome::Refused(refusal) => refusal,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_host_name_belongs_to_one_stack_until_that_is_removed() {
    let mut state = ClusterState::default();
    let both = [("web", routed(&["https://a.example"])), ("api", routed(&["https://a.example/api"]))];
    assert_eq!(apply(&mut state, put(&both)), Outcome::Applied);
    let other = put_in("a", &[("web", routed(&["http://a.example/other"]))], false);
    let refused = refusal(&mut state, other.clone()).to_string();
    assert!(refused.starts_with("service a/web cannot use the host name a.example, which belongs to the stack s"));
    apply(&mut state, Command::RemoveStack { stack: id("web").stack });
    assert_eq!(apply(&mut state, other), Outcome::Applied);
    assert_eq!(Vec::from_iter(state.served_routes().keys().map(ToString::to_string)), ["a/web"]);
}

#[test]
fn a_url_moves_between_services_only_in_one_step() {
    let mut state = ClusterState::default();
    let site = routed(&["http://a.example"]);
    apply(&mut state, put(&[("blue", site.clone()), ("green", web(1))]));
    let versions = |state: &ClusterState| Vec::from_iter(state.services.values().map(|service| service.spec_version));
    let before = versions(&state);
    assert!(matches!(refusal(&mut state, put(&[("green", site.clone())])), Refusal::RouteConflict { .. }));
    assert_eq!(apply(&mut state, put(&[("blue", web(1)), ("green", site)])), Outcome::Applied);
    assert_eq!(versions(&state), before, "no task is outdated");
}

#[test]
fn a_renamed_service_serves_its_url_until_its_successor_is_up() {
    let mut state = running();
    let site = ServiceSpec { mode: web(2).mode, ..routed(&["http://a.example"]) };
    apply(&mut state, put(&[("web", site.clone())]));
    report_all(&mut state, TaskState::Running);
    assert_eq!(apply(&mut state, put_in("s", &[("site", site)], true)), Outcome::Applied);
    assert_eq!(Vec::from_iter(state.served_routes().into_keys()), [&id("web")]);
    let plan = plan(&state, &Timestamp(60).into(), 2);
    apply(&mut state, Command::ApplyPlan { base: plan.base, changes: plan.changes });
    report_all(&mut state, TaskState::Running);
    assert_eq!(Vec::from_iter(state.served_routes().into_keys()), [&id("site")]);
}

#[test]
fn an_undo_cannot_take_a_name_back_from_another_stack() {
    let mut state = ClusterState::default();
    apply(&mut state, put(&[("web", routed(&["http://a.example"]))]));
    apply(&mut state, put(&[("web", ServiceSpec::of_image("app:2", 1))]));
    assert_eq!(apply(&mut state, put_in("t", &[("web", routed(&["http://a.example"]))], false)), Outcome::Applied);
    let undo = Command::ChangeRollout { services: [id("web")].into(), action: RolloutAction::Undo, by: "ann".into() };
    assert!(matches!(refusal(&mut state, undo), Refusal::HostNameTaken { holder, .. } if holder.stack.as_str() == "t"));
}

#[test]
fn routes_and_published_ports_exclude_each_other() {
    let mut state = ClusterState::default();
    let (http, https) = (routed(&["http://a.example"]), routed(&["https://a.example"]));
    assert_eq!(apply(&mut state, put(&[("web", http), ("tls", publishing(Some(443), None))])), Outcome::Applied);
    let on_80 = put_in("t", &[("proxy", publishing(Some(80), Some("127.0.0.1")))], false);
    assert!(matches!(refusal(&mut state, on_80.clone()), Refusal::PortServesRoutes { port: 80, .. }));
    assert!(matches!(refusal(&mut state, put(&[("web", https.clone())])), Refusal::RoutePortTaken { port: 443, .. }));
    assert_eq!(apply(&mut state, put_in("s", &[("web", https)], true)), Outcome::Applied);
    apply(&mut state, put(&[("web", web(1))]));
    assert_eq!(apply(&mut state, on_80), Outcome::Applied);
}
