//! Tests of what a results directory stores and what it rejects.

use std::{fs, path::Path};

use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use roster_experiment::{Experiment, ResultsDir, ResultsDirError, Run};
use serde_json::json;

use crate::sample::{Sample, experiment, limit_of};

fn some() -> (Experiment, Vec<Run>) {
    let mut sample = Sample::new(1);
    let runs = (1..=3).map(|repetition| sample.rates(repetition, &["1"], limit_of(1.0), &[100.0])).collect();
    (experiment(&[("web", &["1"])]), runs)
}

fn filled(dir: &Path) -> (Experiment, Vec<Run>) {
    let (experiment, runs) = some();
    let (mut directory, before) = ResultsDir::open(dir, &experiment).unwrap();
    assert!(before.is_empty());
    for run in &runs {
        directory.add(run).unwrap();
    }
    directory.publish().unwrap();
    (experiment, runs)
}

#[test]
fn resumes_where_it_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("new/results");
    let (mut experiment, mut runs) = filled(&dir);
    assert_eq!(ResultsDir::read(&dir).unwrap(), (experiment.clone(), runs.clone()));

    experiment.command.push_str(" --again");
    experiment.environment = json!({ "roster": "0.2.0" });
    let (mut directory, before) = ResultsDir::open(&dir, &experiment).unwrap();
    assert_eq!(before, runs);
    let mut next = runs[0].clone();
    next.number = 4;
    directory.add(&next).unwrap();
    let report = fs::read_to_string(directory.publish().unwrap()).unwrap();
    assert!(report.contains("The environment changed after run 3"));
    runs.push(next);
    assert_eq!(ResultsDir::read(&dir).unwrap(), (experiment, runs), "what was given last is kept");
}

#[test]
fn a_crash_in_the_midst_of_a_write_loses_only_that_run() {
    let dir = tempfile::tempdir().unwrap();
    let (experiment, runs) = filled(dir.path());
    let path = dir.path().join("results.jsonl");
    let whole = fs::read(&path).unwrap();
    let ends: Vec<usize> = (1..=whole.len()).filter(|end| whole[end - 1] == b'\n').collect();
    assert_eq!(ends.len(), 1 + runs.len());
    for cut in ends[0]..=whole.len() {
        fs::write(&path, &whole[..cut]).unwrap();
        let kept = ends.iter().filter(|end| **end <= cut).count() - 1;
        assert_eq!(ResultsDir::read(dir.path()).unwrap().1, runs[..kept], "cut at {cut}");
        // Opening also writes other files, which is too slow to do at every offset.
        if cut % 97 == 0 && kept < runs.len() {
            let (mut directory, before) = ResultsDir::open(dir.path(), &experiment).unwrap();
            assert_eq!(before, runs[..kept]);
            directory.add(&runs[kept]).unwrap();
            assert_eq!(ResultsDir::read(dir.path()).unwrap().1, runs[..=kept], "gone on after {cut}");
        }
    }
}

#[test]
fn a_crash_during_creation_leaves_a_usable_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (experiment, _) = filled(dir.path());
    let whole = fs::read(dir.path().join("results.jsonl")).unwrap();
    let first = whole.iter().position(|byte| *byte == b'\n').unwrap();
    for cut in (0..first).step_by(61).chain([first]) {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("results.jsonl"), &whole[..cut]).unwrap();
        assert!(matches!(ResultsDir::read(dir.path()), Err(ResultsDirError::Missing(_))), "cut at {cut}");
        ResultsDir::open(dir.path(), &experiment).unwrap();
        assert_eq!(ResultsDir::read(dir.path()).unwrap().0, experiment, "cut at {cut}");
    }
}

#[test]
fn one_process_writes_and_all_read() {
    let dir = tempfile::tempdir().unwrap();
    let (experiment, _) = some();
    let held = ResultsDir::open(dir.path(), &experiment).unwrap();
    let error = ResultsDir::open(dir.path(), &experiment).unwrap_err();
    assert!(matches!(error, ResultsDirError::Locked(_)), "{error}");
    ResultsDir::read(dir.path()).unwrap();
    drop(held);
    ResultsDir::open(dir.path(), &experiment).unwrap();
}

#[test]
fn another_experiment_is_refused_with_what_differs() {
    let dir = tempfile::tempdir().unwrap();
    let (mut experiment, runs) = filled(dir.path());
    experiment.spec.push_str("    cpus: 2\n");
    experiment.seed += 1;
    let error = ResultsDir::open(dir.path(), &experiment).unwrap_err().to_string();
    assert!(error.contains("what differs: the Compose file, the seed"), "{error}");
    assert_eq!(ResultsDir::read(dir.path()).unwrap().1, runs);
}

