mod custom_loads;
mod expansion;
mod faults_and_links;
mod patterns;

use std::{fs, time::Duration};

use roster_experiment::Stage;

use super::*;

/// Reads a file. Its directory is removed from `spec`, and is `DIR` in errors.
fn open(content: impl AsRef<[u8]>) -> Result<(ExperimentFile, Vec<Problem>), String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("shop.experiment.yaml");
    fs::write(&path, content).unwrap();
    let (mut file, warnings) = ExperimentFile::read(&path)
        .map_err(|problems| problems.to_string().replace(&*directory.path().to_string_lossy(), "DIR"))?;
    file.spec = file.spec.iter().map(|spec| spec.strip_prefix(directory.path()).unwrap().to_owned()).collect();
    Ok((file, warnings))
}

fn read_with(text: &str, variables: &[(&str, &str)]) -> Result<Definition, String> {
    let (file, warnings) = open(text)?;
    assert_eq!(warnings, []);
    let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    let (definition, warnings) = file.definition(&variables).map_err(|problems| problems.to_string())?;
    assert_eq!(warnings, []);
    Ok(definition)
}

fn read_text(text: &str) -> Result<Definition, String> {
    read_with(text, &[])
}

/// Asserts that the file has exactly one error, on its last line and with a hint.
#[track_caller]
fn assert_refused(text: &str, expected: &str) {
    let error = open(text).unwrap_err();
    let location = format!("shop.experiment.yaml:{}:", text.lines().count());
    for part in [expected, location.as_str(), "= help: ", "\n1 error;"] {
        assert!(error.contains(part), "{part:?} is not in:\n{error}");
    }
}

const WHOLE: &str = "\
spec: shop.yaml
vary:
  web: [1, 2, 4]
  IMAGE: ['shop:1', 'shop:2']
load:
  url: http://web:8080/cart
  limit: {p99: 50ms, p50: 5ms, errors: 0.1%}
  from: role=load
  headers: {Host: shop}
faults:
  - {at: 20s, kill: web.1}
  - {at: 30s, for: 10s, cut: node of web.2}
  - {at: 30s, for: 10s, slow: vm2, delay: 50ms, loss: 5%}
  - {at: 30s, for: 10s, squeeze: web.2, cpus: 0.2}
warm_up: 5s
repetitions: 3
";

