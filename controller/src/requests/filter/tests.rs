use std::fmt::Write;

use roster_controller_core::state::command::{Change, Command, Entry, Outcome};
use roster_model::{
    spec::{ServiceSpec, StackSpec},
    time::Timestamp,
};

use super::*;

/// Two stacks that share a service name, two nodes, and tasks whose ids share prefixes.
fn cluster() -> ClusterState {
    let mut state = ClusterState::default();
    let mut version = 0;
    let mut apply = |state: &mut ClusterState, command: Command| {
        version += 1;
        let entry = Entry::new(Timestamp(version), command);
        assert_eq!(state.apply(roster_model::id::Version(version), &entry).outcome, Outcome::Applied);
    };
    for node in ["vm1", "vm2"] {
        let node = node.parse().expect("a name");
        apply(&mut state, Command::RegisterNode { node, description: Box::default() });
    }
    for (stack, services) in [("hello", ["web", "cache"]), ("shop", ["web", "worker"])] {
        let services = services.map(|name| (name.parse().expect("a name"), ServiceSpec::of_image("img", 2)));
        let stack = StackSpec::of_services(stack.parse().expect("a name"), services.into());
        apply(
            &mut state,
            Command::PutStack { stack, prune: false, base: None, record: None, found: Default::default() },
        );
    }
    let tasks = [("ab1", "hello/web", 1, "vm1"), ("ab2", "hello/web", 2, "vm2"), ("ab12", "shop/worker", 1, "vm1")];
    let changes = tasks.into_iter().flat_map(|(id, service, slot, node)| {
        let task: TaskId = id.parse().expect("an id");
        let service: ServiceId = service.parse().expect("an id");
        let create = Change::CreateTask {
            past: Default::default(),
            task: task.clone(),
            spec_version: state.services[&service].spec_version,
            service,
            slot: Slot::Replica(slot),
            not_before: None,
            attempt: 0,
            replaces: None,
            cause: None,
        };
        [create, Change::AssignTask { task, node: node.parse().expect("a name"), shares_with: None }]
    });
    let command = Command::ApplyPlan { base: state.plan_base, changes: changes.collect() };
    apply(&mut state, command);
    state
}

fn filter(stack: &str, service: &str, task: &str, node: &str) -> wire::Filter {
    let given = |text: &str| (text != "-").then(|| text.to_owned());
    wire::Filter { stack: given(stack), service: given(service), task: given(task), node: given(node) }
}

/// Services and tasks selected, or the error.
fn reported(state: &ClusterState, filter: &wire::Filter) -> String {
    match Selection::resolve(state, filter) {
        Err(error) => format!("{error}"),
        Ok(selection) => {
            let services: Vec<String> =
                state.services.keys().filter(|id| selection.has_service(id)).map(ToString::to_string).collect();
            let tasks: Vec<String> =
                state.tasks.values().filter(|task| selection.has_task(task)).map(|task| task.id.to_string()).collect();
            format!("services {} | tasks {}", services.join(" "), tasks.join(" "))
        }
    }
}

#[test]
fn golden() {
    let state = cluster();
    let cases = [
        ["-", "-", "-", "-"],
        ["hello", "-", "-", "-"],
        ["hallo", "-", "-", "-"],
        ["zzzzzz", "-", "-", "-"],
        ["No", "-", "-", "-"],
        ["-", "cache", "-", "-"],
        ["-", "web", "-", "-"],
        ["hello", "web", "-", "-"],
        ["-", "shop/web", "-", "-"],
        ["hello", "shop/web", "-", "-"],
        ["-", "cashe", "-", "-"],
        ["-", "shop/wrker", "-", "-"],
        ["-", "a/b/c", "-", "-"],
        ["-", "-", "ab1", "-"],
        ["-", "-", "ab12", "-"],
        ["-", "-", "ab", "-"],
        ["shop", "-", "ab", "-"],
        ["-", "-", "zz", "-"],
        ["-", "-", "web", "-"],
        ["-", "-", "../x", "-"],
        ["-", "-", "web.2", "-"],
        ["-", "-", "hello/web.2", "-"],
        ["hello", "-", "web.2", "-"],
        ["-", "-", "worker.1", "-"],
        ["-", "-", "worker.7", "-"],
        ["-", "shop/web", "worker.1", "-"],
        ["-", "-", "-", "vm1"],
        ["-", "-", "-", "vm3"],
        ["hello", "-", "-", "vm1"],
    ];
    let mut text = String::new();
    for [stack, service, task, node] in cases {
        let reported = reported(&state, &filter(stack, service, task, node));
        writeln!(text, "{stack} {service} {task} {node}\n    {reported}").expect("a String takes whatever is written");
    }
    insta::assert_snapshot!(text);
}

