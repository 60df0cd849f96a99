//! What `rctl experiment` accepts as a result, and how it stops. These tests do not depend on the machine's speed.

use std::{fs, os::unix::fs::PermissionsExt, time::Duration};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, repository},
    drive::Rctl,
    experiment::{Experiment, Results, number, number_after},
    wait,
};

const BENCH: &str = "spec: spec.yaml\nload: {service: bench}\nmetrics: {tps: {match: '^tps (.+)'}}";
const WEB: &str =
    "services: {web: {image: roster-hello, init: true, x-readiness: {x-tcp: {port: 8080}, interval: 200ms}}}";

/// Makes `script` the service `bench`. It is in a bind mount, so changing it does not change the experiment's inputs.
fn write_bench(cluster: &Cluster, script: &str) {
    let directory = cluster.path("control");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("script"), script).unwrap();
    cluster.spec(&format!(
        "services:
  bench:
    image: roster-hello
    init: true
    command: sh /control/script ${{N:-}}
    volumes: ['{}:/control:ro']
    logging: {{options: {{max-size: 1g}}}}
",
        directory.display()
    ));
}

#[test]
#[ignore = "needs root"]
fn a_failed_first_run_stops_the_experiment_and_is_repeated() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    let file = format!("{BENCH}\nvary: {{N: [1, 2]}}");
    write_bench(&cluster, "echo tps 5; echo the table is missing >&2; exit 1");
    experiment.run(&file, 1, &["exited with code 1", "the table is missing", "the first run failed"]);
    let runs = experiment.results.table("runs.csv");
    assert_eq!(runs.len(), 1);
    assert_eq!(["valid", "exit_code", "tps"].map(|column| runs[0][column].as_str()), ["false", "1", ""]);
    experiment.assert_cleaned_up();

    // The first combination succeeds now, and the other one fails.
    write_bench(&cluster, &format!("echo tps $1; test $1 = {}", runs[0]["vary.N"]));
    experiment.run(&file, 3, &["1 of 2 runs failed"]);
    write_bench(&cluster, "echo tps $1");
    experiment.run(&file, 0, &["1 of 2 runs is left", "are not detected in: bind mount /"]);
    let mut runs = experiment.results.table("runs.csv");
    runs.retain(|run| run["valid"] == "true");
    assert!(runs.len() == 2 && runs.iter().all(|run| number(&run["tps"]) == number(&run["vary.N"])), "{runs:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_combination_that_always_fails_does_not_block_the_others() {
    let cluster = Cluster::start();
    let (experiment, file) = (Experiment::new(&cluster, "results"), format!("{BENCH}\nvary: {{N: [1, 2]}}"));
    write_bench(&cluster, "exit 1");
    experiment.run(&file, 1, &["the first run failed"]);
    write_bench(&cluster, &format!("echo tps $1; test $1 != {}", experiment.results.table("runs.csv")[0]["vary.N"]));
    experiment.run(&file, 3, &["1 of 2 runs failed"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_wrong_program_or_pattern_or_a_timeout_is_named_and_can_be_corrected() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    cluster.spec("services: {bench: {image: roster-hello, command: no-such-tool}}");
    experiment.run(BENCH, 1, &["no-such-tool", "the first run failed"]);
    write_bench(&cluster, "echo tps 5; exec sleep inf");
    let with_timeout = BENCH.replace("service: bench", "service: bench, timeout: 1s");
    experiment.run(&with_timeout, 1, &["did not exit within", "load.timeout"]);
    experiment.assert_cleaned_up();
    write_bench(&cluster, "echo rate 5");
    experiment.run(BENCH, 1, &["no line of the output matches", "metrics.tps.match", "rate 5"]);

    experiment.run(&BENCH.replace("^tps", "^rate"), 0, &[]);
    assert_eq!(number(&experiment.results.table("runs.csv").last().unwrap()["tps"]), 5.0);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_wrong_url_is_named_and_can_be_corrected() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    cluster.spec(WEB);
    let file = "spec: spec.yaml\nload: {url: 'http://web:8080/nope', rate: 5}\nwarm_up: 500ms\nstep: 1s";
    experiment.run(file, 1, &["http://web:8080/nope", "404"]);
    experiment.assert_cleaned_up();
    experiment.run(&file.replace("nope", ""), 0, &[]);
    assert_eq!(experiment.results.table("runs.csv").len(), 1);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_metrics_and_files_of_all_replicas_are_recorded() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    write_bench(&cluster, "echo tps 999; echo tps ${ROSTER_SLOT}0; echo $ROSTER_TASK_NAME > /out/name");
    let file = "spec: spec.yaml\nvary: {bench: [1, 2]}\nload: {service: bench, collect: [/out]}\n\
                metrics: {sum: {match: 'tps (.+)'}, worst: {match: 'tps (.+)', best: low, max: 15}}";
    experiment.run(file, 3, &["missed in 1 of the combinations"]);
    let results = &experiment.results;
    let run = results.table("runs.csv").into_iter().find(|run| run["vary.bench"] == "2").unwrap();
    assert_eq!([number(&run["sum"]), number(&run["worst"])], [30.0, 20.0]);
    assert_eq!(results.log(&run, "bench.2"), "tps 999\ntps 20\n");
    for replica in ["bench.1", "bench.2"] {
        assert_eq!(results.text(&format!("runs/{}/{replica}/out/name", run["run"])).trim(), replica);
    }
    let plot = fs::read_dir(results.0.join("plots")).unwrap().next().expect("a plot").unwrap().path();
    assert!(fs::read_to_string(plot).unwrap().contains("http://www.w3.org/2000/svg"));
    experiment.assert_cleaned_up();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_changed_variable_or_image_is_not_resumed() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    write_bench(&cluster, "echo tps $1");
    fs::write(cluster.path(".env"), "N=1").unwrap();
    experiment.run(BENCH, 0, &[]);
    let recorded = experiment.results.text("results.jsonl");
    assert!(recorded.contains("sha256:"), "{recorded}");

    fs::write(cluster.path(".env"), "N=2").unwrap();
    experiment.run(BENCH, 1, &["holds the results of another experiment"]);
    fs::write(cluster.path(".env"), "N=1").unwrap();
    experiment.run(BENCH, 0, &["done already"]);

    fs::write(cluster.path("control/Dockerfile"), "FROM roster-hello\nENV VERSION=2\n").unwrap();
    cluster.ok(&["build", "--tag=roster-hello", &cluster.path("control").to_string_lossy()]);
    experiment.run(BENCH, 1, &["holds the results of another experiment", "roster-hello"]);
    assert_eq!(experiment.results.text("results.jsonl"), recorded);
    cluster.down();
}

const WAIT_FOR_FILE: &str = "until [ -e /control/finish ]; do sleep 0.1; done; echo tps 5";

#[test]
#[ignore = "needs root"]
fn experiments_of_two_projects_run_at_once_and_say_so() {
    let cluster = Cluster::start();
    let [first, second] = ["first", "second"].map(|results| Experiment::new(&cluster, results));
    write_bench(&cluster, WAIT_FOR_FILE);
    let first_process = first.spawn(BENCH);
    cluster.until_running(1);
    fs::write(cluster.path(".env"), "COMPOSE_PROJECT_NAME=ben").unwrap();
    let second_process = second.spawn(BENCH);
    assert!(cluster.until_running(2).iter().any(|task| task["stack"] == "ben-test-experiment"));
    fs::write(cluster.path("control/finish"), "").unwrap();
    assert_eq!([first_process.wait(), second_process.wait()], [Some(0); 2]);
    assert!(second.results.text("report.html").contains("ran at the same time"));
    // The first experiment began without the variable, and keeps its stack's name.
    first.run(BENCH, 0, &["done already"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_run_that_a_user_disturbs_is_excluded_and_repeated() {
    let cluster = Cluster::start();
    write_bench(&cluster, WAIT_FOR_FILE);
    fs::write(cluster.path("web.yaml"), WEB).unwrap();
    let file = BENCH.replace("spec.yaml", "[spec.yaml, web.yaml]");
    for (command, reason) in [
        (&["scale", "web=2"][..], "web is scaled from 1 to 2"),
        (&["kill", "web.1"], "web.1 got the signal"),
        (&["restart", "web"], "is being restarted"),
        (&["fault", "squeeze", "web.1", "--cpus=0.5", "--for=1s"], " begins: "),
    ] {
        let experiment = Experiment::new(&cluster, command[0]);
        let running = experiment.spawn(&file);
        cluster.until_running(2);
        cluster.ok(command);
        fs::write(cluster.path("control/finish"), "").unwrap();
        assert_eq!(running.wait(), Some(0));
        let runs = experiment.results.table("runs.csv");
        assert!(runs.len() == 2 && runs[0]["doubts"].contains(reason) && runs[1]["valid"] == "true", "{runs:?}");
        fs::remove_file(cluster.path("control/finish")).unwrap();
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_second_user_is_told_who_runs_the_experiment() {
    let cluster = Cluster::start();
    let [first, second] = ["first", "second"].map(|results| Experiment::new(&cluster, results));
    write_bench(&cluster, WAIT_FOR_FILE);
    let running = first.spawn(BENCH);
    cluster.until_running(1);
    second.run(BENCH, 1, &["is being run by", "/first"]);
    fs::write(cluster.path("control/finish"), "").unwrap();
    assert_eq!(running.wait(), Some(0));
    second.run(BENCH, 0, &["run 1 of 1"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn sighup_cleans_up_and_a_killed_experiment_resumes() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    write_bench(&cluster, WAIT_FOR_FILE);
    let running = experiment.spawn(BENCH);
    cluster.until_running(1);
    assert_eq!(running.stop(Signal::SIGHUP), Some(130));
    experiment.assert_cleaned_up();

    let running = experiment.spawn(BENCH);
    cluster.until_running(1);
    assert_eq!(running.stop(Signal::SIGKILL), None);
    fs::write(cluster.path("control/finish"), "").unwrap();
    experiment.run(BENCH, 0, &["run 1 of 1"]);
    experiment.assert_cleaned_up();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn markup_formulas_and_escape_sequences_in_the_output_stay_text() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    // The last line is not a number, so it also becomes part of the reason for the failure.
    let script = r#"printf '</pre><script>alert(1)</script>\n\033]0;title\007\377\ntps =1+1,"<img src=x>\n'"#;
    for (ending, code) in [("", 1), ("echo tps 5", 0)] {
        write_bench(&cluster, &format!("{script}\n{ending}"));
        let output = experiment.run(BENCH, code, &[]);
        assert!(!format!("{}{}", output.stdout, output.stderr).contains(['\x1b', '\x07']), "{output:?}");
        let report = experiment.results.text("report.html");
        assert!(report.contains("&lt;script&gt;alert(1)"), "{report}");
        assert!(!report.contains("<script>alert") && !report.contains("<img src=x"), "{report}");
        let run = experiment.results.table("runs.csv").pop().unwrap();
        assert!(run.values().all(|cell| !cell.starts_with('=')), "{run:?}");
        assert!(experiment.results.log(&run, "bench.1").contains("</script>\n\x1b]0;title\x07"));
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_gigabyte_of_output_does_not_grow_the_memory_of_rctl() {
    let cluster = Cluster::start();
    let [small, large] = [1_000_000_u64, 1_000_000_000].map(|bytes| {
        let experiment = Experiment::new(&cluster, &format!("results-{bytes}"));
        // Half of the output is one line.
        let half = format!("dd bs=100000 count={} iflag=fullblock", bytes / 200_000);
        write_bench(&cluster, &format!("echo tps 5; yes $(seq 1000) | {half}; {half} < /dev/zero"));
        let (running, mut peak_kib) = (experiment.spawn(BENCH), 0.0);
        wait::within(Duration::from_secs(540), "rctl to exit", || {
            let status = fs::read_to_string(format!("/proc/{}/status", running.pid())).unwrap();
            // A process that has exited has no memory statistics.
            if !status.contains("VmHWM:") {
                return Ok(());
            }
            peak_kib = number_after(&status, "VmHWM:");
            Err(peak_kib)
        });
        assert_eq!(running.wait(), Some(0));
        let size = |name: &str| fs::metadata(experiment.results.0.join(name)).unwrap().len();
        assert!(size("runs/1/bench.1.log") >= bytes);
        assert!(size("report.html") + size("results.jsonl") < 1 << 20);
        peak_kib
    });
    assert!(small > 0.0 && large < small + 32.0 * 1024.0, "{small} KiB for 1 MB, and {large} KiB for 1 GB");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn results_of_5a6555ba_are_reported() {
    let cluster = Cluster::empty();
    let (released, copy) =
        (Results(repository().join("tests/released/5a6555b/results")), Results(cluster.path("copy")));
    fs::create_dir(&copy.0).unwrap();
    fs::write(copy.0.join("results.jsonl"), released.text("results.jsonl")).unwrap();
    cluster.ok(&["experiment", "report", &copy.0.to_string_lossy()]);
    assert!(copy.text("report.html").contains("kill web.1"));
    for name in ["runs.csv", "steps.csv", "seconds.csv", "replicas.csv", "nodes.csv"] {
        let (before, mut now) = (released.table(name), copy.table(name));
        now.iter_mut().for_each(|row| row.retain(|column, _| before[0].contains_key(column)));
        assert_eq!(now, before, "{name}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_set_up_job_runs_once_and_a_crashing_worker_is_reported() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    let spec = "services:
  fill: {image: roster-hello, command: sh -c 'echo row >> /data/rows; exit CODE', volumes: ['data:/data']}
  worker:
    image: roster-hello
    init: true
    command: sh -c 'mkdir /data/crashed && exit 7; touch /data/restarted; exec sleep inf'
    volumes: ['data:/data']
    depends_on: [bench]
  bench:
    image: roster-hello
    init: true
    command: sh -c 'until [ -e /data/restarted ]; do sleep 0.1; done; echo tps $$(wc -l < /data/rows)'
    volumes: ['data:/data']
    depends_on: {fill: {condition: service_completed_successfully}}
volumes: {data: {}}
";
    cluster.spec(&spec.replace("CODE", "2"));
    experiment.run(BENCH, 1, &["fill.1", "is Failed", "exited with code 2"]);
    cluster.spec(&spec.replace("CODE", "0"));
    experiment.run(BENCH, 0, &["worker.1 exited under the load"]);
    assert_eq!(number(&experiment.results.table("runs.csv")[0]["tps"]), 1.0);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_run_is_repeated_after_a_restart_of_the_controller() {
    let mut cluster = Cluster::start();
    let control = cluster.path("control");
    fs::create_dir(&control).unwrap();
    let page =
        "#!/bin/sh\ntouch requested\nuntil [ -e finish ]; do sleep 0.1; done\nprintf 'Connection: close\\r\\n\\r\\n'";
    fs::write(control.join("page"), page).unwrap();
    fs::set_permissions(control.join("page"), fs::Permissions::from_mode(0o755)).unwrap();
    cluster.spec(&WEB.replace("init: true", &format!("init: true, volumes: ['{}:/www/cgi-bin']", control.display())));
    let running = Experiment::new(&cluster, "results").spawn(
        "spec: spec.yaml\nload: {url: 'http://web:8080/cgi-bin/page', rate: 5, timeout: 60s}\nwarm_up: 500ms\nstep: 1s",
    );
    wait::until("the first request", || fs::metadata(control.join("requested")));
    cluster.kill_controller();
    fs::write(control.join("finish"), "").unwrap();
    cluster.start_controller();
    assert_eq!(running.wait(), Some(0));
    let runs = Experiment::new(&cluster, "results").results.table("runs.csv");
    assert!(runs[0]["doubts"].contains("became unreachable") && runs.last().unwrap()["valid"] == "true", "{runs:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn names_with_the_projects_name_resolve_in_an_experiment() {
    let cluster = Cluster::start();
    cluster.spec(&format!("name: shop\n{WEB}"));
    let experiment = Experiment::new(&cluster, "results");
    let file = "spec: spec.yaml\nvary: {web: [2]}\n\
                load: {image: roster-hello, command: [wget, -qO-, 'http://shop-web-2:8080', 'http://shop_web:8080']}";
    experiment.run(file, 0, &[]);
    let output = experiment.results.log(&experiment.results.table("runs.csv")[0], "roster-load.1");
    assert!(output.starts_with("web.2\nweb."), "{output}");
    cluster.down();
}
