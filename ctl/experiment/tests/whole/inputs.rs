//! How a results directory records its inputs, and what happens when they change.

use std::{fs, os::unix::fs::PermissionsExt};

use roster_experiment::{Experiment, Input, Planned, ResultsDir, Run, compare, summary};
use serde_json::{Value, json};

use crate::{
    explanations::has,
    metrics::{published, read},
    sample::{Sample, benchmark, experiment},
};

fn recorded() -> (Experiment, Vec<Run>) {
    let (mut experiment, runs) = benchmark(&[("db", &["1"])], false);
    experiment.inputs.push(Input {
        cell: vec!["1".to_owned()],
        stack: "PASSWORD: hunter2\n".to_owned(),
        images: [("postgres:15".to_owned(), "sha256:abc".to_owned())].into(),
        digest: "1".to_owned(),
    });
    (experiment, runs)
}

#[test]
fn inputs_are_written_but_reports_show_only_the_images() {
    let (experiment, runs) = recorded();
    let dir = published(&experiment, &runs);
    assert_eq!(read(&dir, "stacks/1.yaml"), experiment.inputs[0].stack);
    assert_eq!(
        read(&dir, "images.json").parse::<Value>().unwrap(),
        json!([{ "stack": "stacks/1.yaml", "vary": { "db": "1" }, "images": { "postgres:15": "sha256:abc" } }])
    );
    for name in ["stacks/1.yaml", "results.jsonl"] {
        assert_eq!(fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    for page in [read(&dir, "report.html"), compare(&[benchmark(&[], false), recorded()])] {
        assert!(page.contains("sha256:abc") && !page.contains("hunter2"), "{page}");
    }
}

#[test]
fn changed_inputs_are_refused_and_named() {
    let (experiment, runs) = recorded();
    let dir = published(&experiment, &runs);
    let refusal = |change: fn(&mut Input)| {
        let mut changed = experiment.clone();
        changed.inputs[0].digest.push('2');
        change(&mut changed.inputs[0]);
        ResultsDir::open(dir.path(), &changed).unwrap_err().to_string()
    };
    has(&refusal(|input| input.images.values_mut().for_each(String::clear)), "differs: the image postgres:15.");
    has(&refusal(|input| input.stack.clear()), "the earlier stack is in stacks/1.yaml");
    has(&refusal(|_| {}), "differs: a file, config or secret");
    assert_eq!(ResultsDir::open(dir.path(), &experiment).unwrap().1, runs);
}

#[test]
fn changed_inputs_take_over_a_directory_without_valid_runs() {
    let failed = Run { doubts: vec!["no match".to_owned()], ..Sample::new(1).stages(1, &["1"]) };
    let dir = published(&recorded().0, &[failed]);
    fs::create_dir_all(dir.path().join("runs/1/out")).unwrap();
    fs::write(dir.path().join("plots/mine.svg"), "").unwrap();

    let corrected = experiment(&[("web", &["1", "2"]), ("db", &["1", "2"])]);
    let (mut directory, before) = ResultsDir::open(dir.path(), &corrected).unwrap();
    assert_eq!((before.len(), read(&dir, "runs.csv").lines().count()), (0, 1));
    assert_eq!(
        ["failed-runs-1", "stacks", "plots"].map(|it| fs::read_dir(dir.path().join(it)).unwrap().count()),
        [1, 0, 1]
    );
    let run = Sample::new(1).rates(1, &["1", "2"], 700.0, &[50.0]);
    directory.add(&run).unwrap();
    directory.publish().unwrap();
    drop(directory);
    let (directory, before) = ResultsDir::open(dir.path(), &corrected).unwrap();
    directory.publish().unwrap();
    has(&read(&dir, "latency.hlog"), run.steps[0].seconds[0].latency.as_str());
    assert_eq!(before, [run]);
}

#[test]
fn results_of_5a6555ba_are_compared_and_resumed_with_a_note() {
    let dir = tempfile::tempdir().unwrap();
    let stored = include_str!("../../../../tests/released/5a6555b/results/results.jsonl");
    fs::write(dir.path().join("results.jsonl"), stored).unwrap();
    let (old, runs) = ResultsDir::read(dir.path()).unwrap();
    let mut new = Experiment { inputs: recorded().0.inputs, ..old.clone() };
    has(&compare(&[(old, runs.clone()), (new.clone(), runs.clone())]), "not recorded");
    for _ in 0..2 {
        let (directory, before) = ResultsDir::open(dir.path(), &new).unwrap();
        assert_eq!((&before, directory.notes().len()), (&runs, 1));
        directory.publish().unwrap();
        has(&read(&dir, "report.html"), "The inputs up to run 6 cannot be compared");
    }
    let newer = Vec::from_iter(runs.iter().map(|run| Run { method: roster_experiment::METHOD, ..run.clone() }));
    has(
        &summary(&new, &[runs.clone(), newer.clone()].concat()),
        "of the runs used the method of releases before 0.4.0",
    );
    assert_eq!(compare(&[(new.clone(), runs), (new.clone(), newer)]).matches("used the method").count(), 1);
    new.inputs[0].digest.push('2');
    ResultsDir::open(dir.path(), &new).unwrap_err();
}

#[test]
fn a_stored_run_whose_generator_failed_is_repeated() {
    let experiment = Experiment { url: String::new(), limit: None, ..experiment(&[]) };
    for (ending, columns) in
        [("exited with code 0", ",0,true"), ("exited with code 7", ",7,false"), ("killed by signal 9", ",,false")]
    {
        let run = json!({
            "number": 1, "repetition": 1, "cell": [], "kind": "own", "begun": "2026-03-02T09:00:00Z", "steps": [],
            "capacity": null, "events": [], "output": { "ending": ending, "text": "" }, "doubts": [],
        });
        let runs: [Run; 1] = [serde_json::from_value(run).unwrap()];
        let is_valid = columns.ends_with("true");
        assert_eq!(Planned { repetition: 1, cell: Vec::new(), kind: runs[0].kind }.is_done(&runs), is_valid);
        has(&summary(&experiment, &runs), if is_valid { "See the generator's output" } else { "No run is valid" });
        has(&read(&published(&experiment, &runs), "runs.csv"), columns);
    }
}

#[test]
fn no_report_shows_a_password() {
    let (mut experiment, mut runs) = recorded();
    experiment
        .spec
        .push_str("    command: serve hunter3\n    environment:\n      - DB=postgres://app:hunter4@db/shop\n");
    experiment.file.push_str("  headers: {Authorization: Bearer hunter5}\n");
    experiment.url = "http://web/?page=1&token=hunter6".to_owned();
    runs[0].output.as_mut().unwrap().text =
        "connecting with hunter2 and hunter4: PGPASSWORD=hunter7 --password hunter8".to_owned();
    for page in [read(&published(&experiment, &runs), "report.html"), compare(&[recorded(), (experiment, runs)])] {
        assert!(page.contains("connecting with *** and ***") && !page.contains("hunter"), "{page}");
    }
}

#[test]
fn added_repetitions_and_values_keep_the_earlier_runs() {
    let (experiment, runs) = recorded();
    let (dir, mut more) = (published(&experiment, &runs), Experiment { repetitions: 7, ..experiment.clone() });
    more.file.insert_str(0, "repetitions: 7\nvary:\n  db: [2, 1]\n");
    more.vary[0].values.insert(0, "2".to_owned());
    more.inputs.insert(0, Input { cell: vec!["2".to_owned()], digest: "2".to_owned(), ..more.inputs[0].clone() });
    let kept = ResultsDir::open(dir.path(), &more).unwrap().1;
    let planned = roster_experiment::runs(&roster_experiment::cells(&more.vary), runs[0].kind, 7, false, 0);
    assert_eq!(planned.iter().filter(|planned| !planned.is_done(&kept)).count(), 8);
    has(
        &ResultsDir::open(dir.path(), &experiment).unwrap_err().to_string(),
        "the varied parameters, the number of repetitions",
    );
}
