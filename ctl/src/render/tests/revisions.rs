//! Rendering of revisions, in `history` and `why`.

use roster_model::report::{GitCommit, Revision, RolledBack};

use super::*;

#[test]
fn what_was_applied_and_what_came_of_it() {
    let field = |path: &str| FieldChange {
        path: path.into(),
        before: Some("1".into()),
        after: Some("2".into()),
        is_public: true,
    };
    let change = |name: &str, action, fields| ServicePlan {
        docker_api: None,
        has_data: false,
        found_snapshots: Vec::new(),
        is_database: false,
        has_anonymous_data: false,
        replaces_data: false,
        failover: Vec::new(),
        service: name.parse().unwrap(),
        action,
        fields,
        slots: Vec::new(),
        volumes: Vec::new(),
        hold: None,
        scaling: None,
        directories: Vec::new(),
        warnings: Vec::new(),
    };
    let revision = |number, again, changes| Revision {
        never_up: Vec::new(),
        commit: (number > 1).then(|| GitCommit { id: "5d41402a".repeat(5), has_edits: number == 2 }),
        files: Vec::new(),
        is_rollback_target: false,
        stack: "hello".parse().unwrap(),
        number,
        at: before(100 - u64::from(number)),
        by: "operator/ann".into(),
        again,
        changes,
        rolled_back: number == 2,
    };
    let updated = vec![field("command"), field("environment.A"), field("image"), field("user")];
    let revisions = [
        revision(1, None, vec![change("hello/web", ServiceAction::Create, Vec::new())]),
        revision(
            2,
            None,
            vec![
                change("hello/db", ServiceAction::Create, Vec::new()),
                change("hello/web", ServiceAction::Update, updated),
                change("hello/old", ServiceAction::Remove, Vec::new()),
            ],
        ),
        revision(3, Some(1), Vec::new()),
    ];
    insta::assert_snapshot!("history", plain(&history::table(&revisions, false, NOW).render()));
    insta::assert_snapshot!("history_one", plain(&history::one(&revisions[1], NOW)));

    let event = |message: &str, cause| Event {
        version: Version(7),
        at: before(5),
        subject: Subject::Service { service: web() },
        message: message.into(),
        cause,
        user: None,
        action: None,
        node: None,
    };
    let mut tasks = problem();
    tasks.push(task(9, "iiii", TaskState::Running, None));
    let mut view = service();
    view.rolled_back = Some(RolledBack {
        version: Version(9),
        at: before(4),
        task: "dddd".parse().unwrap(),
        name: "web.4".into(),
        cause: Cause::Exited { code: 3 },
    });
    let known = roster_views::why::Known {
        services: vec![view],
        tasks,
        revision: Some(revisions[1].clone()),
        events: vec![
            Event { at: before(200), ..event("hello/web is created", None) },
            event("hello/web is updated", None),
            event("web.4 failed", Some(Cause::Exited { code: 3 })),
        ],
        ..roster_views::why::Known::default()
    };
    insta::assert_snapshot!("why", plain(&why::why(&known, NOW)));

    let mut late_crash = roster_views::why::Known { services: vec![service()], ..known };
    late_crash.services[0].assessment.problem = Some(roster_model::service_state::Problem::CrashLooping);
    assert!(why::why(&late_crash, NOW).contains("If the last one is the cause: rctl rollout undo hello/web"));
    late_crash.revision = Some(revisions[0].clone());
    assert!(!why::why(&late_crash, NOW).contains("rollout undo"), "a new service has no earlier version");
}
