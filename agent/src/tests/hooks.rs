//! `post_start` and `pre_stop`.

use roster_model::{spec::Hook, task::TaskState};

use super::{controller::until, *};

fn hooked(post_start: &[&str], pre_stop: &[&str]) -> TaskSpec {
    let hooks = |commands: &[&str]| {
        commands.iter().map(|command| Hook { command: vec![(*command).to_owned()], ..Hook::default() }).collect()
    };
    TaskSpec { post_start: hooks(post_start), pre_stop: hooks(pre_stop), ..spec() }
}

/// The calls that concern the task or its port, without its preparation and removal.
fn order(bench: &Bench) -> Vec<String> {
    let matters =
        |call: &String| ["start", "hook", "publish", "stop", "kill"].iter().any(|verb| call.starts_with(verb));
    let calls = bench.runtime.calls().into_iter().filter(matters).skip_while(|call| call == "publish");
    let mut calls: Vec<String> = calls.map(|call| call.split("->").next().unwrap().to_owned()).collect();
    calls.dedup();
    calls
}

#[tokio::test]
async fn hooks_run_once_and_while_the_replica_is_out_of_load_balancing() {
    let bench = Bench::new();
    let agent = bench.agent();
    let spec = || hooked(&["one", "two"], &["false", "flush"]);
    bench.controller.want(set(1, [with_port(run_task("a", spec()))]));
    bench.controller.until_task(&id("a"), |status| status.is_up()).await;
    agent.crash().await;
    let agent = bench.agent();
    bench.controller.until("another session", |heard| heard.sessions == 2).await;
    bench.controller.want(set(2, [with_port(stop_task("a", spec()))]));
    bench.controller.until_task(&id("a"), |status| status.state == TaskState::Shutdown).await;
    let expected =
        ["start a", "hook a one", "hook a two", "publish 8080", "publish", "hook a false", "hook a flush", "stop a"];
    assert_eq!(order(&bench), expected);
    agent.stop().await;
}

#[tokio::test]
async fn a_failed_post_start_fails_the_task_with_its_output() {
    let bench = Bench::new();
    let agent = bench.agent();
    bench.runtime.fail("hook", [memory::error("enter the container", true)]);
    bench.controller.want(set(1, [with_port(run_task("a", hooked(&["false", "never"], &[])))]));
    let status = bench.controller.until_task(&id("a"), |status| status.state == TaskState::Failed).await;
    let cause = status.cause.unwrap().to_string();
    assert!(cause.ends_with("run post_start: false exited with code 1: its output"), "{cause}");
    assert_eq!(order(&bench), ["start a", "hook a false", "stop a"]);
    assert_eq!(bench.calls("hook").len(), 2, "only the attempt that did not run is repeated");
    agent.stop().await;
}

#[tokio::test]
async fn hooks_that_hang_do_not_keep_a_container_from_stopping() {
    let bench = Bench::new();
    let agent = bench.agent();
    let spec = || TaskSpec { stop_grace_period: Duration::from_millis(200), ..hooked(&["hang"], &["hang"]) };
    bench.controller.want(set(1, [run_task("a", spec())]));
    let status = bench.controller.until_task(&id("a"), |status| status.state == TaskState::Running).await;
    assert_eq!(status.cause.unwrap().to_string(), "its post_start has not finished");
    bench.controller.want(set(2, [stop_task("a", spec())]));
    bench.controller.until_task(&id("a"), |status| status.state == TaskState::Shutdown).await;
    assert_eq!((bench.calls("hook").len(), bench.calls("stop").len()), (2, 1));
    agent.stop().await;
}

#[tokio::test]
async fn a_long_post_start_does_not_fail_an_update() {
    let bench = Bench::new();
    let agent = bench.agent();
    let updated = || Assignment { update_retries: Some(0), ..run_task("a", hooked(&["hang"], &[])) };
    bench.controller.want(set(1, [updated()]));
    until("the hook", || if bench.calls("hook").is_empty() { Err(bench.runtime.calls()) } else { Ok(()) }).await;
    bench.controller.until_task(&id("a"), |status| status.state == TaskState::Running).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3600)).await;
    tokio::time::resume();

    // The other task's start shows that the agent has handled its expired timers.
    bench.controller.want(set(2, [updated(), run_task("b", spec())]));
    bench.controller.until_task(&id("b"), |status| status.is_up()).await;
    let status = bench.controller.until_task(&id("a"), |_| true).await;
    assert_eq!(status.cause.unwrap().to_string(), "its post_start has not finished");
    assert_eq!((status.state, bench.calls("stop").len()), (TaskState::Running, 0));
    agent.stop().await;
}

#[tokio::test]
async fn pre_stop_runs_when_the_host_shuts_down() {
    let bench = Bench::new();
    let agent = bench.agent();
    let wanted = set(1, [run_task("a", hooked(&[], &["flush"]))]);
    bench.controller.want(wanted.clone());
    bench.controller.until_task(&id("a"), |status| status.is_up()).await;
    agent.stop().await;
    crate::shutdown::stop_all(&*bench.runtime, &wanted, None, &Default::default(), &mut Default::default()).await;
    assert_eq!(order(&bench), ["start a", "hook a flush", "stop a"]);
}
