//! The results of custom loads and batch jobs, the reasons for missed limits, and the exported files.

use std::fs;

use roster_experiment::{
    Best, Experiment, Kind, Metric, ResultsDir, Run, Scaling, Stage, compare, missed_combinations, summary,
};
use tempfile::TempDir;

use crate::{
    explanations::has,
    report::{found, page},
    sample::{Sample, batch, benchmark, experiment},
};

const CPUS: &[(&str, &[&str])] = &[("CPUS", &["0.05", "0.2"])];

pub(crate) fn published(experiment: &Experiment, runs: &[Run]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (mut directory, _) = ResultsDir::open(dir.path(), experiment).unwrap();
    runs.iter().for_each(|run| directory.add(run).unwrap());
    directory.publish().unwrap();
    dir
}

pub(crate) fn read(dir: &TempDir, name: &str) -> String {
    fs::read_to_string(dir.path().join(name)).unwrap()
}

#[test]
fn metrics_get_intervals_limits_a_bottleneck_and_the_effect_of_faults() {
    let (experiment, runs) = benchmark(CPUS, true);
    insta::assert_snapshot!(summary(&experiment, &runs));
    assert_eq!(missed_combinations(&experiment, &runs), 1);
    has(&summary(&experiment, &runs[1..]), "1 of 24 runs is missing");
    let page = page(&experiment, &runs);
    has(&page, "<h2>latency (s) by CPUS</h2>");
    has(&page, "scale db to 5</th><td class=\"number\">2.5</td>");
    has(&page, "CPUS 0.2</th><td>db</td><td class=\"number\">8</td>");
    has(&page, "CPUS 0.2, with faults</th><td>db</td><td class=\"number\">11</td>");
}

#[test]
fn custom_fault_runs_are_shuffled_into_each_repetition() {
    let runs = roster_experiment::runs(&[Vec::new()], Kind::Own, 20, true, 7);
    assert_eq!(runs.len(), 40);
    assert!(runs.chunks(2).all(|pair| pair[0].repetition == pair[1].repetition && pair[0].kind != pair[1].kind));
    assert!(runs.chunks(2).any(|pair| pair[0].kind != runs[0].kind));
}

#[test]
fn series_and_experiments_are_compared_by_a_shared_metric() {
    let (mut experiment, runs) = benchmark(&[("db", &["1", "2"]), CPUS[0]], false);
    has(&summary(&experiment, &runs), "That is 4 times as much as with CPUS 0.05 (");
    experiment.metrics.remove(0);
    has(&summary(&experiment, &runs), "The lowest latency is 0.000625 s (");

    let (mut before, mut after) = (benchmark(&[], false), benchmark(&[], false));
    // Numeric names must not become the axis.
    (before.0.name, after.0.name) = ("15".to_owned(), "16".to_owned());
    after.1.iter_mut().for_each(|run| *run.metrics.get_mut("latency").unwrap() /= 2.0);
    has(
        &compare(&[before.clone(), after.clone()]),
        "the runs do not show whether experiment 16 and experiment 15 differ in tps",
    );
    after.0.metrics.remove(0);
    has(&compare(&[before, after]), "16 has 0.5 times the latency of experiment 15 (");
}

#[test]
fn a_variable_is_the_axis_if_its_values_are_numbers_with_one_unit() {
    for (values, is_axis) in [(["0ms", "20ms"], true), (["1s", "20ms"], false), (["1.1", "1.10"], false)] {
        let experiment = Experiment { repetitions: 1, ..experiment(&[("X", &values)]) };
        let page = page(&experiment, &found(&experiment, |_, _| 100.0));
        assert_eq!(page.contains("<h2>Capacity by X</h2>"), is_axis, "{values:?}");
        has(&page, "<h3>Comparison</h3>");
    }
}

#[test]
fn batch_jobs_get_a_serial_fraction_only_if_amdahls_law_fits() {
    let text = |scaling, workers: &[&str], seconds| {
        let (experiment, runs) = batch(scaling, workers, seconds);
        summary(&experiment, &runs)
    };
    let amdahl: fn(f64) -> f64 = |workers| 10.0 + 90.0 / workers;
    let strong = text(Scaling::Strong, &["1", "2", "4"], amdahl);
    has(
        &strong,
        "speed-up over worker × 1 is 3.08, and the efficiency 77 %. Amdahl's serial fraction is about 10.0 %.",
    );
    assert!(!strong.contains("well above"), "{strong}");
    for (text, expected) in [
        (text(Scaling::Strong, &["2", "4"], amdahl), "over worker × 2 is 1.69, and the efficiency 85 %."),
        (text(Scaling::Strong, &["1", "2", "8"], |n| 64.0 / n + n * n), "beyond 2 did not improve run time"),
        (text(Scaling::Strong, &["1", "2", "4"], |n| 64.0 / n / n), "An efficiency of 400 % is well above"),
        (
            text(Scaling::Weak, &["1", "2", "4"], |n| 11.0 + n),
            "speed-up over worker × 1 is 3.2, and the efficiency 80 %.",
        ),
    ] {
        has(&text, expected);
        assert!(!text.contains("Amdahl"), "{text}");
    }
}

