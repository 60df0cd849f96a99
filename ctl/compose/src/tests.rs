//! End-to-end tests of the loader.

use std::{collections::BTreeMap, path::Path, time::Duration};

use nix::time::{ClockId, clock_gettime};
use proptest::prelude::*;
use roster_model::spec::{
    Connection, Device, HealthTest, IpcMode, MemorySwap, Mode, Mount, NetworkMode, NetworkSpec, PidMode, Port,
    Propagation, Protocol, RestartCondition, Seccomp, ServiceSpec, TmpfsOptions, Ulimit, UpdatePolicy,
};

use super::*;

mod autoscale;
mod builds;
mod extensions;
mod health;
mod http;
mod placement;
mod pre_start;
mod printed;
mod real_world;
mod rights;
mod secrets;
mod send;
mod several_files;
#[cfg(test)]
mod spellings;
mod tolerance;
mod updates;
mod variables;
mod volume_snapshots;
mod volumes;

fn in_folder(directory: &str, text: &str) -> Given {
    Given {
        files: vec![(Source::new("spec.yaml", text), None)],
        directory: directory.into(),
        variables: BTreeMap::new(),
    }
}

/// Reads a Compose file in /srv/shop, with these variables in the process environment.
pub(super) fn read_with(text: &str, environment: &[(&str, &str)]) -> Result<(StackSpec, Vec<Problem>), Problems> {
    let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let options = Options { environment, ..Options::default() };
    let mut diagnostics = Diagnostics::default();
    let read = read(in_folder("/srv/shop", text), &options, &mut diagnostics);
    diagnostics.finish(read.map(|loaded| loaded.stack))
}

/// Reads one service with this body, which must cause no errors or warnings.
fn service(body: &str) -> ServiceSpec {
    let text = format!("services:\n  web:\n    image: nginx\n{}", indent(body));
    let (stack, warnings) = read_with(&text, &[("HOME", "/home/ann"), ("OUTSIDE", "from outside")])
        .unwrap_or_else(|problems| panic!("{text}\n{problems}"));
    assert!(warnings.is_empty(), "{warnings:#?}");
    stack.services.into_values().next().expect("one service")
}

pub(super) fn service_with_warnings(body: &str) -> ServiceSpec {
    let text = format!("services:\n  web:\n    image: nginx\n{}", indent(body));
    let (stack, _) = read_with(&text, &[]).unwrap_or_else(|problems| panic!("{text}\n{problems}"));
    stack.services.into_values().next().expect("one service")
}

fn indent(body: &str) -> String {
    body.lines().map(|line| format!("    {line}\n")).collect()
}

/// The messages of all errors and warnings for a Compose file.
pub(super) fn output(text: &str) -> Vec<String> {
    let problems = match read_with(text, &[]) {
        Ok((_, warnings)) => warnings,
        Err(problems) => problems.found,
    };
    problems.into_iter().map(|problem| problem.message).collect()
}

#[test]
fn a_large_spec_reads_as_written() {
    let environment = BTreeMap::from([("HOME", "/home/ann"), ("TAG", "1.27"), ("OUTSIDE", "from outside")]);
    let options = Options {
        environment: environment.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ..Options::default()
    };
    let loaded = load(&["tests/good/shop.yaml"], &options).unwrap_or_else(|problems| panic!("{problems}"));
    let directory = std::env::current_dir().expect("a working directory").join("tests/good");
    let text = serde_json::to_string_pretty(&loaded.stack).expect("specs are JSON");
    insta::assert_snapshot!(text.replace(directory.to_str().expect("a path in UTF-8"), "FOLDER"));
    let warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    insta::assert_snapshot!(warnings.join("\n\n"));
}

#[test]
fn a_minimal_spec_has_the_defaults() {
    let mut least = ServiceSpec::of_image("nginx", 1);
    let network = "shop_default".parse().expect("a name");
    least.task.networks = vec![Connection { network, aliases: [].into(), address: None, gateway_priority: 0 }];
    least.restart = roster_model::spec::RestartPolicy::omitted();
    assert_eq!(service(""), least);
}

