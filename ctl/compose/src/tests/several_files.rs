//! Projects that consist of several files.

use super::*;

fn sources(loaded: &Loaded, service: &str) -> Vec<String> {
    let service = loaded.stack.services.iter().find(|(name, _)| name.as_str() == service).expect("the service").1;
    let source = |mount: &Mount| match mount {
        Mount::Bind { source, .. } => source.display().to_string(),
        other => panic!("{other:?}"),
    };
    service.task.mounts.iter().map(source).collect()
}

#[test]
fn paths_are_relative_to_the_first_file_or_to_the_included_or_extended_one() {
    let written = [
        (
            "main/compose.yaml",
            "name: m\ninclude: [../one/compose.yaml, {path: [../two/a.yaml, ../two/b.yaml], project_directory: .., \
             env_file: ../two/some.env}]\nservices: {web: {image: web, volumes: ['./x:/x'], environment: [FROM]}, \
             one: {init: true}}",
        ),
        ("main/.env", "FROM=main"),
        (
            "over/compose.prod.yaml",
            "services: {web: {extends: {file: ../base/base.yaml, service: base}, volumes: ['./y:/y']}}",
        ),
        (
            "base/base.yaml",
            "services: {base: {image: base, volumes: ['./z:/z'], env_file: z.env}, other: {image: '${NO:?one}'}}",
        ),
        ("base/z.env", "Z=1"),
        ("one/compose.yaml", "services: {one: {image: 'one:$TAG', volumes: ['./x:/x'], environment: [FROM, TAG]}}"),
        ("one/.env", "FROM=one\nTAG=1"),
        ("two/a.yaml", "name: ignored\nservices: {two: {image: 'two:$TAG', volumes: ['./x:/x']}}"),
        ("two/b.yaml", "services: {two: {volumes: ['./y:/y']}}"),
        ("two/some.env", "TAG=2"),
    ];
    let loaded = load_of(&written, &["main/compose.yaml", "over/compose.prod.yaml"], &Options::default())
        .unwrap_or_else(|problems| panic!("{problems}"));
    assert_eq!(loaded.stack.name.as_str(), "m");
    let image = |name: &str| loaded.stack.services[&ServiceName::new(name).expect("a name")].task.image.clone();
    assert_eq!((image("web"), image("one"), image("two")), ("base".to_owned(), "one:1".to_owned(), "two:2".to_owned()));
    // The path of the extended file is relative to the first file's directory; paths inside it are relative to its own.
    assert_eq!(sources(&loaded, "web"), ["FOLDER/main/x", "FOLDER/base/z", "FOLDER/main/y"]);
    assert_eq!(sources(&loaded, "one"), ["FOLDER/one/x"]);
    assert_eq!(sources(&loaded, "two"), ["FOLDER/x", "FOLDER/y"]);
    let environment =
        |name: &str| loaded.stack.services[&ServiceName::new(name).expect("a name")].task.environment.clone();
    assert_eq!(environment("web"), BTreeMap::from([("FROM".into(), "main".into()), ("Z".into(), "1".into())]));
    // The including project's variables override the included one's `.env`.
    assert_eq!(environment("one"), BTreeMap::from([("FROM".into(), "main".into()), ("TAG".into(), "1".into())]));
}

#[test]
fn the_variables_of_an_included_project_do_not_reach_an_extended_file() {
    let written = [
        ("compose.yaml", "name: m\ninclude: [one/a.yaml]\nservices: {web: {extends: {file: b.yaml, service: base}}}"),
        ("b.yaml", "services: {base: {image: 'web:${TAG:-default}'}}"),
        ("one/a.yaml", "services: {one: {image: 'one:$TAG'}}"),
        ("one/.env", "TAG=1"),
    ];
    let loaded =
        load_of(&written, &["compose.yaml"], &Options::default()).unwrap_or_else(|problems| panic!("{problems}"));
    let images = Vec::from_iter(loaded.stack.services.values().map(|service| service.task.image.as_str()));
    assert_eq!(images, ["one:1", "web:default"]);
}