#[test]
fn a_whole_file_is_read_however_it_was_saved() {
    let definition = read_text(WHOLE).unwrap();
    insta::assert_debug_snapshot!(definition);
    for saved in [
        WHOLE.replace('\n', "\r"),
        WHOLE.replace('\n', "\r\n"),
        format!("\u{feff}{WHOLE}"),
        WHOLE.trim_end().to_owned(),
    ] {
        assert_eq!(read_text(&saved).unwrap(), definition);
        let (file, _) = open(&saved).unwrap();
        assert_eq!(file.text.trim_end(), WHOLE.trim_end());
        assert_eq!(file.spec, [PathBuf::from("shop.yaml")]);
        assert_eq!(format!("{:?}", file.vary), r#"[("web", ["1", "2", "4"]), ("IMAGE", ["shop:1", "shop:2"])]"#);
    }
}

#[test]
fn a_short_file_is_enough() {
    let definition = read_text("{spec: shop.yaml, load: {url: 'http://web/', rate: 500}}").unwrap();
    assert!(
        matches!(definition.load, Load::Http(Http { shape, limit: None, .. }) if shape == Shape::Rates(vec![500.0]))
    );
    let own = read_text("{spec: shop.yaml, load: {image: k6, command: run 'a b.js'}}").unwrap();
    let command = Some(vec!["run".to_owned(), "a b.js".to_owned()]);
    let generator = Generator::Image { image: "k6".to_owned(), command };
    assert_eq!(own.load, Load::Own(OwnLoad { generator, timeout: None, collect: Vec::new() }));
}

#[test]
fn what_is_wrong_is_told_with_its_place() {
    let wrong = "\
vary:
  web: []
  db: [1, 1]
  cache: 2
load:
  url: web:8080
  limt: {p99: 50ms}
  limit: {p99: 50, p101: 1s, errors: 1}
  rate: [0, many]
  from: load
  command: x
faults:
  - {kill: web.1}
  - {at: 1s, kill: web.1, cut: vm1}
  - {at: 1s, kill: web.1, for: 1s}
  - {at: 1s, cut: vm1}
  - {at: 1s, for: 1s, cut: vm1, cpus: 1}
  - {at: 1s, for: 1s, slow: vm1}
repetitions: 0
step: 0
";
    insta::assert_snapshot!(read_text(wrong).unwrap_err());
    insta::assert_snapshot!(read_text("spec: a.yaml\nload: {url: 'ftp://web/'}\n").unwrap_err());
    insta::assert_snapshot!(read_text("spec: a.yaml\nload: {image: k6, rate: 5}\n").unwrap_err());
}

fn http(load: &str) -> Http {
    match read_text(&format!("spec: a.yaml\nload: {{{load}}}")).unwrap().load {
        Load::Http(http) => http,
        own => panic!("{own:?}"),
    }
}

#[test]
fn load_has_weighted_urls_users_or_stages() {
    let users =
        http("urls: ['https://web/', {url: 'http://api/a', weight: 9}], users: [5, 50], think: 2s, timeout: 3s");
    assert_eq!(users.urls, [("https://web/".to_owned(), 1), ("http://api/a".to_owned(), 9)]);
    assert_eq!(users.shape, Shape::Users { counts: vec![5, 50], think: Duration::from_secs(2) });
    assert_eq!(users.timeout, Some(Duration::from_secs(3)));

    let staged = http("url: 'http://web/', stages: [{ramp: 50, for: 1m}, {rate: 900, for: 5s}, {ramp: 0, for: 500ms}]");
    let stages = [(0.0, 50.0, 60.0), (900.0, 900.0, 5.0), (900.0, 0.0, 0.5)];
    assert_eq!(
        staged.shape,
        Shape::Stages { stages: stages.map(|(from, to, seconds)| Stage { from, to, seconds }).into(), think: None }
    );
}

#[test]
fn stages_count_either_users_or_requests() {
    let load =
        http("url: 'http://web/', stages: [{ramp: 5, for: 2s}, {users: 9, for: 1s}], think: 1s, statuses: [302, 2XX]");
    let stages = vec![Stage { from: 0.0, to: 5.0, seconds: 2.0 }, Stage::constant(9.0, 1.0)];
    assert_eq!(load.shape, Shape::Stages { stages, think: Some(Duration::from_secs(1)) });
    assert_eq!(Vec::from_iter(load.statuses.iter().map(ToString::to_string)), ["302", "2xx"]);
    for (keys, message) in [
        ("stages: [{users: 1, for: 1s}, {rate: 1, for: 1s}]", "cannot mix `rate` and `users`"),
        ("stages: [{users: 0, for: 1s}]", "no stage sends a request"),
        ("stages: [{users: 1, for: 1s}, {ramp: 0.5, for: 1s}]", "`ramp`"),
        ("rate: 1, statuses: [20]", "write a status from 200"),
    ] {
        let error = read_text(&format!("spec: a.yaml\nload: {{url: 'http://web/', {keys}}}")).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn contradictory_load_is_refused_with_its_line() {
    let wrong = "\
spec: a.yaml
load:
  url: http://web/
  urls: [{url: 'http://a/', weight: 0}, {weigth: 2}]
  stages:
    - {rate: 5, ramp: 6, for: 1s}
    - {ramp: -1}
  think: 1s
  timeout: 2m
faults: [{at: 1s, drain: vm1}]
";
    insta::assert_snapshot!(read_text(wrong).unwrap_err());
    insta::assert_snapshot!(read_text("spec: a.yaml\nload:\n  url: http://web/\n  rate: 5\n  users: 5\n").unwrap_err());
}

#[test]
fn utf16_is_read() {
    let utf16: Vec<u8> = format!("\u{feff}{WHOLE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(open(utf16).unwrap().0.text, WHOLE);
}

#[test]
fn other_encodings_and_empty_files_are_refused() {
    assert!(open(b"spec: a.yaml\r\n# caf\xe9\r\n").unwrap_err().contains("not valid UTF-8 (line 2)"));
    assert!(open("# nothing\n").unwrap_err().contains("needs `spec` and `load`"));
}

#[test]
fn a_released_file_keeps_its_meaning() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/5a6555b/results/experiment.yaml");
    let definition = read_text(&fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(definition.faults[0].what, Fault::Kill("web.1".to_owned()));
    assert_eq!((definition.repetitions, definition.fault_run), (Some(2), Some(Duration::from_secs(4))));
    assert!(matches!(definition.load, Load::Http(http) if http.shape == Shape::Rates(vec![20.0, 40.0])));
}
