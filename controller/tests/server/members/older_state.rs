//! An agent has seen changes that the only controller has lost.

use roster_model::id::Version;
use roster_proto::wire::{self, agent_message::Message, dispatch_client::DispatchClient};

use super::{
    Member,
    rescue::{backup, restore},
    reverts::copy,
};
use crate::harness::{Agent, hello, within};

/// Opens a session of an agent that has this generation, and returns whether `rctl ps` warns afterwards.
async fn warns(member: &Member, generation: Version) -> bool {
    let message = Some(Message::Hello(wire::Hello { generation: generation.0, ..hello("vm1") }));
    let messages = tokio_stream::iter([wire::AgentMessage { message }]);
    let mut session = DispatchClient::new(member.channel.clone()).session(messages).await.expect("opened").into_inner();
    within("the Welcome", session.message()).await.expect("admitted");
    let mut pages = member.control().list_tasks(wire::ListTasksRequest::default()).await.expect("listed").into_inner();
    let page = within("a page", pages.message()).await.expect("listed").expect("a page");
    let warns = page.warnings.concat().contains("older than");
    assert_eq!(member.events().await.concat().contains("older than"), warns);
    warns
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_older_than_an_agents_is_reported_after_a_restore_or_a_revert() {
    let c1 = Member::start("c1").await;
    c1.init().await.expect("founded");
    let c1 = c1.until_leading().await;
    let before = Agent::join_by(c1.channel.clone(), "vm1").await.set.generation;
    let saved = backup(&c1).await.expect("backed up");
    let c1 = c1.stop().await;
    let old = copy(&c1);
    let c1 = c1.start().await.until_leading().await;
    assert!(!warns(&c1, before).await, "a restart loses nothing");
    let mut agent = Agent::join_by(c1.channel.clone(), "vm1").await;
    c1.apply("later").await.expect("applied");
    agent.until("its task", |agent| agent.set.tasks.len() == 1).await;
    let after = agent.set.generation;
    drop(agent);
    assert!(!warns(&c1, after).await);

    restore(&c1, &saved, true).await.expect("restored");
    c1.until("the restored state", |status| status.version > 1 << 40 && status.leader != 0).await;
    assert!(!warns(&c1, before).await, "the backup has that generation");
    assert!(warns(&c1, after).await);
    c1.stop().await;

    let c1 = old.start().await.until_leading().await;
    // The node's generation may overtake the lost one before the agent connects.
    for stack in ["a", "b", "c", "d"] {
        c1.apply(stack).await.expect("applied");
    }
    assert!(warns(&c1, after).await);
    c1.stop().await;
}
