//! Operation without a leader, and recovery with the remaining controllers.

use roster_proto::{
    call,
    wire::{
        self, agent_message, answer_part::Part, controller::Role, controller_message::Message,
        dispatch_client::DispatchClient, request::Request,
    },
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use super::{Member, names, of, role, roles, three, voters};
use crate::harness::{Agent, hello, stack, within};

fn stale<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(call::CONSISTENCY, call::STALE.parse().expect("a word"));
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_read_without_a_leader() {
    read_logs_without_leader(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_read_through_the_former_leader() {
    read_logs_without_leader(true).await;
}

async fn read_logs_without_leader(led: bool) {
    let ([c1, c2, c3], _) = three().await;
    let mut agent = Agent::join_by(c1.channel.clone(), "vm1").await;
    let request = wire::ApplyRequest {
        stack: Some(stack("hello", &[("web", 1)]).into()),
        prune: false,
        base: None,
        ..Default::default()
    };
    c1.control().apply(request).await.expect("applied");
    agent.until("its task", |agent| agent.set.tasks.len() == 1).await;
    agent.carry_out().await;
    assert_eq!(c3.services().await.expect("listed"), ["hello/web"], "it has what was acknowledged");
    // A former leader had the agent's session when it lost the others.
    let _agent = led.then_some(agent);
    let (survivor, others) = if led { (c1, [c2, c3]) } else { (c3, [c1, c2]) };
    for other in others {
        other.stop().await;
    }
    survivor.until("no leader", |status| status.leader == 0).await;

    // The agent waits for a leader, as it does with every controller.
    let (messages, outbound) = mpsc::channel(8);
    let say = async |message| messages.send(wire::AgentMessage { message: Some(message) }).await.expect("it listens");
    say(agent_message::Message::Hello(hello("vm1"))).await;
    let mut dispatch = DispatchClient::new(survivor.channel.clone());
    let mut waiting = dispatch.clone();
    let waiting = tokio::spawn(async move { waiting.session(ReceiverStream::new(outbound)).await });
    let mut control = survivor.control();
    let reading = tokio::spawn(async move { control.logs(stale(wire::LogsRequest::default())).await });
    let mut session = within("the session", waiting).await.expect("no panic").expect("let in").into_inner();
    let mut next =
        async || within("a message", session.message()).await.map(|output| output.and_then(|output| output.message));
    assert!(matches!(next().await, Ok(Some(Message::Welcome(_)))));
    let Ok(Some(Message::Request(search))) = next().await else { panic!("it is asked at once") };
    assert!(matches!(search.request, Some(Request::Container(_))), "{search:?}");
    let no_past_logs = [wire::AnswerPart { part: Some(Part::RequestId(search.id)) }];
    within("the answer", dispatch.answer(tokio_stream::iter(no_past_logs))).await.expect("taken");
    let Ok(Some(Message::Request(request))) = next().await else { panic!("it is asked for the task's log") };
    assert!(matches!(request.request, Some(Request::Logs(_))), "{request:?}");
    say(agent_message::Message::Heartbeat(wire::Heartbeat { number: 7, ..Default::default() })).await;
    let promised = next().await.expect("an answer");
    assert_eq!(promised, Some(Message::HeartbeatAck(wire::HeartbeatAck { number: 7, lease: 0 })), "nobody can promise");

    let line = wire::LogLine { nanos: 1, line: b"why it failed".to_vec().into(), ..Default::default() };
    let parts = [Part::RequestId(request.id), Part::Lines(wire::LogLines { lines: vec![line], rotated_before: None })];
    let parts = parts.map(|part| wire::AnswerPart { part: Some(part) });
    within("the answer", dispatch.answer(tokio_stream::iter(parts))).await.expect("taken");
    let mut lines = within("the lines", reading).await.expect("no panic").expect("answered").into_inner();
    let line = within("a line", lines.message()).await.expect("a line").expect("a line");
    assert_eq!((line.name.as_str(), &line.line[..]), ("web.1", &b"why it failed"[..]));
    assert_eq!(within("the end", lines.message()).await.expect("the end"), None);
    // There are no more requests, so the agent must search for a leader again.
    let end = next().await.expect_err("it ends");
    assert_eq!(end.code(), Code::Unavailable, "{end}");
    survivor.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_that_is_well_stays_when_the_cluster_is_recovered() {
    let ([c1, c2, c3], founded) = three().await;
    let c4 = Member::start("c4").await;
    c4.join(&founded.controller_token, true).await.expect("joined");
    c1.until("the spare", |status| role(status, "c4") == Some(Role::Spare)).await;
    c1.apply("hello").await.expect("applied");
    assert_eq!(c3.services().await.expect("listed"), ["hello/web"]);
    let (c1, c2) = (c1.stop().await, c2.stop().await);
    let status = c3.until("no leader", |status| status.leader == 0 && status.leaderless_since != 0).await;
    let answers = |name| of(&status, name).and_then(|other| other.answers);
    assert_eq!(
        [answers("c1"), answers("c2"), answers("c3"), answers("c4")],
        [Some(false), Some(false), None, Some(true)]
    );

    let lost = |lost: &[&str]| wire::RecoverRequest { lost: names(lost) };
    let refused = c3.plan_recovery(&["c1"]).await.expect_err("c2 is lost too");
    assert!(refused.message().starts_with("c2 cannot be reached either"), "{refused}");
    assert!(refused.message().ends_with("--lost: c1, c2"), "{refused}");
    let refused = c3.plan_recovery(&["c1", "c9"]).await.expect_err("there is no c9");
    assert_eq!(refused.message(), "there is no other controller \"c9\": the others are c1, c2, c4");
    let plan = c3.plan_recovery(&["c1", "c2"]).await.expect("possible");
    assert_eq!((plan.lost, plan.kept), (names(&["c1", "c2"]), names(&["c4"])));
    assert_eq!(c3.status().await.expect("status").leader, 0, "nothing is done yet");

    c3.local().recover(lost(&["c1", "c2"])).await.expect("recovered");
    let c3 = c3.until_leading().await;
    let caught_up = |status: &wire::ClusterStatus| of(status, "c4").is_some_and(|c4| c4.reachable && c4.matched > 0);
    let status = c3.until("the spare to follow", caught_up).await;
    assert_eq!(roles(&status), [("c3", Role::Voter), ("c4", Role::Spare)]);
    c4.apply("later").await.expect("passed on");
    assert_eq!(c4.services().await.expect("listed"), ["hello/web", "later/web"]);

    // The lost controllers return as the old majority, and are useless until they are wiped.
    let (c1, c2) = (c1.start().await, c2.start().await);
    for member in [&c1, &c2] {
        within("the end of its membership", member.leave(false)).await.expect("it leaves without force");
        member.until_it_waits().await;
    }
    c1.join(&c3.token("controller").await, false).await.expect("joined again");
    c3.until("two voters", |status| voters(status) == 2).await;
    for member in [c1, c2, c3, c4] {
        member.stop().await;
    }
}