#[test]
fn commands_and_entrypoints_keep_null_empty_and_words_apart() {
    assert_eq!(service("command:").task.command, None);
    assert_eq!(service("command: []").task.command, Some(vec![]));
    assert_eq!(service("entrypoint: ''").task.entrypoint, Some(vec![]));
    let words = |text: &str| service(text).task.command.expect("a command");
    assert_eq!(words(r#"command: run "two words" --flag='a b' c\ d"#), ["run", "two words", "--flag=a b", "c d"]);
    assert_eq!(words("command: [run, 1, true, '']"), ["run", "1", "true", ""]);
    assert_eq!(words("command: >\n  run\n  --fast"), ["run", "--fast"]);
    let warned = output("services:\n  web: {image: nginx, command: 'a && b'}");
    assert_eq!(warned, ["`command` is not run by a shell: `&&` is passed on as text"]);
}

#[test]
fn the_environment_takes_both_forms_and_what_is_outside() {
    let want = BTreeMap::from([("A".to_owned(), "1".to_owned()), ("OUTSIDE".to_owned(), "from outside".to_owned())]);
    for form in ["{A: 1, OUTSIDE: null, NOWHERE: null}", "[A=1, OUTSIDE, NOWHERE]"] {
        let task = service(&format!("environment: {form}")).task;
        assert_eq!((task.environment, task.environment_unset), (want.clone(), ["NOWHERE".to_owned()].into()), "{form}");
    }
    assert_eq!(service("environment: ['A=x=y', 'B=']").task.environment["A"], "x=y");
}

#[test]
fn ports_take_every_notation() {
    let port = |target, published, host_ip: Option<&str>, protocol| Port {
        target,
        published,
        host_ip: host_ip.map(|ip| ip.parse().expect("an address")),
        protocol,
        host_mode: false,
    };
    let cases = [
        ("80", vec![port(80, None, None, Protocol::Tcp)]),
        ("'8080:80'", vec![port(80, Some(8080), None, Protocol::Tcp)]),
        ("'53:53/udp'", vec![port(53, Some(53), None, Protocol::Udp)]),
        ("'127.0.0.1:8080:80'", vec![port(80, Some(8080), Some("127.0.0.1"), Protocol::Tcp)]),
        ("'127.0.0.1::80'", vec![port(80, None, Some("127.0.0.1"), Protocol::Tcp)]),
        ("'0.0.0.0:1:2'", vec![port(2, Some(1), None, Protocol::Tcp)]),
        ("'[::1]:8080:80'", vec![port(80, Some(8080), Some("::1"), Protocol::Tcp)]),
        ("'[::1]::53/udp'", vec![port(53, None, Some("::1"), Protocol::Udp)]),
        ("'[2001:db8::1]::53/udp'", vec![port(53, None, Some("2001:db8::1"), Protocol::Udp)]),
        ("'[::]:1:2'", vec![port(2, Some(1), None, Protocol::Tcp)]),
        ("{target: 80, published: 8080, host_ip: '::1'}", vec![port(80, Some(8080), Some("::1"), Protocol::Tcp)]),
        ("'90-91:80-81'", vec![port(80, Some(90), None, Protocol::Tcp), port(81, Some(91), None, Protocol::Tcp)]),
        (
            "{target: 80, published: '8080', host_ip: 127.0.0.1, protocol: udp, mode: host, name: web, app_protocol: http}",
            vec![Port { host_mode: true, ..port(80, Some(8080), Some("127.0.0.1"), Protocol::Udp) }],
        ),
    ];
    for (text, want) in cases {
        assert_eq!(service(&format!("ports:\n- {text}")).task.ports, want, "{text}");
    }
}

#[test]
fn mounts_take_every_notation() {
    let bind = |source: &str, read_only, create_source, propagation| Mount::Bind {
        source: source.into(),
        target: "/data".into(),
        read_only,
        create_source,
        propagation,
    };
    let tmpfs = |size, mode, read_only| Mount::Tmpfs {
        target: "/data".into(),
        size,
        mode,
        read_only,
        options: TmpfsOptions::default(),
    };
    let cases = [
        ("volumes: ['./a/../b:/data']", bind("/srv/shop/b", false, true, Propagation::Rprivate)),
        ("volumes: ['../b:/data/.:ro,rslave']", bind("/srv/b", true, true, Propagation::Rslave)),
        ("volumes: ['~/b:/data:rw']", bind("/home/ann/b", false, true, Propagation::Rprivate)),
        (
            "volumes: [{type: bind, source: b, target: /data, read_only: true}]",
            bind("/srv/shop/b", true, true, Propagation::Rprivate),
        ),
        (
            "volumes: [{type: bind, source: /b, target: /data, bind: {create_host_path: false, propagation: shared}}]",
            bind("/b", false, false, Propagation::Shared),
        ),
        (
            "volumes: [{type: tmpfs, target: /data, tmpfs: {size: 64m, mode: 0755}}]",
            tmpfs(Some(64 << 20), Some(0o755), false),
        ),
        ("tmpfs: /data", tmpfs(None, None, false)),
        ("tmpfs: ['/data:size=1g,mode=1777,ro']", tmpfs(Some(1 << 30), Some(0o1777), true)),
    ];
    for (text, want) in cases {
        assert_eq!(service(text).task.mounts, [want], "{text}");
    }
}

#[test]
fn healthchecks_take_every_form() {
    let test = |text: &str| service(&format!("healthcheck: {{{text}}}")).task.healthcheck.expect("a healthcheck").test;
    assert_eq!(test("test: curl localhost"), HealthTest::Shell("curl localhost".to_owned()));
    assert_eq!(test("test: [CMD-SHELL, 'a | b']"), HealthTest::Shell("a | b".to_owned()));
    assert_eq!(test("test: [CMD, a, b]"), HealthTest::Command(vec!["a".to_owned(), "b".to_owned()]));
    assert_eq!(test("test: [NONE]"), HealthTest::Disabled);
    assert_eq!(test("disable: true"), HealthTest::Disabled);
    assert_eq!(test("interval: 5s"), HealthTest::Inherit);
    let check =
        service("healthcheck: {interval: 1m30s, timeout: 0s, retries: 4, start_period: 1.5s, start_interval: 250ms}");
    let check = check.task.healthcheck.expect("a healthcheck");
    assert_eq!((check.interval, check.timeout, check.retries), (Some(Duration::from_secs(90)), None, Some(4)));
    assert_eq!(check.start_period, Some(Duration::from_millis(1500)));
    assert_eq!(check.start_interval, Some(Duration::from_millis(250)));
}

#[test]
fn restart_takes_every_form_and_the_restart_policy_wins() {
    let policy = |text: &str| service(text).restart;
    assert_eq!(policy("restart: 'no'").condition, RestartCondition::Never);
    assert_eq!(policy("restart: no").condition, RestartCondition::Never);
    assert_eq!(policy("restart: unless-stopped").condition, RestartCondition::Always);
    let on_failure = policy("restart: on-failure:5");
    assert_eq!((on_failure.condition, on_failure.max_attempts), (RestartCondition::OnFailure, Some(5)));
    let long = policy("deploy: {restart_policy: {condition: none, delay: 0s, max_attempts: 3, window: 2m}}");
    assert_eq!((long.condition, long.delay), (RestartCondition::Never, Some(Duration::ZERO)));
    assert_eq!((long.max_attempts, long.window), (Some(3), Some(Duration::from_secs(120))));

    let both = "services: {web: {image: nginx, restart: always, deploy: {restart_policy: {condition: none}}}}";
    let (stack, warnings) = read_with(both, &[]).expect("only a warning");
    let restart = &stack.services.values().next().expect("one service").restart;
    assert_eq!(restart.condition, RestartCondition::Never);
    assert_eq!(warnings[0].message, "`restart` has no effect: `deploy.restart_policy` is set too");
}

#[test]
fn deploy_scale_and_network_modes() {
    assert_eq!(service("scale: 3").mode, Mode::Replicated { replicas: 3 });
    assert_eq!(service("scale: 0").mode, Mode::Replicated { replicas: 0 });
    assert_eq!(service("scale: 3\ndeploy: {replicas: 3}").mode, Mode::Replicated { replicas: 3 });
    assert_eq!(service("deploy: {mode: global}").mode, Mode::Global);
    assert_eq!(service("deploy: {update_config: {}}").update, UpdatePolicy::default());
    assert_eq!(service("network_mode: host").task.network, NetworkMode::Host);
    let limits =
        service("deploy: {resources: {limits: {cpus: '0.25', memory: 1.5g, pids: 100}}}").task.resources.limits;
    assert_eq!((limits.nano_cpus, limits.memory, limits.pids), (Some(250_000_000), Some(3 << 29), Some(100)));
    let none = service("deploy: {resources: {limits: {cpus: 0, memory: 0, pids: -1}}}").task.resources.limits;
    assert_eq!(none, Default::default());
}

#[test]
fn the_stack_is_named_by_option_then_environment_then_key_then_folder() {
    let spec = "name: from-key\nservices: {web: {image: nginx, hostname: $COMPOSE_PROJECT_NAME}}";
    let name = |text: &str, option: Option<&str>, environment: &[(&str, &str)]| {
        let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let options = Options { project_name: option.map(str::to_owned), environment, ..Options::default() };
        let mut diagnostics = Diagnostics::default();
        let stack = read(in_folder("/srv/_My Shop.d", text), &options, &mut diagnostics);
        let (Loaded { stack, .. }, _) = diagnostics.finish(stack).unwrap_or_else(|problems| panic!("{problems}"));
        let hostname = stack.services.values().next().and_then(|service| service.task.hostname.clone());
        assert!(hostname.is_none_or(|hostname| hostname == stack.name.as_str()));
        stack.name.to_string()
    };
    let outside = [("COMPOSE_PROJECT_NAME", "from-environment")];
    assert_eq!(name(spec, Some("from-option"), &outside), "from-option");
    assert_eq!(name(spec, None, &outside), "from-environment");
    assert_eq!(name(spec, None, &[]), "from-key");
    assert_eq!(name("services: {web: {image: nginx}}", None, &[]), "myshopd");
}

#[test]
fn a_problem_in_an_aliased_node_is_reported_once() {
    let text =
        "x-base: &base {imagee: nginx}\nservices:\n  a: *base\n  b: {<<: *base}\n  c: {<<: [*base], image: nginx}";
    assert_eq!(output(text), ["unknown key \"imagee\" in a service"]);
}

#[test]
fn merge_keys_prefer_own_keys_then_earlier_mappings() {
    let text = "x-a: &a {image: a, init: true}\nx-b: &b {image: b, read_only: true}\n\
                services:\n  web: {<<: [*a, *b], hostname: web}";
    let (stack, _) = read_with(text, &[]).unwrap_or_else(|problems| panic!("{problems}"));
    let task = &stack.services.values().next().expect("one service").task;
    assert_eq!((task.image.as_str(), task.init, task.read_only), ("a", true, true));
}

#[test]
fn values_of_variables_cannot_grow_a_file_without_bounds() {
    let text = format!("services: {{web: {{image: nginx, command: [{}]}}}}", "'$BIG', ".repeat(1000));
    let big = "x".repeat(100_000);
    let problems = read_with(&text, &[("BIG", &big)]).expect_err("100 MB");
    assert!(problems.found[0].message.contains("larger than 8 MiB"), "{problems}");
}

#[test]
fn reading_stops_at_the_service_whose_shared_file_exceeds_the_limit_of_a_stack() {
    let shared = format!("VALUE={}", "x".repeat(100_000));
    for key in ["env_file", "label_file"] {
        let load = |count| {
            let services = (0..count).map(|number| format!("  s{number}: {{image: nginx, {key}: shared}}\n"));
            let text = format!("name: shop\nservices:\n{}", String::from_iter(services));
            load_of(&[("compose.yaml", &text), ("shared", &shared)], &["compose.yaml"], &Options::default())
        };
        assert!(load(41).is_ok(), "{key}");
        let error = load(999).expect_err("100 MB");
        assert!(error.contains("the limit of 4 MiB for a stack") && error.contains("s41:"), "{error}");
    }
}

#[test]
fn no_part_of_a_spec_reaches_the_terminal_raw() {
    let text = r#"services: {web: {image: "${A:?\e[2J}", env_file: "\e[31m", tmpfs: ["/a\rb", "/a\rb"], "\e[1m": 1}}"#;
    let shown = read_with(text, &[]).expect_err("three mistakes").to_string();
    assert!(!shown.contains(|c: char| c.is_control() && c != '\n'), "{shown:?}");
    assert!(shown.contains("3 errors"), "{shown}");
}

#[test]
fn variables_come_from_the_process_then_the_env_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("a file");
        path
    };
    let spec = write("spec.yaml", "name: s\nservices: {web: {image: 'nginx:$TAG', environment: [TAG]}}");
    write(".env", "TAG=beside");
    let other = write("other.env", "TAG=other");
    let wrong = write("wrong.env", "TAG=1\n\nwrong line");
    let load = |env_file: Option<&PathBuf>, tag: Option<&str>| {
        let environment = tag.map(|tag| ("TAG".to_owned(), tag.to_owned())).into_iter().collect();
        super::load(
            &[&spec],
            &Options { environment, env_files: env_file.cloned().into_iter().collect(), ..Options::default() },
        )
    };
    let image = |env_file, tag| {
        let loaded = load(env_file, tag).unwrap_or_else(|problems| panic!("{problems}"));
        let task = &loaded.stack.services.values().next().expect("one service").task;
        assert_eq!(format!("nginx:{}", task.environment["TAG"]), task.image);
        task.image.clone()
    };
    assert_eq!(image(None, None), "nginx:beside");
    assert_eq!(image(None, Some("process")), "nginx:process");
    assert_eq!(image(Some(&other), None), "nginx:other");
    assert_eq!(image(Some(&other), Some("process")), "nginx:process");
    let problems = load(Some(&wrong), None).expect_err("a line that is no variable");
    let location = problems.found[0].location.as_ref().expect("a place");
    assert_eq!((location.file.as_str(), location.line), (wrong.to_str().expect("UTF-8"), 3));
}

