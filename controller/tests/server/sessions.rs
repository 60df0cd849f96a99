//! What an agent's session may and may not do.

use roster_proto::{
    paging,
    wire::{self, agent_message::Message, dispatch_client::DispatchClient},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::harness::{Agent, Controller, Images, converged, hello, nodes, stack, within};

async fn first_error(controller: &Controller, messages: Vec<Message>) -> Status {
    let messages = messages.into_iter().map(|message| wire::AgentMessage { message: Some(message) });
    let messages: Vec<_> = messages.collect();
    let stream = tokio_stream::StreamExt::chain(tokio_stream::iter(messages), tokio_stream::pending());
    let mut dispatch = DispatchClient::new(controller.connect().await);
    let mut session = dispatch.session(stream).await.expect("a stream").into_inner();
    loop {
        match within("the session's end", session.message()).await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the session ended without a reason"),
            Err(status) => return status,
        }
    }
}

#[tokio::test]
async fn a_newer_session_replaces_the_older() {
    let controller = Controller::start().await;
    let mut first = Agent::join(&controller, "vm1").await;
    let mut second = Agent::join(&controller, "vm1").await;
    let status = loop {
        if let Err(status) = first.step().await {
            break status;
        }
    };
    assert_eq!(status.code(), Code::Aborted);
    assert!(status.message().contains("a newer session of this node replaced this one"), "{status}");

    controller.apply(stack("hello", &[("web", 1)])).await.expect("applied");
    second.work_until(controller.watch("convergence", converged)).await;
    controller.stop().await;
}

#[tokio::test]
async fn a_new_session_lists_the_tasks_that_have_started() {
    let controller = Controller::start_with(&["--heartbeat", "60s"]).await;
    let mut first = Agent::join(&controller, "vm1").await;
    controller.apply(stack("hello", &[("web", 1)])).await.expect("applied");
    first.until("the task", |agent| !agent.set.tasks.is_empty()).await;
    let mut second = Agent::join(&controller, "vm1").await;
    assert_eq!((second.set.tasks.len(), second.set.started.len()), (1, 0));
    second.carry_out().await;
    let third = Agent::join(&controller, "vm1").await;
    assert!(third.set.started.keys().eq(second.set.tasks.keys()), "{:?}", third.set);
    controller.stop().await;
}

type Session = (mpsc::Sender<wire::AgentMessage>, Streaming<wire::ControllerMessage>);

/// Requests the session of vm1 and reads the Welcome.
async fn open(controller: &Controller, instance: &str, was_refused: bool) -> Result<Session, Status> {
    let hello = wire::Hello { instance: instance.to_owned(), was_refused, ..hello("vm1") };
    let (outbound, messages) = mpsc::channel(4);
    outbound.send(wire::AgentMessage { message: Some(Message::Hello(hello)) }).await.expect("there is room");
    let mut dispatch = DispatchClient::new(controller.connect().await);
    let mut inbound = dispatch.session(ReceiverStream::new(messages)).await?.into_inner();
    within("a Welcome", inbound.message()).await?;
    Ok((outbound, inbound))
}

