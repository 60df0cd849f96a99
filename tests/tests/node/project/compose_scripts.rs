//! The commands of wrapper scripts and Makefiles that were written for Docker Compose.

use roster_tests::cluster::Cluster;

use super::{IDLE, Project};

/// Finds variables in the output of `env`.
fn values<'a, const N: usize>(output: &'a str, names: [&str; N]) -> [&'a str; N] {
    names.map(|name| output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or("unset"))
}

#[test]
#[ignore = "needs root"]
fn options_before_any_command_select_the_project_and_names_keep_their_spelling() {
    let cluster = Cluster::start();
    let project = Project::new(&cluster, &format!("name: usual\nservices: {{admin: {{image: roster-hello, {IDLE}}}}}"));
    project.ok("up");
    std::fs::create_dir(project.directory.path().join("lib")).unwrap();
    project.write("vars", "TOKEN=from-file\n");
    project.write("app.env", "PLACE=project\n");
    project.write(
        "lib/base.yaml",
        &format!(
            "services:\n  Admin: {{image: roster-hello, {IDLE}, env_file: app.env, environment: [DRY_RUN]}}\n  \
             shop.test: {{image: roster-hello, {IDLE}, profiles: [tools]}}\n"
        ),
    );
    project.write("lib/more.yaml", "services: {unready: {image: roster-hello, env_file: missing.env}}");
    let leading = "--ansi never -p shop -f lib/base.yaml --project-directory . --env-file vars --profile tools";
    let ok = |line: &str| project.ok(&format!("{leading} {line}"));

    assert_eq!(ok("ps -q"), "");
    ok("-f lib/more.yaml up -d Admin --remove-orphans");
    ok("up -d --scale shop.test=2");
    assert_eq!(ok("ps -q").lines().count(), 3);
    assert_eq!(
        values(&ok("exec -T -e TOKEN Admin env"), ["ROSTER_STACK", "PLACE", "TOKEN"]),
        ["shop", "project", "from-file"]
    );
    assert_eq!(values(&ok("exec shop.test.2 env"), ["ROSTER_TASK_NAME"]), ["shop-test.2"]);
    assert_eq!(
        values(&ok("run --rm --no-deps -e DRY_RUN=1 -e TOKEN Admin env"), ["DRY_RUN", "TOKEN"]),
        ["1", "from-file"]
    );
    ok("logs Admin");

    let before = ok("ps -q");
    ok("up --scale shop.test=2 --force-recreate");
    let after = ok("ps -q");
    assert!(after.lines().count() == 3 && after.lines().all(|id| !before.contains(id)), "{before}\n{after}");

    let typo = project.rctl("-f typo.yaml exec admin true");
    assert!(typo.code == 1 && typo.stderr.contains("typo.yaml"), "{typo:?}");
    ok("rm");
    ok("stop Admin");
    ok("rm -f");
    assert_eq!(project.ok("services -q"), "shop/shop-test\nusual/admin\n");
    ok("rm -sf");
    assert_eq!(project.ok("services -q"), "usual/admin\n");
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn one_apply_delivers_the_change_of_a_base_and_down_spares_the_images_of_others() {
    let cluster = Cluster::start();
    let project = Project::new(
        &cluster,
        &format!(
            "name: shop\nservices:\n  app: {{build: {{dockerfile_inline: 'FROM localhost/base'}}, {IDLE}}}\n  \
             base: {{image: localhost/base, build: ., deploy: {{replicas: 0}}}}\n  \
             plain: {{image: roster-hello, {IDLE}}}\n"
        ),
    );
    let edit = |version: u32| project.write("Dockerfile", &format!("FROM roster-hello\nENV VERSION={version}\n"));
    let deployed = || values(&project.ok("exec app env"), ["VERSION"]).concat();
    for version in [1, 2] {
        edit(version);
        assert_eq!(project.rctl("plan").code, 2);
        project.ok("up");
        assert_eq!(deployed(), version.to_string());
        assert_eq!(project.rctl("plan").code, 0);
    }
    edit(3);
    project.ok("up --no-build");
    assert_eq!(deployed(), "2");
    project.ok("build app plain");
    project.ok("up --no-build");
    assert_eq!(deployed(), "3");

    edit(4);
    project.ok("up app");
    assert_eq!(deployed(), "4");

    let other = Project::new(&cluster, &format!("name: other\nservices: {{web: {{image: roster-hello, {IDLE}}}}}"));
    other.ok("up");
    let exists = |name| project.rctl(&format!("image inspect {name}")).code == 0;
    let images = || ["shop-app", "localhost/base", "roster-hello"].map(exists);
    project.ok("down --rmi local");
    assert_eq!(images(), [false, true, true]);
    project.ok("down --rmi all");
    assert_eq!(images(), [false, false, true]);
    other.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn pull_takes_a_name_for_a_service_and_only_warns_of_an_image_that_can_be_built() {
    let cluster = Cluster::start();
    let project = Project::new(
        &cluster,
        "name: shop\nservices:\n  web: {image: '127.0.0.1:1/web'}\n  app: {image: '127.0.0.1:1/app', build: .}\n  \
         own: {build: .}\n  loaded: {image: roster-hello, pull_policy: never}\n",
    );
    for (line, code, images) in [
        ("pull", 1, &["1/app", "1/web"][..]),
        ("pull -q --ignore-pull-failures", 0, &["1/app", "1/web"]),
        ("pull web", 1, &["1/web"]),
        ("pull app own loaded", 0, &["1/app"]),
        ("pull 127.0.0.1:1/other", 1, &["1/other"]),
    ] {
        let output = project.rctl(line);
        let all = ["1/app", "1/web", "1/other", "shop-own", "roster-hello"];
        let named: Vec<&str> = all.into_iter().filter(|image| output.stderr.contains(image)).collect();
        assert_eq!((output.code, &named[..]), (code, images), "{line}: {output:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_plan_names_a_deployed_command_whose_backslashes_change_their_meaning() {
    let cluster = Cluster::start();
    let compose = |command| {
        format!("name: shop\nservices: {{job: {{image: roster-hello, command: {command}, deploy: {{replicas: 0}}}}}}")
    };
    // The list has the words that release 0.7.0 made of the string.
    let project = Project::new(&cluster, &compose(r"[printf, '%s', 'a\nb']"));
    project.ok("up");
    project.write("compose.yaml", &compose(r#"'printf %s "a\nb"'"#));
    assert!(project.rctl("plan").stderr.contains("`command` of shop/job changes its meaning"));
    project.ok("up");
    assert_eq!(project.ok("run --rm job"), "a\nb");
    let unchanged = project.rctl("plan");
    assert!(unchanged.code == 0 && !unchanged.stderr.contains("meaning"), "{unchanged:?}");
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_service_that_is_not_deployed_means_no_other_stack_or_image() {
    let cluster = Cluster::start();
    let other = Project::new(&cluster, &format!("name: redis\nservices: {{store: {{image: roster-hello, {IDLE}}}}}"));
    other.ok("up");
    let project = Project::new(
        &cluster,
        &format!(
            "name: shop\nservices:\n  redis: {{image: roster-hello, {IDLE}}}\n  web: {{image: roster-hello, {IDLE}}}\n  \
             db: {{image: roster-hello, {IDLE}}}\n  tool: {{image: roster-hello, depends_on: [db]}}\n"
        ),
    );
    for (line, advice) in [("rm -fsv redis", "write redis/ for the stack"), ("create web", "`rctl up web`")] {
        let refused = project.rctl(line);
        assert!(refused.code != 0 && refused.stderr.contains(advice), "{refused:?}");
    }
    project.ok("up web");
    project.ok("run --rm --no-deps tool true");
    project.ok("rm -f web db");
    assert_eq!(project.ok("services -q"), "redis/store\nshop/tool\n");
    project.ok("down");
    other.ok("down");
    cluster.down();
}