/// Each file is close to the size limit. Linear behaviour takes a second or two even in a debug build; quadratic
/// behaviour takes many minutes. The bound is on CPU time, which does not count waiting for a busy CPU.
#[test]
fn hostile_files_are_done_with_in_bounded_time() {
    let fill = |unit: &str| unit.repeat(1_000_000 / unit.len());
    let numbered = |count: usize, unit: &dyn Fn(usize) -> String| (0..count).map(unit).collect::<String>();
    let web = "services:\n  web:\n    image: nginx\n";
    let files = [
        ("flow opened", fill("[")),
        ("braces opened", fill("{")),
        ("block lists opened", fill("- ")),
        ("explicit keys", fill("? ")),
        ("quotes", fill("'")),
        ("anchors", numbered(90_000, &|number| format!("&a{number} "))),
        ("unknown keys", format!("{web}{}", numbered(60_000, &|number| format!("    k{number}: 1\n")))),
        ("one key again and again", format!("{web}{}", fill("    image: a\n"))),
        ("labels", format!("{web}    labels:\n{}", numbered(60_000, &|number| format!("    - l{number}=\n")))),
        ("variables", format!("{web}    command: \"{}\"", numbered(100_000, &|number| format!("$V{number} ")))),
        ("dollars", format!("{web}    command: \"{}\"", fill("${A:-"))),
        ("operators", format!("{web}    command: \"{}\"", fill("& "))),
        ("ports", format!("{web}    ports:\n{}", fill("    - 1-999\n"))),
        ("mounts", format!("{web}    tmpfs:\n{}", numbered(60_000, &|number| format!("    - /a{number}\n")))),
        ("env files", format!("{web}    env_file:\n{}", fill("    - ./a\n"))),
        ("one line", format!("{{services: {{web: {{image: nginx{}}}}}}}", numbered(60_000, &|n| format!(", k{n}: 1")))),
        ("services", format!("services:\n{}", numbered(40_000, &|number| format!("  s{number}: {{a: 1}}\n")))),
        ("merges", format!("x-a: &a {{a: 1}}\nservices:\n  web:\n    <<: [{}]", fill("*a, "))),
    ];
    let cpu_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("a CPU clock"));
    for (name, text) in files {
        let start = cpu_time();
        let shown = read_with(&text, &[]).map_err(|problems| problems.to_string());
        let used = cpu_time() - start;
        assert!(used < Duration::from_secs(60), "{name} took {used:?} of CPU time");
        if let Err(shown) = shown {
            assert!(shown.len() < 64 << 10, "{name}: {} bytes of text", shown.len());
        }
    }
}