#[test]
fn what_is_wrong_with_other_files_names_them() {
    let written = [
        ("a.yaml", "include: [b.yaml, none.yaml]\nservices: {a: {extends: {file: c.yaml, service: x}, image: a}}"),
        ("b.yaml", "include: [a.yaml]\nservices: {b: {image: b, prots: []}}"),
        ("c.yaml", "services: {x: {command: [a], healthcheck: {retries: many}}}"),
    ];
    insta::assert_snapshot!(load_of(&written, &["a.yaml"], &Options::default()).expect_err("four mistakes"), @r#"
    error: cannot read "FOLDER/none.yaml": No such file or directory (os error 2)
     --> FOLDER/a.yaml:1:19
    1 | include: [b.yaml, none.yaml]
      |                   ^^^^^^^^^
      = help: correct the path; it is relative to the directory of the file that contains it

    error: FOLDER/a.yaml includes itself
     --> FOLDER/b.yaml:1:11
    1 | include: [a.yaml]
      |           ^^^^^^
      = help: remove this line

    error: unknown key "prots" in a service
     --> FOLDER/b.yaml:2:26
    2 | services: {b: {image: b, prots: []}}
      |                          ^^^^^
      = help: did you mean `ports`?

    error: `retries`: "many" is not a whole number
     --> FOLDER/c.yaml:1:53
    1 | services: {x: {command: [a], healthcheck: {retries: many}}}
      |                                                     ^^^^
      = help: write a number from 0 to 1000000

    4 errors; nothing was changed
    "#);
}

#[test]
fn services_with_profiles_are_there_when_asked_for() {
    let text = "services: {a: {image: a}, b: {image: b, profiles: [debug, x]}, c: {image: c, profiles: [test]}}";
    let names = |profiles: &[&str], variable: Option<&str>| -> Vec<String> {
        let environment = variable.map(|value| ("COMPOSE_PROFILES".to_owned(), value.to_owned())).into_iter().collect();
        let profiles = profiles.iter().map(|name| (*name).to_owned()).collect();
        let options = Options { profiles, environment, ..Options::default() };
        let loaded = load_of(&[("a.yaml", text)], &["a.yaml"], &options).expect("a good spec");
        loaded.stack.services.into_keys().map(|name| name.to_string()).collect()
    };
    assert_eq!(names(&[], None), ["a"]);
    assert_eq!(names(&["debug"], Some("test")), ["a", "b"]);
    assert_eq!(names(&[], Some("test, x")), ["a", "b", "c"]);
    assert_eq!(names(&["*"], None), ["a", "b", "c"]);
    let none = output("services: {a: {image: a, profiles: [x]}}");
    assert_eq!(none, ["no service is enabled: each belongs to a profile that is not active"]);
}

#[test]
fn a_service_that_is_defined_again_is_no_longer_disabled() {
    let text = "services: {a: {image: a}}\nx-disabled-services: [a, b]";
    let loaded = load_of(&[("a.yaml", text)], &["a.yaml"], &Options::default()).unwrap();
    assert_eq!(loaded.stack.disabled_services, ["b".parse().unwrap()]);
}

#[test]
fn a_reference_to_a_disabled_service_reports_its_profile() {
    let with = |key: &str| output(&format!("services: {{a: {{image: a, {key}}}, b: {{image: b, profiles: [debug]}}}}"));
    for key in ["depends_on: [b]", "network_mode: 'service:b'"] {
        assert_eq!(with(key), ["the service b is disabled because its profile debug is not active"], "{key}");
    }
    assert!(with("depends_on: {b: {required: false}}").is_empty());
}

#[test]
fn a_file_of_comments_adds_nothing() {
    let written = [
        ("a.yaml", "name: s\ninclude: [none.yaml]\nservices: {a: {image: a}}"),
        ("none.yaml", "# services:\n"),
        ("later.yaml", ""),
        ("b.yaml", "services: {a: {image: a, extends: {file: none.yaml, service: b}}}"),
    ];
    let load = |files: &[&str]| load_of(&written, files, &Options::default());
    let stack = |files: &[&str]| load(files).unwrap_or_else(|problems| panic!("{problems}")).stack;
    let alone = stack(&["a.yaml"]);
    assert_eq!(alone.services.len(), 1);
    assert_eq!(stack(&["a.yaml", "later.yaml"]), alone);
    assert_eq!(stack(&["later.yaml", "a.yaml"]), alone);
    let wrong = load(&["b.yaml"]).expect_err("it has no services").to_string();
    assert!(wrong.contains("there is no service \"b\" in FOLDER/none.yaml"), "{wrong}");
}