#[test]
fn a_superlinear_capacity_gets_a_hint() {
    let experiment = experiment(&[("web", &["1", "2"])]);
    let runs = found(&experiment, |cell, _| if cell[0] == "1" { 11.5 } else { 38.9 });
    has(&page(&experiment, &runs), "An efficiency of 169 % is well above 100 %.");
}

#[test]
fn each_plot_is_a_file_with_its_own_styles_and_titles() {
    let (job, runs) = batch(Scaling::Strong, &["1", "2"], |workers| 60.0 / workers);
    let (job, stages) = (published(&job, &runs), published(&experiment(&[]), &[Sample::new(1).stages(1, &[])]));
    has(&read(&job, "plots/speed-up.svg"), ">ideal</text>");
    has(&read(&job, "plots/speed-up.svg"), ">confidence interval</text>");
    for (dir, axis) in [(job, ">Replicas of worker<"), (stages, ">Seconds<")] {
        let files: Vec<_> = fs::read_dir(dir.path().join("plots")).unwrap().map(|it| it.unwrap().path()).collect();
        assert_eq!(files.len(), read(&dir, "report.html").matches("plot wide").count());
        for svg in files.iter().map(|path| fs::read_to_string(path).unwrap()) {
            assert!(svg.starts_with("<svg xmlns=") && !svg.contains("var(") && svg.contains(axis), "{svg}");
            has(&svg, ".s0 { color: #1261b8; }");
        }
    }
}

#[test]
fn runs_csv_has_numbers_and_a_tools_output_stays_text() {
    let (mut experiment, mut runs) = benchmark(&[], false);
    experiment.metrics[1].name = "offset".to_owned();
    runs[0].metrics = [("tps", 1234.56789), ("offset", -2.0), ("seconds", 1.5)].map(|(k, v)| (k.to_owned(), v)).into();
    let text = "\r=1+1<script>\u{1b}[2J\0";
    runs[1].metrics.clear();
    runs[1].doubts.push(text.to_owned());
    runs[1].output = Some(roster_experiment::Output { ending: text.to_owned(), text: text.to_owned(), code: Some(7) });
    let dir = published(&experiment, &runs[..2]);
    let (table, page) = (read(&dir, "runs.csv"), read(&dir, "report.html"));
    has(&table, ",errors,doubts,tps,offset,seconds,exit_code,valid,capacity.offered\r\n");
    has(&table, ",,1234.56789,-2,1.5,0,true,\r\n");
    has(&table, ",' =1+1<script> [2J ,,,,7,false,\r\n");
    has(&read(&dir, "plots/offset-s.svg"), ">-2</text>");
    has(&page, "=1+1&lt;script&gt; [2J ");
    assert!(!page.contains("<script") && !summary(&experiment, &runs).contains('\u{1b}'));
    has(&read(&dir, "counts.csv"), "run,second,service,replicas,wanted,step\r\n1,1,db,2,,1\r\n1,2,db,,,1\r\n");
}

#[test]
fn seconds_csv_has_the_rate_of_each_stage() {
    let mut run = Sample::new(1).stages(1, &[]);
    let stages = [(5.0, 5.0, 1.5), (40.0, 40.0, 0.5), (40.0, 0.0, 2.0)];
    run.steps[0].stages = stages.map(|(from, to, seconds)| Stage { from, to, seconds }).into();
    let table = read(&published(&experiment(&[]), &[run]), "seconds.csv");
    let rates: Vec<&str> = table.lines().take(5).map(|line| line.split(',').nth(4).unwrap()).collect();
    assert_eq!(rates, ["rate", "5", "22.5", "30", "10"]);
}

#[test]
fn the_report_says_whether_errors_or_latency_missed_the_limit() {
    let experiment = experiment(&[]);
    let slow = [Sample::new(1).rates(1, &[], 300.0, &[600.0])];
    has(&page(&experiment, &slow), "<td>p99 was ");
    assert!(!summary(&experiment, &slow).contains("The error rate"));

    let mut failing = [Sample::new(1).rates(1, &[], 9000.0, &[600.0])];
    let step = &mut failing[0].steps[0];
    (step.held, step.seconds[0].sent) = (Some(false), 600);
    step.seconds[0].errors.insert("status 404".to_owned(), 60);
    has(&page(&experiment, &failing), "<td>–</td><td>10 % of the requests failed (status 404: 60)</td>");
    has(&summary(&experiment, &failing), "The error rate exceeded the limit: at 600 requests per second, 10 %");

    (failing[0].kind, failing[0].steps[0].seconds[0].sent) = (Kind::Capacity, 60);
    assert!(!failing[0].is_valid());
    has(&page(&experiment, &failing), "every request failed (status 404: 60)");
}

#[test]
fn only_a_metric_with_a_time_unit_replaces_the_run_time() {
    let (mut experiment, mut runs) = batch(Scaling::Strong, &["1", "4"], |workers| 60.0 / workers);
    for run in &mut runs {
        run.metrics.insert("peak".to_owned(), if run.cell[0] == "1" { 50.0 } else { 40.0 });
    }
    for (unit, efficiency) in [(None, 100), (Some("orders"), 100), (Some("ms"), 31)] {
        let (name, unit) = ("peak".to_owned(), unit.map(str::to_owned));
        experiment.metrics = vec![Metric { name, unit, best: Best::Low, min: None, max: None }];
        has(&summary(&experiment, &runs), &format!("and the efficiency {efficiency} %."));
    }
}
