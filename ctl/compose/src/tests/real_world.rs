//! Constructs in real-world files that the specification does not require but Docker accepts.

use super::*;

fn task(body: &str) -> roster_model::spec::TaskSpec {
    service_with_warnings(body).task
}

#[test]
fn empty_values_count_as_unset() {
    assert_eq!(task("dns_search: ''\ndns: ''").names, Default::default());
    assert_eq!(task("entrypoint: ['']").entrypoint, Some(vec![]));
    let port = &task("ports: [':443:443']").ports[0];
    assert_eq!((port.host_ip, port.published), (None, Some(443)));
    assert_eq!(task("hostname: my_db").hostname.as_deref(), Some("my_db"));
    assert_eq!(task("network_mode: host\nports: ['80:80']").ports, []);
}

#[test]
fn a_restart_policy_takes_the_words_of_restart() {
    let condition = |word: &str| {
        service_with_warnings(&format!("deploy: {{restart_policy: {{condition: '{word}'}}}}")).restart.condition
    };
    assert_eq!(condition("unless-stopped"), RestartCondition::Always);
    assert_eq!(condition("no"), RestartCondition::Never);
}

#[test]
fn a_container_may_be_named_where_a_service_is_meant() {
    let text = "services:
  vpn: {image: vpn, container_name: gluetun}
  web: {image: nginx, network_mode: 'container:gluetun'}
";
    let (stack, _) = read_with(text, &[]).expect("it is right");
    let web = &stack.services[&"web".parse().expect("a name")];
    assert_eq!(web.task.network, NetworkMode::Service("vpn".parse().expect("a name")));
}

#[test]
fn a_closing_bracket_may_align_with_its_key() {
    let text = "services:
  web:
    image: nginx
    command: [
      \"serve\",
      \"-v\"
    ]
    environment: {
      A: b
    }
";
    let (stack, warnings) = read_with(text, &[]).expect("everybody else reads it");
    let web = stack.services.into_values().next().expect("a service").task;
    assert_eq!(web.command, Some(vec!["serve".to_owned(), "-v".to_owned()]));
    assert_eq!((web.environment["A"].as_str(), warnings), ("b", vec![]));
}