/// Random text that resembles a Compose file often enough to reach every reader.
fn nearly_a_spec() -> impl Strategy<Value = String> {
    let words = [
        "services:",
        "web:",
        "image:",
        "deploy:",
        "ports:",
        "volumes:",
        "tmpfs:",
        "environment:",
        "env_file:",
        "healthcheck:",
        "test:",
        "resources:",
        "limits:",
        "reservations:",
        "memory:",
        "cpus:",
        "restart:",
        "command:",
        "update_config:",
        "restart_policy:",
        "x-a:",
        "name:",
        "&a",
        "*a",
        "<<:",
        "- ",
        "{",
        "}",
        "[",
        "]",
        ", ",
        "\n",
        "\n  ",
        "\n    ",
        "\n      ",
        "'",
        "\"",
        "\\",
        "${",
        "$A",
        "}",
        ":-",
        ":?",
        "$$",
        "80:80",
        "1-2:3-4/udp",
        "5s",
        "64m",
        "0.5",
        "null",
        "true",
        "|\n",
        ">\n",
        "#",
        "---\n",
        "!reset ",
        "!!str ",
        "\t",
        "é",
        "./a:/b:ro",
        "/run",
    ];
    prop::collection::vec(prop::sample::select(words.to_vec()), 0..60).prop_map(|words| words.join(""))
}