#[test]
fn unrelated_files_are_left_untouched() {
    let (experiment, _) = some();
    for (name, text) in [("notes.txt", "mine"), ("results.jsonl", "{\"time\":1}\n"), ("results.jsonl", "mine")] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(name), text).unwrap();
        let error = ResultsDir::open(dir.path(), &experiment).unwrap_err();
        assert!(matches!(error, ResultsDirError::Foreign(_)), "{error}");
        assert!(matches!(ResultsDir::read(dir.path()), Err(ResultsDirError::Missing(_))));
        assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), text);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was added");
    }
}

#[test]
fn a_damaged_line_is_named() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path());
    let path = dir.path().join("results.jsonl");
    let text = fs::read_to_string(&path).unwrap();
    let line = text.lines().nth(2).unwrap();
    for (good, bad) in [("{", "["), (r#""cell":["1"]"#, r#""cell":[]"#)] {
        fs::write(&path, text.replace(line, &line.replacen(good, bad, 1))).unwrap();
        let error = ResultsDir::read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("results.jsonl, line 3, is damaged"), "{error}");
    }
}

#[test]
fn other_tools_read_the_tables_and_the_histograms() {
    let dir = tempfile::tempdir().unwrap();
    let (_, runs) = filled(dir.path());
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
    assert!(read("runs.csv").starts_with(
        "run,repetition,kind,vary.web,begun,capacity,steps,sent,errors,doubts,seconds,exit_code,valid,capacity.offered\r\n"
    ));
    for (name, rows) in [("runs.csv", 3), ("steps.csv", 3), ("seconds.csv", 3)] {
        let table = read(name);
        let columns: Vec<usize> = table.lines().map(|line| line.split(',').count()).collect();
        assert_eq!(columns.len(), 1 + rows, "{name}");
        assert!(columns.iter().all(|count| *count == columns[0]), "{name}: {columns:?}");
    }
    let log = read("latency.hlog");
    let intervals: Vec<_> = IntervalLogIterator::new(log.as_bytes())
        .filter_map(|entry| match entry.unwrap() {
            LogEntry::Interval(interval) => Some(interval),
            _ => None,
        })
        .collect();
    assert_eq!(intervals.len(), 3);
    let last = intervals.last().unwrap();
    assert_eq!(last.tag().unwrap().as_str(), "run3.step1");
    assert_eq!(last.encoded_histogram(), runs[2].steps[0].seconds[0].latency.as_str());
}

#[test]
fn the_results_of_89596bf_open() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("results.jsonl"), include_str!("../../../../tests/released/89596bf/results.jsonl"))
        .unwrap();
    let (experiment, runs) = ResultsDir::read(dir.path()).unwrap();
    assert_eq!(runs.iter().map(|run| run.doubts.len()).collect::<Vec<_>>(), [1, 1, 1, 0, 1, 1]);
    let (directory, before) = ResultsDir::open(dir.path(), &experiment).unwrap();
    assert_eq!(before, runs);
    directory.publish().unwrap();
    let table = fs::read_to_string(dir.path().join("runs.csv")).unwrap();
    assert!(table.contains("\n5,1,faults,1,2026-12-26T21:15:18.564114424Z,,1,1500,7,"), "{table}");
}

#[test]
fn released_directories_are_resumed_and_give_the_same_tables() {
    for (directory, runs) in [
        ("5a6555b/results", 6),
        ("d792608/results", 6),
        ("d792608/custom-results", 4),
        ("ec0fe43/results", 6),
        ("ec0fe43/custom-results", 4),
        ("f296b78/results", 6),
        ("f296b78/custom-results", 4),
        ("e9b911c/results", 6),
        ("e9b911c/custom-results", 4),
        ("a35cdb9/results", 6),
        ("a35cdb9/custom-results", 4),
        ("a35cdb9/policy-results", 4),
    ] {
        assert_resumed_with_the_same_tables(directory, runs);
    }
}

fn assert_resumed_with_the_same_tables(directory: &str, run_count: usize) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released").join(directory);
    let dir = tempfile::tempdir().unwrap();
    fs::copy(recorded.join("results.jsonl"), dir.path().join("results.jsonl")).unwrap();
    let (experiment, runs) = ResultsDir::read(&recorded).unwrap();
    let (directory, before) = ResultsDir::open(dir.path(), &experiment).unwrap();
    assert_eq!((before.len(), before), (run_count, runs));
    directory.publish().unwrap();
    let names = fs::read_dir(&recorded).unwrap().map(|entry| entry.unwrap().file_name());
    for name in names.filter(|name| recorded.join(name).is_file()) {
        let [then, now] = [&*recorded, dir.path()].map(|dir| fs::read_to_string(dir.join(&name)).unwrap());
        // Tables may gain columns at the end. The report is for people, and may change.
        let is_extended = name.to_string_lossy().ends_with(".csv")
            && then.lines().count() == now.lines().count()
            && then.lines().zip(now.lines()).all(|(then, now)| now.starts_with(&format!("{then},")));
        assert!(name == "report.html" || then == now || is_extended, "{name:?} was:\n{then}\nand is:\n{now}");
    }
}
