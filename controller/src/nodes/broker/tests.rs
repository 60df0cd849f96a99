use roster_controller_core::state::command::{Command, Entry};
use roster_model::{
    id::{PeerId, Version},
    node::NodeDescription,
    time::Timestamp,
};

use super::*;

fn broker() -> (Arc<Broker>, Arc<Sessions>) {
    let sessions = Arc::new(Sessions::default());
    let (_, state) = watch::channel(Arc::default());
    (Arc::new(Broker::new(sessions.clone(), leadership(Some(1)), state)), sessions)
}

/// A state with the node, either Ready or just marked Down.
fn state(ready: bool) -> Arc<ClusterState> {
    let mut state = ClusterState::default();
    let apply = |state: &mut ClusterState, command| {
        let version = Version(state.version.0 + 1);
        state.apply(version, &Entry::new(Timestamp(version.0), command));
    };
    apply(&mut state, Command::RegisterNode { node: node(), description: NodeDescription::default().into() });
    let generation = state.nodes[&node()].generation;
    apply(&mut state, Command::SettleNode { node: node(), generation });
    if !ready {
        apply(&mut state, Command::SetNodesDown { nodes: vec![node()] });
    }
    Arc::new(state)
}

fn leadership(leader: Option<u64>) -> watch::Receiver<Leadership> {
    watch::channel(Leadership { leader: leader.map(PeerId), term: 1, is_self: leader.is_some() }).1
}

fn node() -> NodeId {
    "vm1".parse().expect("a name")
}

fn list() -> wire::request::Request {
    wire::request::Request::ImageList(wire::ImageList {})
}

fn request_id(message: Option<Result<wire::ControllerMessage, tonic::Status>>) -> String {
    match message.and_then(Result::ok).and_then(|message| message.message) {
        Some(wire::controller_message::Message::Request(request)) => request.id,
        other => panic!("not a request: {other:?}"),
    }
}

#[tokio::test]
async fn an_answer_is_claimed_once_and_forgotten_when_dropped() {
    let (broker, sessions) = broker();
    let (outbound, mut messages) = mpsc::channel(4);
    let _session = sessions.open(node(), false, outbound);
    let answer = broker.request(&node(), list()).await.expect("asked");
    let id = request_id(messages.recv().await);
    assert!(broker.claim_answer("another").is_none());
    assert!(broker.claim_upload(&id).is_none(), "nothing came with it");
    assert!(broker.claim_answer(&id).is_some());
    assert!(broker.claim_answer(&id).is_none(), "a second time");
    drop(answer);
    assert!(broker.open.lock().is_empty());
    let message = messages.recv().await.and_then(Result::ok).and_then(|message| message.message);
    assert_eq!(message, Some(wire::controller_message::Message::Cancel(id)));
}

#[tokio::test]
async fn a_complete_answer_is_not_cancelled() {
    let (broker, sessions) = broker();
    let (outbound, mut messages) = mpsc::channel(4);
    let _session = sessions.open(node(), false, outbound);
    let mut answer = broker.request(&node(), list()).await.expect("asked");
    let output = broker.claim_answer(&request_id(messages.recv().await)).expect("open");
    output.send(Reply::End).await.expect("the caller listens");
    assert!(answer.next().await.is_none());
    drop(answer);
    assert!(messages.try_recv().is_err(), "nothing to cancel");
}

#[tokio::test]
async fn the_end_of_the_session_ends_the_answer() {
    let (broker, sessions) = broker();
    let (outbound, mut messages) = mpsc::channel(4);
    let session = sessions.open(node(), false, outbound);
    let mut answer = broker.request(&node(), list()).await.expect("asked");
    let output = broker.claim_answer(&request_id(messages.recv().await)).expect("open");
    output.send(Reply::Part(Part::Images(Vec::new()))).await.expect("the caller listens");
    drop(session);
    assert!(matches!(answer.next().await, Some(Ok(Part::Images(_)))), "what was said counts");
    assert!(matches!(answer.next().await, Some(Err(NodeRequestError::Lost(_)))));
    assert!(answer.next().await.is_none());
    assert!(matches!(broker.request(&node(), list()).await, Err(NodeRequestError::NoSession(_))));
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_does_not_read_is_not_waited_for_forever() {
    let (broker, sessions) = broker();
    let (outbound, _messages) = mpsc::channel(1);
    let _session = sessions.open(node(), false, outbound);
    let _first = broker.request(&node(), list()).await.expect("there is room");
    assert!(matches!(broker.request(&node(), list()).await, Err(NodeRequestError::Stalled(_))));
    assert_eq!(broker.open.lock().len(), 1, "the second is forgotten");
}

#[tokio::test]
async fn a_cancellation_waits_for_room() {
    let (broker, sessions) = broker();
    let (outbound, mut messages) = mpsc::channel(1);
    let _session = sessions.open(node(), false, outbound);
    let answer = broker.request(&node(), list()).await.expect("there is room");
    drop(answer);
    let id = request_id(messages.recv().await);
    let message = messages.recv().await.and_then(Result::ok).and_then(|message| message.message);
    assert_eq!(message, Some(wire::controller_message::Message::Cancel(id)));
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_comes_back_in_a_moment_is_waited_for() {
    let sessions = Arc::new(Sessions::default());
    let (states, watched) = watch::channel(state(true));
    let broker = Arc::new(Broker::new(sessions.clone(), leadership(Some(1)), watched));
    let asked = || {
        let broker = broker.clone();
        tokio::spawn(async move { broker.request(&node(), list()).await })
    };
    let waiting = asked();
    tokio::time::sleep(LEADERLESS_WINDOW / 2).await;
    assert!(!waiting.is_finished());
    let (outbound, mut messages) = mpsc::channel(1);
    let session = sessions.open(node(), false, outbound);
    let _answer = waiting.await.expect("no panic").expect("asked");
    request_id(messages.recv().await);

    drop(session);
    assert!(matches!(asked().await.expect("no panic"), Err(NodeRequestError::NoSession(_))), "not for long");
    let (waiting, began) = (asked(), tokio::time::Instant::now());
    tokio::task::yield_now().await;
    states.send_replace(state(false));
    assert!(matches!(waiting.await.expect("no panic"), Err(NodeRequestError::NoSession(_))));
    assert_eq!(began.elapsed(), Duration::ZERO, "not for one that is Down");
}
