//! Syntax found in real Compose files that a strictly literal reader would get wrong, with the values that Compose
//! produces.

use super::{load_of, output, service_with_warnings};
use crate::*;

fn task(body: &str) -> roster_model::spec::TaskSpec {
    service_with_warnings(body).task
}

#[test]
fn dollars_and_braces_in_values_are_kept() {
    let text = "services:\n  a:\n    image: x\n    environment:\n      CONFIG: '${CONFIG:-{\"debug\": false}}'\n      \
                ROUTE: ${ROUTE:-/shop/{id}/edit}\n      PRICE: 5$\n      HASH: $2y$05$\n";
    let variables = [("CONFIG".to_owned(), "{\"debug\": true}".to_owned())].into();
    let loaded = load_of(&[("a.yaml", text)], &["a.yaml"], &Options { environment: variables, ..Options::default() });
    let environment = loaded.expect("a good spec").stack.services.into_values().next().expect("one").task.environment;
    let want = [("CONFIG", "{\"debug\": true}"), ("HASH", "$2y$05$"), ("PRICE", "5$"), ("ROUTE", "/shop/{id}/edit")];
    assert_eq!(environment, want.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
}

#[test]
fn env_files_see_each_other_and_the_environment() {
    let written = [
        (
            "a.yaml",
            "services: {a: {image: x, env_file: [1.env, 2.env, {path: 3.env, format: raw}], environment: {PORT: 5432}, label_file: l}}",
        ),
        ("1.env", "HOST=db"),
        ("2.env", "URL=postgres://${HOST}:${PORT}/shop"),
        ("3.env", "RAW='$HOST' # all"),
        ("l", "com.example=\"1 2\""),
    ];
    let loaded = load_of(&written, &["a.yaml"], &Options::default()).expect("a good spec");
    assert_eq!(loaded.warnings, []);
    let task = loaded.stack.services.into_values().next().expect("one").task;
    assert_eq!(
        (task.environment["URL"].as_str(), task.environment["RAW"].as_str()),
        ("postgres://db:5432/shop", "'$HOST' # all")
    );
    assert_eq!(task.labels["com.example"], "1 2");
}

#[test]
fn values_are_read_as_their_authors_meant_them() {
    assert_eq!(task("command: |\n  serve --title Shop \\\n    --port 80").command.expect("words").len(), 5);
    assert_eq!(task("environment: {DEBUG: True, UMASK: 022}").environment["DEBUG"], "true");
    assert_eq!(task("environment:\n  A:\t1\n  B:\tx").environment["A"], "1");
    assert!(task("init: yes\ntty: on\nread_only: n").init);
    assert_eq!(task("ports: ['8090:80', '8090:80']").ports.len(), 1);
    assert_eq!(task("memswap_limit: -1").resources.controls.memory_swap, None);
    assert_eq!(
        service_with_warnings("restart: \"${RESTART:-}\"").restart,
        roster_model::spec::RestartPolicy::omitted()
    );
    let mode = |mode: &str| match &task(&format!("volumes: [{{type: tmpfs, target: /t, tmpfs: {{mode: {mode}}}}}]"))
        .mounts[0]
    {
        roster_model::spec::Mount::Tmpfs { mode, .. } => *mode,
        mount => panic!("{mount:?}"),
    };
    assert_eq!(
        (mode("511"), mode("0755"), mode("755"), mode("'0700'")),
        (Some(0o777), Some(0o755), Some(0o755), Some(0o700))
    );
    let loaded = output("services: {a: {image: x, volumes: [./one:/data, ./two:/data, './three:/three:z']}}");
    assert_eq!(loaded, ["two mounts at /data: the last one wins"]);
}

#[test]
fn names_are_normalized_everywhere() {
    let text = "name: My Shop\nservices: {DB: {image: x}, web: {image: x, ipc: 'service:DB'}}";
    let loaded = load_of(&[("a.yaml", text)], &["a.yaml"], &Options::default()).expect("a good spec");
    assert_eq!(loaded.stack.name.as_str(), "myshop");
    assert_eq!(loaded.stack.services.keys().map(ServiceName::as_str).collect::<Vec<_>>(), ["db", "web"]);
    assert_eq!(loaded.renamed["DB"], "db");
}

#[test]
fn differences_from_compose_are_reported() {
    for command in ["server --port 80 >/log", "prepare; serve", "prepare && serve"] {
        let output = output(&format!("services: {{a: {{image: x, command: {command}}}}}"));
        assert!(output.len() == 1 && output[0].contains("is not run by a shell"), "{output:?}");
    }
    let windows = r"volumes: [{type: bind, source: 'C:\shop\data', target: /data}]";
    for volume in [windows, r"volumes: ['C:\shop\data:/data']"] {
        let output = output(&format!("services: {{a: {{image: x, {volume}}}}}"));
        assert!(output.len() == 1 && output[0].contains("is a Windows path"), "{output:?}");
    }
    let output = output("services:\n  a:\n    image:\u{a0}x");
    assert_eq!(output, ["a no-break space (U+00A0) follows \"image:\""]);
}

/// Keys that have no effect in Roster cause a warning, unless their value requests nothing.
#[test]
fn keys_without_a_meaning_here_are_warned_of() {
    let text = "version: '3'\nservices:\n  a:\n    image: x\n    container_name: a\n    logging: {driver: syslog, options: {max-size: -1, tag: a}}\n    \
                platform: linux\n    pull_policy: always\n    isolation: default\n    develop: {watch: []}\n    \
                deploy: {placement: {}, rollback_config: {order: stop-first}, update_config: {failure_action: rollback}}\n    \
                cgroup: private\n    depends_on: []\n    links: null\n";
    insta::assert_snapshot!(output(text).join("\n"), @r#"
    the log driver "syslog" has no effect: the nodes keep all logs
    the log option "max-size: -1" has no effect
    the log option "tag" has no effect
    `isolation` has no effect: it is for Windows containers
    `develop` has no effect: Roster does not watch source files
    "#);
    for refused in [
        "uts: host",
        "cgroup: host",
        "platform: windows/amd64",
        "pull_policy: build",
        "pre_start: [{command: a, per_replica: true}]",
    ] {
        let text = format!("services: {{a: {{image: x, {refused}}}}}");
        assert!(tests::read_with(&text, &[]).is_err(), "{refused}");
    }
}

/// The printed file loads as the same stack from any directory, and printing it again gives the same output.
#[test]
fn what_config_prints_reads_back_as_the_same() {
    let written = [
        (
            "main/compose.yaml",
            "name: m\nx-top: {a: 1.10}\ninclude: [../one/compose.yaml]\nservices:\n  web:\n    extends: base\n    image: 'web:$TAG'\n    \
             volumes: ['./x:/x:ro', {type: bind, source: y, target: /y}, {type: tmpfs, target: /t, tmpfs: {mode: 511}}]\n    \
             environment: [FROM, A=$$5, 'B=01', NOWHERE]\n    env_file: e.env\n    label_file: e.env\n    \
             labels: {x: 022, y: True, z: 1.10}\n    x-more: {a: [1, '1', true, ~, $$a]}\n    command: a '$$b c'\n    \
             healthcheck: {test: 'a $$b', interval: 1m}\n    security_opt: ['seccomp:p.json']\n    ports: ['80:80', 81]\n  \
             base: {image: base, platform: linux/arm64, restart: on-failure:3, deploy: {placement: {constraints: [node.id != a]}, update_config: {failure_action: rollback, max_failure_ratio: 0.1}, rollback_config: {parallelism: 0}, resources: {limits: {cpus: '0.50', memory: 64M}}}}\n",
        ),
        ("main/.env", "FROM=main\nTAG=1"),
        ("main/e.env", "E=1\nF='$x'"),
        ("main/p.json", "{\"defaultAction\": \"SCMP_ACT_ALLOW\"}"),
        ("one/compose.yaml", "services: {one: {image: one, volumes: ['./x:/x']}, debug: {image: d, profiles: [d]}}"),
    ];
    let directory = tests::directory_with(&written);
    let resolve = |path: &str| {
        resolve(&[directory.path().join(path)], &Options::default()).unwrap_or_else(|problems| panic!("{problems}"))
    };
    let first = resolve("main/compose.yaml");
    assert_eq!(first.stack.disabled_services, ["debug".parse().unwrap()]);
    for text in [serde_saphyr::to_string(&first.document).expect("YAML"), first.document.to_string()] {
        std::fs::write(directory.path().join("printed.yaml"), &text).expect("written");
        let second = resolve("printed.yaml");
        assert_eq!(second.stack, first.stack, "{text}");
        assert_eq!(second.document, first.document, "{text}");
    }
}

#[test]
fn image_references_are_validated_as_the_agent_validates_them() {
    let file = |image: &str| format!("services:\n  a: {{image: \"{image}\"}}\n");
    for image in ["[fd00::1]:5000/app:1", "Registry/app", "sha256:0123456789ab"] {
        let (stack, _) = super::read_with(&file(image), &[]).unwrap_or_else(|problems| panic!("{problems}"));
        assert_eq!(stack.services.into_values().next().expect("one service").task.image, image);
    }
    for (image, reason) in [
        ("reg.test:99999/a..b:1", "its registry is malformed"),
        ("reg.test:5000/a..b:1", "it has an empty part or a character that is not allowed"),
    ] {
        assert_eq!(output(&file(image)), [format!("{image:?} is not a valid image name: {reason}")]);
    }
}

#[test]
fn a_byte_order_mark_selects_the_encoding() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let read = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("written");
        load(&[file.path()], &Options::default()).map(|loaded| loaded.stack).map_err(|problems| problems.to_string())
    };
    let text = "name: t\nservices:\n  a: {image: x, environment: {CITY: Zürich}}\n";
    let expected = read(text.as_bytes()).expect("a valid file");
    let marked = format!("\u{feff}{text}");
    let little_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [marked.as_bytes(), &little_endian, &big_endian] {
        assert_eq!(read(bytes).as_ref(), Ok(&expected));
    }
    let lone_surrogate = 0xd800_u16.to_le_bytes();
    let error = read(&[&little_endian[..], &lone_surrogate].concat()).expect_err("invalid UTF-16");
    assert!(error.contains("is not valid UTF-16LE (line 4)"), "{error}");
}