proptest! {
    #[test]
    fn no_text_makes_the_loader_panic(text in "\\PC{0,200}") {
        let _ = read_with(&text, &[]).map_err(|problems| problems.to_string());
    }

    #[test]
    fn no_near_spec_makes_the_loader_panic(text in nearly_a_spec()) {
        match read_with(&text, &[("A", "b")]) {
            Ok(_) => {}
            Err(problems) => {
                prop_assert!(problems.found.iter().any(|problem| problem.severity == Severity::Error));
                prop_assert!(!problems.to_string().is_empty());
            }
        }
    }

    #[test]
    fn a_service_of_any_field_reads_or_says_why(key in prop::sample::select(keys::SERVICE.known.to_vec()), value in nearly_a_spec()) {
        let text = format!("services:\n  web:\n    image: nginx\n    {key}: {value}");
        let _ = read_with(&text, &[]).map_err(|problems| problems.to_string());
    }
}

/// A temporary directory with these files.
pub(super) fn directory_with(written: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, text) in written {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("directories");
        std::fs::write(path, text).expect("written");
    }
    directory
}

/// Writes the files to a temporary directory and loads those listed in `files`.
pub(super) fn load_of(written: &[(&str, &str)], files: &[&str], options: &Options) -> Result<Loaded, String> {
    let directory = directory_with(written);
    let paths: Vec<PathBuf> = files.iter().map(|file| directory.path().join(file)).collect();
    let place = directory.path().display().to_string();
    let mut loaded = load(&paths, options).map_err(|problems| problems.to_string().replace(&place, "FOLDER"))?;
    for mount in loaded.stack.services.values_mut().flat_map(|service| &mut service.task.mounts) {
        if let Mount::Bind { source, .. } = mount {
            *source = Path::new("FOLDER").join(source.strip_prefix(directory.path()).expect("a path in the directory"));
        }
    }
    Ok(loaded)
}

#[test]
fn only_a_loopback_port_is_an_error_on_the_network_of_the_host() {
    let read =
        |port: &str| read_with(&format!("services: {{db: {{image: a, network_mode: host, ports: ['{port}']}}}}"), &[]);
    for port in ["127.0.0.1:6379:6379", "[::1]:6379:6379"] {
        assert!(read(port).expect_err(port).to_string().contains("loopback"));
    }
    assert!(read("6379:6379").is_ok());
}