/// The expected values are those of `docker compose config`.
#[test]
fn loosely_formatted_yaml_is_read_as_by_compose() {
    let cases = [
        ("'a\n      b\n    '", ["a", "b"]),
        ("\"a\nb\"", ["a", "b"]),
        ("\"a \\\n    b\"", ["a", "b"]),
        ("\"a\n\tb\"", ["a", "b"]),
        ("[\n    \"a\",\n    \"b\"\n    ]", ["a", "b"]),
        ("[\na, # it's ]\n\"]\"\n]", ["a", "]"]),
        ("[\n  'it''s\n\n é', b]", ["it's\né", "b"]),
        ("[a,#comment\n      \"b\"]# comment", ["a", "b"]),
        ("[cat, -]", ["cat", "-"]),
        (r#"["\'a", "\\'\'"]"#, ["'a", r"\''"]),
    ];
    for (command, expected) in cases {
        let text = format!("services:\n  web:\n    command: {command}\n    image: 'nginx'\n");
        let (stack, _) = read_with(&text, &[]).expect(command);
        let web = stack.services.into_values().next().expect("a service").task;
        assert_eq!(web.command.expect("a command"), expected, "{command}");
    }
}

#[test]
fn no_number_of_warnings_hides_an_error() {
    let unset: String = (0..100).map(|n| format!("      V{n}: $V{n}\n")).collect();
    let text = format!("services:\n  web:\n    image: nginx\n    environment:\n{unset}    comand: x\n");
    let problems = read_with(&text, &[]).expect_err("a key is wrong");
    let reported = problems.to_string();
    assert!(
        reported.contains("unknown key \"comand\"") && reported.contains("1 error and 51 more problems"),
        "{reported}"
    );
    assert_eq!(output("services: {web: {image: nginx, environment: {A: $X, B: $X}}}").len(), 1);
}

#[test]
fn volume_options_without_a_comma_warn_and_are_ignored() {
    for (option, help) in [("roz", "write `ro,z`"), ("rwZ", "write `rw,Z`")] {
        let text = format!("services: {{web: {{image: nginx, volumes: ['/a:/a:{option}']}}}}");
        let (stack, warnings) = read_with(&text, &[]).expect("Docker Compose takes it");
        let mounts = &stack.services.values().next().expect("a service").task.mounts;
        assert!(matches!(mounts[..], [Mount::Bind { read_only: false, .. }]), "{mounts:?}");
        assert!(warnings[0].to_string().contains(help), "{warnings:?}");
    }
}

#[test]
fn an_external_network_may_have_empty_settings() {
    let text = r#"{"services": {"web": {"image": "a", "networks": {"front": null}}},
        "networks": {"front": {"name": "front", "ipam": {}, "external": true}}}"#;
    assert_eq!(output(text), [""; 0]);
    assert_eq!(output(&text.replace("{}", r#"{"driver": "default"}"#)).len(), 1);
}

#[test]
fn further_words_of_cmd_shell_are_the_shells_arguments() {
    let body = "healthcheck: {test: [CMD-SHELL, pg_isready, -d, shop]}";
    let words = ["/bin/sh", "-c", "pg_isready", "-d", "shop"].map(str::to_owned);
    assert_eq!(task(body).healthcheck.expect("a healthcheck").test, HealthTest::Command(words.into()));
    let output = output(&format!("services: {{db: {{image: a, {body}}}}}"));
    assert!(output.len() == 1 && output[0].contains("runs only \"pg_isready\""), "{output:?}");
}

#[test]
fn a_merge_key_may_have_its_tag() {
    assert!(service("x-base: &base {init: true}\n!!merge <<: *base").task.init);
    assert!(output("services: {web: {image: !!merge a}}")[0].starts_with("unknown YAML tag"));
}

#[test]
fn swarms_option_for_encryption_is_stored() {
    let text = "services: {web: {image: a}}\nnetworks: {default: {driver_opts: {encrypted: ''}}}";
    let (stack, warnings) = read_with(text, &[]).expect("it is accepted");
    assert!(warnings.is_empty(), "{warnings:?}");
    assert!(stack.networks.values().next().unwrap().encrypted);
}

#[test]
fn a_wildcard_address_opens_a_database_port_without_changing_the_task() {
    let read = |ports: &str| {
        let text = format!("services: {{db: {{image: a, ports: [{ports}]}}}}");
        read_with(&text, &[]).expect("it is accepted").0.services.into_values().next().unwrap()
    };
    let private = read("'5433:5432', '80:80'");
    assert!(private.public_ports.is_empty());
    for port in ["'0.0.0.0:5433:5432'", "'[::]:5433:5432'", "{host_ip: 0.0.0.0, published: 5433, target: 5432}"] {
        let public = read(&format!("{port}, '0.0.0.0:80:80'"));
        assert_eq!(public.task, private.task);
        assert_eq!(Vec::from_iter(public.public_ports.iter().map(|port| port.port)), [5432]);
    }
}

#[test]
fn a_service_name_with_dots_becomes_an_alias() {
    let text = "services:
  shop.db: {image: a}
  shop.cache: {image: a, networks: [default, back]}
  shop.web: {image: a, depends_on: [shop.db], links: ['shop.cache:cache'], networks: {back: {aliases: [www]}}}
  shop.side: {image: a, network_mode: 'service:shop.db'}
networks: {back: }
";
    let (stack, warnings) = read_with(text, &[]).unwrap_or_else(|problems| panic!("{problems}"));
    assert!(warnings.is_empty(), "{warnings:?}");
    let service = |name: &str| &stack.services[&name.parse().expect("a name")];
    let aliases = |name: &str| -> Vec<String> {
        service(name).task.networks.iter().map(|it| Vec::from_iter(it.aliases.clone()).join(" ")).collect()
    };
    assert_eq!(aliases("shop-db"), ["shop.db"]);
    assert_eq!(aliases("shop-cache"), ["shop.cache", "shop.cache"]);
    assert_eq!(aliases("shop-web"), ["shop.web www"]);
    assert_eq!(service("shop-web").task.names.links["cache"].as_str(), "shop-cache");
    assert_eq!(service("shop-side").task.network, NetworkMode::Service("shop-db".parse().expect("a name")));
    for refused in ["{a.b: {image: a}, a-b: {image: a}}", "{a..b: {image: a}}"] {
        assert!(output(&format!("services: {refused}"))[0].ends_with("is not allowed"), "{refused}");
    }
}

#[test]
fn a_no_break_space_is_named_as_the_cause() {
    for (body, line) in [
        ("image:_a\n    init: true", 3),
        ("init: true\n    image:_a\n\n    # comment\n    tty: true", 4),
        ("init: true\n    image:_a", 4),
        ("volumes:_\n      - a:/a\n    image: a", 3),
    ] {
        let text = format!("services:\n  web:\n    {}\n", body.replace('_', "\u{a0}"));
        let reported = read_with(&text, &[]).expect_err("it is no mapping").to_string();
        assert!(reported.contains("no-break space") && reported.contains(&format!("spec.yaml:{line}:")), "{reported}");
    }
    let other = output("services:\n  web:\n    command: echo a:\u{a0}b\n    image: [a\n");
    assert!(other[0].starts_with("this is not valid YAML"), "{other:?}");
}

#[test]
fn days_that_crontab_reads_differently_get_a_warning() {
    let warnings = |cron: &str| {
        let text = format!("services: {{job: {{image: a, x-schedule: '{cron}'}}}}");
        read_with(&text, &[]).unwrap_or_else(|problems| panic!("{problems}")).1
    };
    assert!(warnings("0 3 */2 * MON")[0].to_string().contains("write `0 3 */2 * +MON`"));
    assert_eq!(warnings("0 3 1 * */2").len(), 1);
    for same in ["0 3 */2 * *", "0 3 * * */2", "0 3 1-31/2 * MON", "0 3 */2 * +MON", "0 3 1 * +*/2", "@daily"] {
        assert_eq!(warnings(same), [], "{same}");
    }
}
