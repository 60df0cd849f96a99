//! The status and the node list say why a member is refused or unreachable.

use std::time::Duration;

use roster_proto::wire::{self, agent_message::Message, dispatch_client::DispatchClient};
use tokio_stream::StreamExt;

use super::{of, three};
use crate::harness::{hello, nodes, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_controller_is_explained_with_and_without_a_leader() {
    let ([c1, c2, c3], _) = three().await;
    let is_explained = |status: &wire::ClusterStatus, name: &str| {
        of(status, name).is_some_and(|it| {
            !it.reachable && it.problem.contains(&it.address) && it.problem.contains("cluster join --at")
        })
    };
    let c3 = c3.stop().await;
    c2.until("the problem of c3", |status| status.leader != 0 && is_explained(status, "c3")).await;
    let c1 = c1.stop().await;
    c2.until("both problems", |status| status.leader == 0 && is_explained(status, "c1") && is_explained(status, "c3"))
        .await;
    let (c1, c3) = (c1.start().await, c3.start().await);
    c2.until("no problem", |status| status.leader != 0 && status.controllers.iter().all(|it| it.problem.is_empty()))
        .await;
    for member in [c1, c2, c3] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_lists_a_session_that_the_leader_refused() {
    let (members, _) = three().await;
    // Refusals are listed only for nodes that are not Ready, so this agent registers but never sends Settled.
    let current = wire::AgentMessage { message: Some(Message::Hello(hello("vm1"))) };
    let messages = tokio_stream::once(current).chain(tokio_stream::pending());
    let session = DispatchClient::new(members[0].channel.clone()).session(messages).await.expect("a session");
    session.into_inner().message().await.expect("the node is registered");
    let outdated = wire::AgentMessage { message: Some(Message::Hello(wire::Hello { protocol: 0, ..hello("vm1") })) };
    for asked in &members {
        let refusal = within("the refusal", async {
            loop {
                // Like a real agent, this one keeps trying all controllers, of which only the leader reads its Hello.
                for member in &members {
                    let mut client = DispatchClient::new(member.channel.clone());
                    if let Ok(session) = client.session(tokio_stream::iter([outdated.clone()])).await {
                        session.into_inner().message().await.expect_err("the session is refused");
                    }
                }
                let listed = nodes(&asked.control()).await.ok();
                if let Some(refusal) = listed.and_then(|listed| listed.connections.get("vm1")?.refusal.clone()) {
                    break refusal;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
        assert!(refusal.contains("rctl cluster upgrade"), "{refusal}");
    }
    for member in members {
        member.stop().await;
    }
}
