//! Commands for Compose projects.

use std::{thread::sleep, time::Duration};

use roster_tests::{
    lab::Daemon,
    ui::{Server, Session},
};

use super::{
    samples::Work,
    side::Side,
    testbed::{Result, Testbed, on_all, only, rctl_and, rctl_and_compose, rctl_and_docker},
};
use crate::weight::cpu_seconds;

/// With `init`, the server ends at SIGTERM.
const SERVER: &str = "image: roster-hello, pull_policy: missing, init: true, expose: [8080]";
/// Longer than the default `monitor`, after which a version has been stable.
const STABLE_AFTER: Duration = Duration::from_secs(6);
const IDLE_PERIOD: Duration = Duration::from_secs(4);

/// Writes a project of the services `s0`, `s1` and so on. `settings` returns further keys of each.
fn write_project(testbed: &Testbed, services: usize, settings: impl Fn(usize) -> String) -> Result {
    let service = |number| format!("  s{number}: {{{SERVER}, {}}}\n", settings(number));
    testbed.write("compose.yaml", &format!("services:\n{}", (0..services).map(service).collect::<String>()))
}

fn replicas(count: usize) -> String {
    format!("deploy: {{replicas: {count}}}")
}

pub(super) fn read_files(testbed: &Testbed) -> Result {
    let help = rctl_and(Side::Docker, "rctl --help", "docker --help");
    testbed.time_repeatedly(&Work::new("--help", ""), &help)?;
    let complete = rctl_and(Side::Docker, "ROSTER_COMPLETE=fish rctl -- rctl ap", "docker __complete ap");
    testbed.time_repeatedly(&Work::new("complete a command", ""), &complete)?;
    for services in [20, 200] {
        write_project(testbed, services, |number| format!("environment: {{A: '${{A:-{number}}}'}}"))?;
        let config = rctl_and(Side::Docker, "rctl config", "$COMPOSE config");
        testbed.time_repeatedly(&Work::new("config", format!("{services} services")), &config)?;
    }
    Ok(())
}

pub(super) fn apply(testbed: &Testbed) -> Result {
    let up = rctl_and_compose("apply", "up -d --wait");
    for services in [1, 10] {
        let work = |feature| Work::new(feature, format!("{services} services"));
        write_project(testbed, services, |_| String::new())?;
        testbed.time(&work("first apply").without_aim(), &up)?;
        testbed.time(&work("unchanged apply"), &up)?;
        testbed.time(&work("plan"), &rctl_and_compose("plan", "--dry-run up -d"))?;
        write_project(
            testbed,
            services,
            |number| if number == 0 { "environment: [V=2]".into() } else { String::new() },
        )?;
        testbed.time(&work("apply one edit").without_aim(), &up)?;
        testbed.time(&work("restart"), &rctl_and_compose("restart", "restart"))?;
        testbed.time(&work("stop"), &rctl_and_compose("stop rctl", "stop"))?;
        testbed.time(&work("start"), &rctl_and_compose("start rctl", "start"))?;
        testbed.time(&work("down"), &rctl_and_compose("down", "down"))?;
    }
    Ok(())
}

pub(super) fn roll_out(testbed: &Testbed) -> Result {
    let up = rctl_and_compose("apply", "up -d --wait");
    let scale = |count| rctl_and_compose(&format!("scale s0={count}"), &format!("up -d --wait --scale s0={count}"));
    for count in [1, 10] {
        let work = |feature| Work::new(feature, format!("{count} replicas"));
        write_project(testbed, 1, |_| String::new())?;
        testbed.run(&up)?;
        sleep(STABLE_AFTER);
        testbed.time(&work("scale up by"), &scale(count + 1))?;
        testbed.time(&work("scale down to"), &scale(count))?;
        write_project(testbed, 1, |_| format!("environment: [V=2], {}", replicas(count)))?;
        testbed.time(&work("update").without_aim(), &up)?;
        testbed.time(&work("restart a service"), &rctl_and_compose("restart s0", "restart s0"))?;
        testbed.time(&work("run --rm"), &rctl_and_compose("run --rm s0 true", "run --rm -T s0 true"))?;
        testbed.run(&rctl_and_compose("down", "down"))?;
    }
    Ok(())
}

/// Commands and requests of the page that read the state of many containers.
pub(super) fn query(testbed: &Testbed) -> Result {
    let mut page = Server::start(testbed.command(Side::Page, "rctl")?.args(["ui", "--no-open"]));
    let session = Session::login(&testbed.network, &page.line())?;
    for services in [1, 10] {
        let work = |feature| Work::new(feature, format!("{} containers", services * 5));
        write_project(testbed, services, |_| replicas(5))?;
        testbed.run(&rctl_and(Side::Docker, "rctl apply", "$COMPOSE up -d"))?;
        testbed.run(&on_all("$CLI ps -q | head -n 1 > id"))?;
        let events = rctl_and_docker("rctl events", "docker events --since 1h --until 0s");
        for (feature, scripts) in [
            ("ps", on_all("$CLI ps")),
            ("inspect", on_all("read -r id < id; $CLI inspect $id")),
            ("events", events),
            ("system df", on_all("$CLI system df")),
            ("logs of a stack", rctl_and(Side::Docker, "rctl logs --tail 10", "$COMPOSE logs --tail 10")),
        ] {
            testbed.time_repeatedly(&work(feature), &scripts)?;
        }
        testbed.time(&work("stats"), &on_all("$CLI stats --no-stream"))?;
        for (feature, paths, peer) in [
            (
                "overview",
                &["nodes", "cluster", "stats", "events"][..],
                "docker ps; docker events --since 1h --until 0s",
            ),
            ("usage of a stack", &["stats?stack=rctl", "usage?stack=rctl&last=3600"], "docker stats --no-stream"),
        ] {
            let get_all = || Ok(paths.iter().try_for_each(|path| session.get(&format!("/api/{path}")).map(drop))?);
            testbed.time_call(&work(feature), Side::Page, get_all)?;
            testbed.time(&work(feature), &only(Side::Docker, peer))?;
        }
        testbed.run(&rctl_and(Side::Docker, "rctl down", "$COMPOSE down"))?;
    }
    Ok(())
}

/// The CPU usage of the controller and both agents, from 4 s after the start of 50 replicas.
pub(super) fn idle(testbed: &Testbed) -> Result {
    let mut daemons = Vec::new();
    for host in &testbed.cluster.lab.hosts {
        daemons.extend(host.pid(Daemon::Controller)?);
        daemons.extend(host.pid(Daemon::Agent)?);
    }
    let used_seconds = || daemons.iter().map(|pid| cpu_seconds(*pid)).sum::<std::result::Result<f64, String>>();
    write_project(testbed, 1, |_| replicas(50))?;
    testbed.run(&only(Side::Rctl, "rctl apply --settle 0s"))?;
    sleep(IDLE_PERIOD);
    for name in ["idle CPU, 4 to 8 s after 50 starts", "idle CPU, 8 to 12 s after 50 starts"] {
        let before = used_seconds()?;
        sleep(IDLE_PERIOD);
        let percent = (used_seconds()? - before) / IDLE_PERIOD.as_secs_f64() * 100.0;
        testbed.samples().add_value(name, percent, 0.5, "%");
    }
    testbed.run(&only(Side::Rctl, "rctl down"))
}
