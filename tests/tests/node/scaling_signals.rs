//! Autoscaling on custom metrics and on requests in flight, and replicas that get no traffic.

use roster_tests::{
    cluster::Cluster,
    drive::Rctl,
    experiment::{Experiment, number},
    wait,
};

const QUEUE: &str = "
name: shop
services:
  store:
    image: roster-hello
    init: true
    x-metrics: {queue: {command: cat /tmp/queue, interval: 1s}}
    deploy: {replicas: 2}
  worker:
    image: roster-hello
    init: true
    x-autoscale: {min: 0, max: 4, metric: store/queue, target: 20, down_after: 1s}
    deploy: {replicas: 0}
";

#[track_caller]
fn until_why_has(cluster: &Cluster, target: &str, texts: &[&str]) {
    wait::until(&format!("{texts:?}"), || {
        let why = Vec::from_iter(cluster.ok(&["why", target]).split_whitespace()).join(" ");
        if texts.iter().all(|text| why.contains(text)) { Ok(()) } else { Err(why) }
    });
}

#[track_caller]
fn apply(cluster: &Cluster, file: &str) {
    cluster.ok(&["apply", "--settle=0s", &cluster.spec(file).to_string_lossy()]);
}

#[test]
#[ignore = "needs root"]
fn workers_follow_a_queue_from_zero_and_back() {
    let cluster = Cluster::start();
    let set =
        |replica: &str, value: &str| cluster.ok(&["exec", replica, "sh", "-c", &format!("echo {value} > /tmp/queue")]);
    apply(&cluster, QUEUE);
    until_why_has(&cluster, "worker", &["0/0 up", "the command failed", "/tmp/queue"]);
    set("store.1", "40");
    set("store.2", "1");
    until_why_has(&cluster, "shop", &["worker 3/3 up", "Metric queue: 41", "Load (store/queue): 41"]);
    wait::until("the metric in Prometheus", || {
        let text = cluster.netns.get("http://127.0.0.1:9640/metrics")?;
        if text.contains(r#"roster_service_metric{stack="shop",service="store",metric="queue"} 41"#) {
            Ok(())
        } else {
            Err(text)
        }
    });

    // The problem is stored later than `down_after` would have removed workers.
    set("store.1", "NaN");
    wait::until("the stored problem", || {
        let text = cluster.ok(&["inspect", "worker"]);
        if text.contains("Load unknown") { Ok(()) } else { Err(text) }
    });
    until_why_has(&cluster, "worker", &["3/3 up", r#"store.1: the command printed "NaN""#]);
    wait::until("the reason to be shown only once", || {
        let why = cluster.ok(&["why", "worker"]);
        if why.contains("Load unknown") { Err(why) } else { Ok(()) }
    });
    set("store.1", "1e300");
    until_why_has(&cluster, "worker", &["3/3 up", "1e300 is out of range"]);
    set("store.2", "0");
    set("store.1", "0");
    until_why_has(&cluster, "worker", &["0/0 up", "Load (store/queue): 0"]);

    let tasks = cluster.ok(&["ps", "-q", "store"]);
    let own_metric = "x-autoscale: {min: 2, max: 2, metric: store/queue, target: 5}";
    apply(&cluster, &QUEUE.replace("cat /tmp/queue", "echo 9").replace("deploy: {replicas: 2}", own_metric));
    until_why_has(&cluster, "store", &["all 2 replicas report about the same store/queue"]);
    assert_eq!(cluster.ok(&["ps", "-q", "store"]), tasks, "a changed metric restarts nothing");

    let without_metric = cluster.spec("name: shop\nservices: {store: {image: roster-hello, init: true}}");
    for command in [["plan", without_metric.to_str().unwrap()], ["rm", "shop/store"]] {
        let output = cluster.rctl(&command);
        let text = format!("{}{}", output.stdout, output.stderr);
        assert!(text.contains("shop/worker scales on the metric store/queue"), "{output:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn requests_in_flight_add_replicas_and_those_without_traffic_are_named() {
    let cluster = Cluster::start();
    // Six uploads that never end, and so stay with the first replica.
    let file = "
name: shop
services:
  web:
    image: roster-hello
    command: nc -ll -p 8080 -e dd of=/dev/null
    stop_grace_period: 0s
    x-readiness: {x-tcp: {port: 8080}}
    x-autoscale: {max: 5, concurrency: 2, down_after: 1s}
    deploy: {update_config: {monitor: 1s}}
";
    apply(&cluster, file);
    // The server's accept queue is short, so a connection may be reset and need another attempt.
    let uploads = "upload() { while sleep 0.3 && seq 1000; do :; done | nc shop-web-1 8080; }
                   for n in 1 2 3 4 5 6; do while :; do upload; done & done; wait";
    cluster.ok(&[
        "run",
        "-d",
        "--name=client",
        "--init",
        "--network=shop_default",
        "roster-hello",
        "sh",
        "-c",
        uploads,
    ]);
    until_why_has(&cluster, "web", &["3/3 up", "Load (requests in flight): 6", "web.2, web.3 got almost no traffic"]);
    until_why_has(&cluster, "web", &["add `x-balance: requests` to the service"]);
    cluster.ok(&["container", "rm", "-f", "client"]);
    until_why_has(&cluster, "web", &["1/1 up"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_experiment_records_and_plots_a_metric() {
    let cluster = Cluster::start();
    let experiment = Experiment::new(&cluster, "results");
    let load = "until timeout 2 wget -O- http://worker:8080/; do sleep 1; done; sleep 8";
    cluster.spec(&format!(
        "{}  job: {{image: roster-hello, init: true, command: [sh, -c, '{load}']}}",
        QUEUE.replace("cat /tmp/queue", "echo 9")
    ));
    experiment.run("spec: spec.yaml\nload: {service: job, timeout: 90s}", 0, &[]);
    let mut rows = experiment.results.table("metrics.csv");
    rows.retain(|row| row["service"] == "store" && row["metric"] == "queue" && !row["value"].is_empty());
    assert!(rows.iter().any(|row| [9.0, 18.0].contains(&number(&row["value"]))), "{rows:?}");
    assert!(experiment.results.text("report.html").contains("queue of store in each second"));
    cluster.down();
}