/// Reads until the controller reports a duplicate (true) or ends the session (false).
async fn is_asked((_, inbound): &mut Session) -> bool {
    while let Ok(Some(message)) = within("a message", inbound.message()).await {
        if matches!(message.message, Some(wire::controller_message::Message::Duplicate(_))) {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn another_host_gets_the_session_only_if_the_first_does_not_respond() {
    let controller = Controller::start().await;
    let mut first = open(&controller, "original", false).await.expect("a session");
    let mut restarted = open(&controller, "original", false).await.expect("a session");
    assert!(!is_asked(&mut first).await, "a restarted agent does not wait for its old connection");

    let respond = async {
        assert!(is_asked(&mut restarted).await);
        let alive = wire::AgentMessage { message: Some(Message::Alive(wire::Alive {})) };
        restarted.0.send(alive).await.expect("the session is open");
    };
    let (clone, ()) = tokio::join!(open(&controller, "clone", false), respond);
    assert_eq!(clone.expect_err("the original responds").code(), Code::AlreadyExists);

    let _rebooted =
        open(&controller, "rebooted", false).await.expect("the first does not respond, and the node is Down");
    controller.stop().await;
}

#[tokio::test]
async fn a_slow_host_keeps_its_session_while_the_node_is_ready() {
    let controller = Controller::start_with(&["--heartbeat", "60s"]).await;
    let _ready = Agent::join(&controller, "vm1").await;
    let slow = open(&controller, "original", false).await.expect("a session");
    let early = open(&controller, "other", false).await.expect_err("the original may only be slow");
    assert_eq!(early.code(), Code::Unavailable, "{early}");
    drop(slow);
    let _rebooted = open(&controller, "other", false).await.expect("the old connection is closed");
    controller.stop().await;
}

#[tokio::test]
async fn a_refused_host_gets_the_session_only_when_the_node_is_fenced() {
    let controller = Controller::start_with(&["--heartbeat", "1s"]).await;
    drop(Agent::join(&controller, "vm1").await);
    let refused = open(&controller, "clone", true).await.expect_err("the original's agent may be restarting");
    assert_eq!(refused.code(), Code::AlreadyExists);
    controller.node_becomes("vm1", wire::node::State::Down).await;
    let refused = open(&controller, "clone", true).await.expect_err("the original may be rebooting");
    assert_eq!(refused.code(), Code::AlreadyExists);
    controller.control().fence_node(wire::FenceNodeRequest { node: "vm1".to_owned() }).await.expect("fenced");
    let _clone = open(&controller, "clone", true).await.expect("the original is gone");
    controller.stop().await;
}

#[tokio::test]
async fn a_session_begins_with_hello_and_only_once() {
    let controller = Controller::start().await;
    let status =
        first_error(&controller, vec![Message::Heartbeat(wire::Heartbeat { number: 1, description: None })]).await;
    assert_eq!((status.code(), status.message()), (Code::InvalidArgument, "the first message must be Hello"));

    let twice = vec![Message::Hello(hello("vm1")), Message::Hello(hello("vm2"))];
    let status = first_error(&controller, twice).await;
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().starts_with("after Hello only heartbeats and statuses"), "{status}");

    let status = first_error(&controller, vec![Message::Hello(hello("../vm1"))]).await;
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().starts_with("Hello: node name \"../vm1\" is not allowed"), "{status}");
    controller.stop().await;
}

#[tokio::test]
async fn a_heartbeat_may_bring_a_new_description() {
    let controller = Controller::start().await;
    let description = hello("vm1").description.map(|before| {
        let warnings = vec!["a firewall".to_owned()];
        wire::NodeDescription { warnings, ..before }
    });
    let beat = wire::Heartbeat { number: 1, description };
    // The second Hello ends the session after the heartbeat has been processed.
    let messages = vec![Message::Hello(hello("vm1")), Message::Heartbeat(beat), Message::Hello(hello("vm1"))];
    assert_eq!(first_error(&controller, messages).await.code(), Code::InvalidArgument);
    let listed = nodes(&controller.control()).await.expect("a list").nodes;
    let described = listed[0].description.as_ref().expect("a description");
    assert_eq!((&*described.hostname, described.warnings.concat()), ("vm1", "a firewall".to_owned()));
    controller.stop().await;
}

#[tokio::test]
async fn an_agent_with_an_incompatible_protocol_is_refused_with_advice() {
    let controller = Controller::start().await;
    for (hello, advice) in [
        (wire::Hello { protocol: 1, ..hello("vm1") }, "run `rctl cluster upgrade`"),
        (hello_of_release("vm1", "0.6.0"), "run `rctl cluster upgrade`"),
        (wire::Hello { protocol: roster_proto::AGENT_PROTOCOL + 1, ..hello("vm1") }, "upgrade the controllers first"),
    ] {
        let status = first_error(&controller, vec![Message::Hello(hello)]).await;
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert!(status.message().contains(advice), "{status}");
    }
    controller.stop().await;
}

fn hello_of_release(node: &str, release: &str) -> wire::Hello {
    let description = hello(node).description.expect("a description");
    let description = wire::NodeDescription { agent_version: release.to_owned(), ..description };
    wire::Hello { description: Some(description), ..hello(node) }
}

#[tokio::test]
async fn a_node_with_a_refused_agent_is_under_maintenance() {
    let controller = Controller::start().await;
    drop(Agent::join(&controller, "vm1").await);
    first_error(&controller, vec![Message::Hello(hello_of_release("vm1", "0.5.0"))]).await;
    let listed = nodes(&controller.control()).await.expect("a list").nodes;
    assert!(listed[0].maintenance.is_some(), "{listed:?}");
    controller.stop().await;
}

#[tokio::test]
async fn an_agent_of_the_previous_release_gets_a_session_but_no_new_spec() {
    let controller = Controller::start().await;
    let _old = Agent::join_with(controller.connect().await, hello_of_release("vm1", "0.7.0"), Images::None).await;
    let mut current = Agent::join(&controller, "vm2").await;
    controller.apply(stack("hello", &[("web", 2)])).await.expect("applied");
    current.work_until(controller.watch("convergence", converged)).await;
    assert_eq!(current.set.tasks.len(), 2);
    controller.stop().await;
}

#[tokio::test]
async fn statuses_of_another_nodes_tasks_change_nothing() {
    let controller = Controller::start().await;
    let mut honest = Agent::join(&controller, "vm1").await;
    controller.apply(stack("hello", &[("web", 1)])).await.expect("applied");
    let seen = honest.work_until(controller.watch("convergence", converged)).await;
    let mut liar = Agent::join(&controller, "vm2").await;
    let now = roster_model::time::Timestamp::from(std::time::SystemTime::now());
    let status = roster_model::task::TaskStatus::new(roster_model::task::TaskState::Failed, now);
    let task = seen.tasks[0].id.parse().expect("an id");
    liar.report(vec![roster_model::task::TaskReport { task, status }]).await;

    let request = wire::ListTasksRequest { filter: None, all: true };
    let control = controller.control();
    let listed = paging::listing(async || control.clone().list_tasks(request.clone()).await).await;
    let tasks = listed.expect("list").tasks;
    assert_eq!(tasks, seen.tasks);
    controller.stop().await;
}

#[tokio::test]
async fn sessions_end_with_the_controller() {
    let controller = Controller::start().await;
    let mut agent = Agent::join(&controller, "vm1").await;
    let (_dir, status) = tokio::join!(controller.stop(), async {
        loop {
            if let Err(status) = agent.step().await {
                return status;
            }
        }
    });
    assert_eq!(status.code(), Code::Unavailable);
}
