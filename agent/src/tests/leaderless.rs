//! Restarts by an agent that has no leader.

use roster_agent_containers::{Exit, Phase};
use roster_model::{cause::Cause, task::TaskState};

use super::{controller::until, *};

impl Bench {
    async fn agent_running(&self, wanted: &AssignmentSet) -> Agent {
        let agent = self.agent();
        self.controller.want(wanted.clone());
        for task in wanted.tasks.keys() {
            self.controller.until_task(task, |status| status.is_up()).await;
        }
        agent
    }

    async fn lose_leader(&mut self) {
        std::fs::remove_file(Controller::url(self.path()).trim_start_matches("unix://")).unwrap();
        self.controller.hang_up();
        self.controller = Controller::listen(tempfile::tempdir().unwrap().path());
        until("the notice", || self.path().join(roster_proto::AGENT_NOTICE_FILE).metadata().map(drop)).await;
    }

    fn regain_leader(&mut self, wanted: AssignmentSet) {
        self.controller = Controller::listen(self.path());
        self.controller.want(wanted);
    }

    async fn until_started(&self, name: &str, times: usize) {
        until("a start", || {
            let runs = matches!(self.runtime.phase(&id(name)), Some(Phase::Running(_)));
            if runs && self.calls(&format!("start {name}")).len() == times { Ok(()) } else { Err(self.runtime.calls()) }
        })
        .await;
    }
}

#[tokio::test]
async fn restarts_survive_the_agent_and_are_reported_instead_of_the_exits() {
    let mut bench = Bench::new();
    let probed = Assignment { spec: with_healthcheck().into(), ..restartable("probed") };
    let sidecar = Assignment { shares_with: Some(id("main")), ..restartable("sidecar") };
    let wanted = set(1, [restartable("main"), sidecar, probed]);
    let agent = bench.agent_running(&wanted).await;
    bench.lose_leader().await;
    bench.runtime.end(&id("main"), Exit::Code(1));
    bench.runtime.set_sick(&id("probed"), Some("503"));
    for name in ["main", "sidecar", "probed"] {
        bench.until_started(name, 2).await;
    }
    agent.stop().await;
    bench.runtime.end(&id("main"), Exit::Code(2));
    let agent = bench.agent();
    bench.until_started("sidecar", 3).await;

    bench.regain_leader(wanted);
    for (name, count, cause) in [
        ("main", 2, Cause::Exited { code: 2 }),
        ("sidecar", 2, Cause::Stopped { reason: StopReason::Severed }),
        ("probed", 1, Cause::Unhealthy { failures: 1, output: "503".into() }),
    ] {
        let restarts = bench.controller.until_task(&id(name), |it| it.is_up()).await.local_restarts.unwrap();
        assert_eq!((restarts.count, restarts.cause), (count, cause));
    }
    assert!(bench.controller.heard().reports.iter().all(|report| report.status.state == TaskState::Running));
    assert_eq!((bench.calls("start").len(), bench.calls("remove").len()), (8, 0));
    agent.stop().await;
}

#[tokio::test]
async fn a_restart_that_fails_is_repeated() {
    let mut bench = Bench::new();
    let agent = bench.agent_running(&set(1, [restartable("a")])).await;
    bench.lose_leader().await;
    bench.runtime.fail("start", [memory::error("mount", false)]);
    bench.runtime.end(&id("a"), Exit::Code(1));
    bench.until_started("a", 3).await;
    agent.stop().await;
}

#[tokio::test]
async fn the_next_agent_continues_an_interrupted_restart() {
    let mut bench = Bench::new();
    let agent = bench.agent_running(&set(1, [restartable("a")])).await;
    bench.lose_leader().await;
    bench.runtime.fail("start", [memory::error("mount", false)]);
    bench.runtime.end(&id("a"), Exit::Code(1));
    until("the failed restart", || (bench.calls("start a").len() >= 2).then_some(()).ok_or(())).await;
    agent.stop().await;
    let agent = bench.agent();
    bench.until_started("a", 3).await;
    agent.stop().await;
}

#[tokio::test]
async fn the_replacement_for_an_unacknowledged_exit_waits_for_the_restarted_container() {
    let mut bench = Bench::new();
    let spec = TaskSpec { stop_grace_period: Duration::from_millis(200), ..command(&["stubborn"]) };
    let agent = bench.agent_running(&set(1, [Assignment { spec: spec.into(), ..restartable("old") }])).await;
    bench.controller.mute(true);
    bench.runtime.end(&id("old"), Exit::Code(1));
    bench.controller.until_task(&id("old"), |status| status.state == TaskState::Failed).await;
    bench.lose_leader().await;
    bench.until_started("old", 2).await;

    bench.regain_leader(set(2, [restartable("new")]));
    bench.until_started("new", 1).await;
    let position = |call| bench.runtime.calls().iter().position(|it| it == call).expect(call);
    assert!(position("kill old") < position("start new"));
    agent.stop().await;
}