#[test]
fn an_empty_cluster_says_so() {
    let state = ClusterState::default();
    assert_eq!(
        reported(&state, &filter("hello", "-", "-", "-")),
        r#"there is no stack "hello": there are no stacks yet"#
    );
    assert_eq!(reported(&state, &filter("-", "-", "-", "vm1")), r#"there is no node "vm1": there are no nodes yet"#);
}

#[test]
fn many_candidates_are_counted() {
    let names = (0..20).map(|n| format!("t{n}"));
    let error = ambiguous("task", "t", names).to_string();
    assert!(error.contains("t7, and 12 more"), "{error}");
}

#[test]
fn distances() {
    assert_eq!(distance("web", "web"), 0);
    assert_eq!(distance("wbe", "web"), 2);
    assert_eq!(distance("", "web"), 3);
    assert_eq!(distance("cashe", "cache"), 1);
}

/// Users often ask for the events of objects that were removed.
#[test]
fn removed_objects_are_resolved_from_events() {
    let mut state = cluster();
    let version = |state: &ClusterState| roster_model::id::Version(state.version.0 + 1);
    for name in ["hello/web", "hello/cache"] {
        let service: ServiceId = name.parse().expect("an id");
        let remove = Command::RemoveService { service: service.clone() };
        let tasks: Vec<TaskId> = state.tasks_of(&service).map(|task| task.id.clone()).collect();
        state.apply(version(&state), &Entry::new(Timestamp(100), remove));
        let cause = || roster_model::cause::Cause::ShimLost { host_restarted: false };
        let end = |task: &TaskId| {
            [Change::OrphanTask { task: task.clone(), cause: cause() }, Change::RemoveTask { task: task.clone() }]
        };
        let changes = tasks.iter().flat_map(end).chain([Change::ForgetService { service }]).collect();
        let forget = Command::ApplyPlan { base: state.plan_base, changes };
        assert_eq!(state.apply(version(&state), &Entry::new(Timestamp(101), forget)).outcome, Outcome::Applied);
    }
    let reported = |stack, service, task, node| {
        let Ok(selection) = Selection::resolve_past(&state, &filter(stack, service, task, node)) else { return 0 };
        let about = |event: &&std::sync::Arc<roster_model::report::Event>| match &event.subject {
            roster_model::report::Subject::Service { service } => selection.has_service(service),
            roster_model::report::Subject::Task { task, service, slot } => {
                selection.has_past_task(task, service, slot, event.node.as_ref())
            }
            _ => false,
        };
        state.events().filter(about).count()
    };
    assert!(Selection::resolve(&state, &filter("hello", "-", "-", "-")).is_err());
    let (stack, cache, second) =
        (reported("hello", "-", "-", "-"), reported("-", "cache", "-", "-"), reported("-", "-", "ab2", "-"));
    assert!(stack > second + cache && second > 0 && cache > 0, "{stack} {second} {cache}");
    assert_eq!(reported("-", "-", "hello/web.2", "-"), second);
    assert_eq!(reported("-", "hello/cache", "-", "-"), cache);
    assert_eq!(reported("-", "cachet", "-", "-"), 0);
    assert_eq!(reported("hello", "-", "-", "vm1"), 0);

    // As later events arrive, the task's own leave the latest thousand, and are then compressed.
    let mut later = roster_model::report::Event::clone(state.events().next_back().expect("an event"));
    later.subject = roster_model::report::Subject::Cluster;
    for _ in 0..6 {
        later.version = version(&state);
        state.tell(&vec![later.clone(); 500]);
        assert!(Selection::resolve_past(&state, &filter("-", "-", "hello/web.2", "-")).is_ok(), "{}", later.version);
    }
}
