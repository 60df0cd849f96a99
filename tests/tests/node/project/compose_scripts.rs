//! The commands of wrapper scripts and Makefiles that were written for Docker Compose.

use roster_tests::{cluster::Cluster, wait};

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
    assert_eq!(project.ok("images -q --filter names=shop-app"), "", "the earlier builds are removed too");
    project.ok("down --rmi all");
    assert_eq!(images(), [false, false, true]);
    assert_eq!(project.ok("images -q --filter names=localhost/base"), "");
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

#[test]
#[ignore = "needs root"]
fn a_service_gets_the_input_that_is_meant_for_its_command() {
    let cluster = Cluster::start();
    let project = Project::new(&cluster, &format!("name: shop\nservices: {{db: {{image: roster-hello, {IDLE}}}}}"));
    project.write("lines", "1\n2\n");
    project.ok("up");
    for script in [
        "cat lines | $RCTL exec db cat",
        "cat lines | $RCTL run --rm db cat",
        "cat lines | { $RCTL exec -T db cat; true; }",
        "cat lines | { $RCTL -f compose.yaml exec db cat; true; }",
    ] {
        assert_eq!(project.script(script).stdout, "1\n2\n", "{script}");
    }
    let each_line = "while read line; do $RCTL exec db cat; echo line $line; done";
    for script in [format!("cat lines | {each_line}"), format!("{each_line} < lines")] {
        let looped = project.script(&script);
        assert!(looped.stdout == "line 1\nline 2\n" && looped.stderr.contains("input is ignored"), "{looped:?}");
    }
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn rm_with_volumes_removes_only_the_anonymous_ones_of_a_service() {
    let cluster = Cluster::start();
    let service = format!("{{image: roster-hello, {IDLE}, volumes: [/cache, 'data:/data']}}");
    let compose = |services: &str| format!("name: shop\nservices: {{{services}}}\nvolumes: {{data: {{}}}}");
    let project = Project::new(&cluster, &compose(&format!("shop: {service}, web: {service}, db: {service}")));
    let volumes = || {
        let names = project.ok("volume ls -q");
        Vec::from_iter(names.lines().map(|name| name.split('.').next().unwrap())).join(" ")
    };
    project.ok("up");
    let refused = project.rctl("rm -fv web");
    assert!(refused.code == 1 && refused.stderr.contains("shop/web is not stopped"), "{refused:?}");
    project.ok("rm -fsv web");
    assert_eq!(volumes(), "_shop_db _shop_shop shop_data");
    project.ok("stop web db");
    project.ok("rm -fv");
    assert_eq!(volumes(), "_shop_shop shop_data");
    // The stack now has the name of its only service, and then it has no service.
    for line in ["rm -fsv shop", "rm -fsv shop web", "stop web"] {
        project.ok(line);
        assert_eq!([project.ok("services -q"), volumes()], ["", "shop_data"], "{line}");
    }
    project.ok("rm -v shop");
    assert_eq!(volumes(), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn lists_and_logs_cover_what_compose_would_show() {
    let cluster = Cluster::start();
    let other = Project::new(&cluster, &format!("name: other\nservices: {{db: {{image: roster-hello, {IDLE}}}}}"));
    other.ok("up");
    let project = Project::new(
        &cluster,
        &format!(
            "name: shop\nservices:\n  web: {{build: {{dockerfile_inline: \"FROM roster-hello\\nENV A=1\"}}, {IDLE}}}\n  \
             job: {{image: roster-hello, command: echo done, restart: 'no'}}\n  \
             db: {{image: roster-hello}}\n  tool: {{image: roster-hello, profiles: [tools]}}\n"
        ),
    );
    project.ok("up web job");
    let count = |line: &str| project.ok(line).lines().count();
    wait::until("the job to end", || if count("-p shop ps -q job") == 0 { Ok(()) } else { Err("it runs") });
    let lines = ["-p shop ps -q", "-p shop ps -aq", "-p shop ps -q -f status=exited", "-p shop ps -q db", "ps -q tool"];
    assert_eq!(lines.map(count), [1, 2, 1, 0, 0]);
    let all = project.rctl("ps -q");
    assert!(all.stdout.lines().count() == 3 && all.stderr.contains("`rctl -p shop ps -q`"), "{all:?}");

    assert!(project.ok("logs tool job").contains("| done"));
    assert_eq!(project.ok("-p shop logs -f db tool"), "");

    assert_eq!(project.ok("images -q web"), project.ok("image inspect shop-web --format {{.Id}}"));
    assert_eq!(["images -q job tool", "-p shop images -q", "-p other images -q"].map(count), [1, 2, 1]);
    for line in ["ps -q typo", "logs job typo", "images typo"] {
        assert_eq!(project.rctl(line).code, 1, "{line}");
    }
    assert!(project.ok("version --short").starts_with("5."));
    project.ok("down");
    other.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn run_uses_the_settings_of_the_file_or_says_that_it_does_not() {
    let cluster = Cluster::start();
    let project = Project::new(
        &cluster,
        &format!(
            "name: shop\nservices:\n  web: &web {{image: roster-hello, {IDLE}, environment: {{MODE: $MODE}}, \
             volumes: ['./site:/site:ro', 'data:/data'], secrets: [key]}}\n  tool: {{<<: *web, profiles: [tools]}}\n  \
             roster-hello: {{image: roster-hello, environment: {{MODE: service}}, command: env}}\n\
             volumes: {{data: {{}}}}\nsecrets: {{key: {{file: site}}}}\n"
        ),
    );
    project.write("site", "text");
    project.write(".env", "MODE=old");
    project.ok("up web");
    let run = |line: &str| {
        let output = project.rctl(line);
        assert_eq!(output.code, 0, "{line}: {output:?}");
        let differences = output.stderr.split_once("differ from the file in: ").and_then(|(_, it)| it.split_once(';'));
        [values(&output.stdout, ["MODE"])[0], differences.map_or("", |(keys, _)| keys)].map(str::to_owned)
    };
    assert_eq!(run("run --rm web env"), ["old", ""]);
    assert_eq!(run("run --rm --pull=never tool env"), ["old", ""]);
    project.write(".env", "MODE=new");
    assert_eq!(run("run --rm web env"), ["old", "environment"]);
    assert_eq!(run("-f compose.yaml run --rm web env"), ["new", ""]);
    assert_eq!(run("-f compose.yaml run --rm -e MODE=own web env"), ["own", ""]);
    assert_eq!(run("run --rm tool env"), ["new", ""]);
    assert_eq!(values(&project.ok("exec web env"), ["MODE"]), ["old"]);
    assert_eq!(run("run --rm --no-deps roster-hello"), ["service", ""]);
    project.ok("down -v");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn no_recreate_scales_and_adds_services_but_replaces_no_replica() {
    let cluster = Cluster::start();
    let service = format!("{{image: roster-hello, {IDLE}, environment: {{MODE: $MODE}}}}");
    let project = Project::new(&cluster, &format!("name: shop\nservices: {{web: {service}, worker: {service}}}"));
    project.write(".env", "MODE=old");
    project.ok("stop");
    project.ok("up -d web");
    let first = project.ok("ps -q web");
    project.write(".env", "MODE=new");
    project.ok("up -d --no-recreate web");
    assert_eq!(project.ok("-p shop ps -q"), first);
    project.ok("up -d --no-recreate --scale web=2");
    assert!(project.ok("ps -q web").contains(&first));
    let mode = |replica| values(&project.ok(&format!("exec {replica} env")), ["MODE"]).concat();
    assert_eq!(["web.1", "web.2", "worker"].map(mode), ["old", "old", "new"]);
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn up_prints_the_output_of_a_named_one_shot_service() {
    let cluster = Cluster::start();
    let project = Project::new(&cluster, "name: shop\nservices: {keys: {image: roster-hello, command: echo key=42}}");
    assert!(project.ok("up keys").contains("key=42\n"));
    for line in ["up -d keys", "up", "apply keys"] {
        assert!(!project.ok(line).contains("key=42"), "{line}");
    }
    assert!(project.ok("--color always logs keys").contains('\x1b'));
    assert!(!project.ok("--color always logs --no-color keys").contains('\x1b'));
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_second_run_gets_the_files_that_were_generated_after_the_first() {
    let cluster = Cluster::start();
    let compose = "name: shop\nx-send: true\nservices: {tool: {image: roster-hello, volumes: ['./site:/site:ro']}}";
    let project = Project::new(&cluster, compose);
    for text in ["first", "second"] {
        project.write("site", text);
        assert_eq!(project.ok("run --rm tool cat /site"), text);
    }
    // Once a user has scaled the service to 0, `run` must not change what a scale-up starts.
    project.ok("up --settle 0s");
    project.ok("scale tool=0");
    project.write("site", "third");
    assert_eq!(project.ok("run --rm tool cat /site"), "second");
    project.ok("scale --settle 0s tool=1");
    assert_eq!(project.ok("exec tool cat /site"), "second");
    project.ok("down");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_failed_build_names_no_build_only_for_an_image_that_may_be_published() {
    let cluster = Cluster::start();
    let build = r#"build: {dockerfile_inline: "FROM roster-hello\nRUN false"}"#;
    let compose = format!("name: shop\nservices: {{own: {{{build}}}, public: {{{build}, image: 'localhost/app:1'}}}}");
    let project = Project::new(&cluster, &compose);
    for (line, is_named) in [("up own", false), ("up public", true)] {
        let failed = project.rctl(line);
        assert_eq!((failed.code, failed.stderr.contains("--no-build")), (1, is_named), "{failed:?}");
    }
    cluster.down();
}
