//! Tests of the HTML report and the terminal summary.

use roster_experiment::{Experiment, ResultsDir, Run, compare, summary};

use crate::sample::{Sample, experiment, limit_of};

/// Capacity runs that have only a result and no steps.
pub(crate) fn found(experiment: &Experiment, of: impl Fn(&[String], u32) -> f64) -> Vec<Run> {
    let mut cells = vec![Vec::new()];
    for varied in &experiment.vary {
        let with = |cell: &Vec<String>| -> Vec<Vec<String>> {
            varied.values.iter().map(|value| [cell.as_slice(), std::slice::from_ref(value)].concat()).collect()
        };
        cells = cells.iter().flat_map(with).collect();
    }
    let mut sample = Sample::new(1);
    let mut runs = Vec::new();
    for repetition in 1..=experiment.repetitions {
        for cell in &cells {
            let names: Vec<&str> = cell.iter().map(String::as_str).collect();
            let mut run = sample.rates(repetition, &names, 1000.0, &[]);
            run.kind = roster_experiment::Kind::Capacity;
            run.capacity = Some(of(cell, repetition));
            runs.push(run);
        }
    }
    runs
}

fn replicas(cell: &[String]) -> f64 {
    cell[0].parse().unwrap()
}

pub(crate) fn page(experiment: &Experiment, runs: &[Run]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let (mut directory, _) = ResultsDir::open(dir.path(), experiment).unwrap();
    for run in runs {
        directory.add(run).unwrap();
    }
    std::fs::read_to_string(directory.publish().unwrap()).unwrap()
}

#[test]
fn the_answer_for_a_terminal() {
    let experiment = experiment(&[("web", &["1", "2", "4", "8"])]);
    let mut runs = found(&experiment, |cell, repetition| limit_of(replicas(cell)).round() + f64::from(repetition));
    runs[3].doubts.push("the generator was the limit".to_owned());
    insta::assert_snapshot!(summary(&experiment, &runs));
}

#[test]
fn an_unfinished_quick_run_says_so() {
    let mut experiment = experiment(&[("web", &["1", "2"]), ("IMAGE", &["shop:1", "shop:\u{1b}[31m2"])]);
    experiment.quick = true;
    let runs = found(&experiment, |cell, repetition| {
        let better = if cell[1] == "shop:1" { 1.0 } else { 1.3 };
        limit_of(replicas(cell)).round() * better + f64::from(repetition)
    });
    let runs = &runs[..runs.len() - 1];
    insta::assert_snapshot!(summary(&experiment, runs));
    let page = page(&experiment, runs);
    assert!(page.contains("This was a quick run"));
    assert!(page.contains("1 of 24 runs is missing"));
}

#[test]
fn without_runs_there_is_a_report_as_well() {
    let experiment = experiment(&[("web", &["1", "2"])]);
    insta::assert_snapshot!(summary(&experiment, &[]));
    assert!(page(&experiment, &[]).contains("Nothing was measured yet."));
}

#[test]
fn two_experiments_that_are_alike_are_not_called_different() {
    let experiment = experiment(&[("web", &["1", "2"])]);
    let runs = |better: f64| {
        found(&experiment, |cell, repetition| limit_of(replicas(cell)) * better * (1.0 + 0.01 * f64::from(repetition)))
    };
    let mut other = experiment.clone();
    other.name = "shop with a cache".to_owned();
    other.spec = other.spec.replace("shop:1", "shop:2");
    let alike = compare(&[(experiment.clone(), runs(1.0)), (other.clone(), runs(1.01))]);
    assert!(alike.contains("With web × 2, the runs do not show whether shop with a cache sustains more than shop"));
    assert!(alike.contains("image: shop:2"), "what was not alike is shown");
    let better = compare(&[(experiment.clone(), runs(1.0)), (other, runs(1.2))]);
    assert!(better.contains("With web × 2, shop with a cache sustains 1.2 times as much as shop (1.17 to 1.23)."));
    assert!(compare(&[]).contains("There are no experiments to compare."));
}

#[test]
fn drift_excludes_only_runs_of_the_earlier_method() {
    let experiment = experiment(&[("web", &["1"])]);
    let mut sample = Sample::new(10);
    let mut run = sample.rates(1, &["1"], 1000.0, &[400.0]);
    let slower = sample.rates(1, &["1"], 380.0, &[400.0]);
    run.steps[0].seconds[5..].clone_from_slice(&slower.steps[0].seconds[5..]);
    assert!(run.is_valid() && page(&experiment, std::slice::from_ref(&run)).contains("not steady"));
    let page = page(&experiment, &[Run { method: 0, ..run }]);
    assert!(page.contains("not steady: at 400 requests per second, median latency rose from"));
    assert!(page.contains("No run is valid: see the excluded runs in the report."));
}

#[test]
fn a_run_with_a_remark_counts() {
    let experiment = experiment(&[("web", &["1", "2"])]);
    let mut runs = found(&experiment, |cell, _| limit_of(replicas(cell)).round());
    let without = summary(&experiment, &runs);
    runs[0].remarks.push("web.1 used 3 times as much processor time as <web.2>".to_owned());
    assert_eq!(summary(&experiment, &runs), without);
    assert!(page(&experiment, &runs).contains("web.1 used 3 times as much processor time as &lt;web.2&gt;"));
}

/// Renders a page with every section, with HTML injection attempts in all user-supplied text.
#[test]
fn the_page_loads_nothing_and_escapes_user_text() {
    let evil = "<b onclick='x'>\"shop";
    let mut experiment = experiment(&[("web", &["1", "2", "4"]), ("IMAGE", &["shop:1", evil])]);
    experiment.name = evil.to_owned();
    experiment.command = evil.to_owned();
    experiment.spec = evil.to_owned();
    experiment.url = format!("http://{evil}");
    experiment.environment[evil] = evil.into();
    let mut runs = found(&experiment, |cell, repetition| limit_of(replicas(cell)) + f64::from(repetition));
    let mut sample = Sample::new(2);
    runs.push(sample.capacity(7, &["1", evil], 700.0));
    let mut faulted = sample.faults(1, &["2", evil], 400.0);
    faulted.events[0].text = evil.to_owned();
    faulted.steps[0].seconds[0].errors.insert(evil.to_owned(), 1);
    runs.push(faulted);
    runs[0].doubts.push(evil.to_owned());
    for (number, run) in (1..).zip(&mut runs) {
        run.number = number;
    }
    let page = page(&experiment, &runs);
    assert!(!page.contains("<b "), "markup of users");
    assert!(page.contains("&lt;b onclick=&#39;x&#39;&gt;&quot;shop"));
    assert!(page.contains("default-src 'none'; style-src 'unsafe-inline'"));
    let tags = page.split('<').skip(1).map(|rest| rest.split('>').next().unwrap());
    for tag in tags {
        let name = tag.split([' ', '\n']).next().unwrap();
        assert!(!["script", "link", "img", "iframe", "object", "a", "image", "use"].contains(&name), "<{tag}>");
        assert!(!tag.contains("src=") && !tag.contains("href=") && !tag.contains("url("), "<{tag}>");
        assert!(!tag.contains("=\"http"), "<{tag}>");
    }
    assert!(!page.contains("@import") && !page.contains("url("));
    for heading in ["Capacity by replicas of web", "Capacity per replica", "Latency by rate", "Fault runs"] {
        assert!(page.contains(&format!(">{heading}</h2>")), "{heading}");
    }
    let (images, titles) = (page.matches("role=\"img\">\n<title>").count(), page.matches("<svg").count());
    assert_eq!(images, titles, "each plot has a title");
}
