//! Controllers of different releases.

use roster_controller::host::config::Config;
use roster_controller_core::protocol::PROTOCOLS;
use roster_proto::wire::{self, controller::Role};
use tonic::Code;

use super::{Member, of, role, three, voters};
use crate::harness::stack;

fn speaks(oldest: u32, newest: u32) -> impl FnOnce(&mut Config) {
    move |config| config.protocols = oldest..=newest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_are_upgraded_one_after_the_other() {
    let ([c1, c2, c3], _) = three().await;
    let ours = *PROTOCOLS.end();
    c1.apply("before").await.expect("applied");
    let mut members = vec![c1, c2, c3];
    for at in 0..3 {
        let old = members.remove(at).stop().await;
        let address = old.address.to_string();
        let upgraded = old.start_at(&address, speaks(ours, ours + 1)).await;
        let name = upgraded.name.clone();
        let known = |status: &roster_proto::wire::ClusterStatus| {
            status.leader != 0 && of(status, &name).is_some_and(|one| one.protocol == ours + 1 && one.reachable)
        };
        upgraded.until("its version to be known", known).await;
        members.insert(at, upgraded);
        members[at].apply(&format!("step{at}")).await.expect("applied");
    }
    // The next release no longer needs the first protocol version.
    let old = members.remove(2).stop().await;
    let address = old.address.to_string();
    let newest = old.start_at(&address, speaks(ours + 1, ours + 2)).await;
    newest
        .until("its version to be known", |status| of(status, "c3").is_some_and(|one| one.protocol == ours + 2))
        .await;
    assert_eq!(newest.services().await.expect("listed").len(), 4);
    for member in members.into_iter().chain([newest]) {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_of_a_release_too_far_away_is_refused_with_words() {
    let ours = *PROTOCOLS.end();
    let c1 = Member::start("c1").await;
    let founded = c1.init().await.expect("founded");
    let strange = Member::start_with("c2", speaks(ours + 1, ours + 2)).await;
    let refused = strange.join(&founded.controller_token, false).await.expect_err("it speaks another protocol");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    let words = format!("speaks versions {} to {} of the controllers' protocol", ours + 1, ours + 2);
    let own = format!("version {ours}:");
    assert!(refused.message().contains(&words) && refused.message().contains(&own), "{refused}");
    assert!(refused.message().contains("upgrade the older controllers"), "{refused}");
    strange.until_it_waits().await;
    assert_eq!(c1.status().await.expect("status").controllers.len(), 1, "nobody was admitted");

    // Its release is compatible now. A member that becomes incompatible is kept out.
    let c2 = strange.stop().await.start_at("127.0.0.1:0", |_| {}).await;
    c2.join(&founded.controller_token, false).await.expect("joined");
    c1.until("two voters", |status| voters(status) == 2).await;
    let c3 = Member::start("c3").await;
    c3.join(&founded.controller_token, false).await.expect("joined");
    c1.until("three voters", |status| voters(status) == 3).await;
    let c2 = c2.stop().await;
    let address = c2.address.to_string();
    let c2 = c2.start_at(&address, speaks(ours + 1, ours + 1)).await;
    c1.until("c2 to be missed", |status| of(status, "c2").is_some_and(|one| !one.reachable)).await;
    assert_eq!(c2.status().await.expect("status").leader, 0);
    assert_eq!(role(&c1.status().await.expect("status"), "c2"), Some(Role::Voter));
    c1.apply("hello").await.expect("the others go on");
    for member in [c1, c2, c3] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgraded_member_is_kept_out() {
    let ([c1, c2, c3], _) = three().await;
    c1.apply("before").await.expect("applied");

    let c3 = c3.stop().await;
    let address = c3.address.to_string();
    let c3 = c3.start_at(&address, speaks(1, *PROTOCOLS.start())).await;
    c1.apply("after").await.expect("the others go on");
    c1.until("c3 to be unreachable", |status| of(status, "c3").is_some_and(|one| !one.reachable)).await;
    assert_eq!(of(&c1.status().await.expect("status"), "c3").map(|one| one.protocol), Some(*PROTOCOLS.end()));
    assert_eq!(c3.status().await.expect("status").leader, 0);

    let c3 = c3.stop().await.start_at(&address, |_| {}).await;
    c3.until("c3 to follow again", |status| status.leader != 0).await;
    assert_eq!(c3.services().await.expect("listed").len(), 2);
    for member in [c1, c2, c3] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_new_specs_are_refused_until_every_controller_is_upgraded() {
    let c1 = Member::start("c1").await;
    c1.init().await.expect("founded");
    let c1 = c1.until_leading().await;
    c1.control().apply(apply_request("app:1", 1)).await.expect("applied");
    c1.control().apply(apply_request("app:2", 1)).await.expect("applied");
    let c1 = restart_with_protocol(c1, *PROTOCOLS.start()).await;

    for request in [
        apply_request("app:3", 1),
        wire::ApplyRequest { stack: Some(stack("new", &[("web", 1)]).into()), ..Default::default() },
    ] {
        let refused = c1.control().apply(request).await.expect_err("the spec is new");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().starts_with("controller c1 runs"), "{refused}");
        assert!(refused.message().contains("`rctl cluster upgrade`"), "{refused}");
    }
    c1.control().apply(apply_request("app:2", 1)).await.expect("the file is unchanged");
    c1.control().apply(apply_request("app:2", 3)).await.expect("only the replica count is new");
    let earlier = Some(wire::EarlierStack { stack: "shop".to_owned(), revision: 1, ..Default::default() });
    c1.control().apply(wire::ApplyRequest { earlier, ..Default::default() }).await.expect("rolled back");

    let c1 = restart_with_protocol(c1, *PROTOCOLS.end()).await;
    c1.control().apply(apply_request("app:3", 1)).await.expect("every controller is upgraded");
    c1.stop().await;
}

fn apply_request(image: &str, replicas: u32) -> wire::ApplyRequest {
    let mut stack = stack("shop", &[("web", replicas)]);
    stack.services.values_mut().for_each(|spec| image.clone_into(&mut spec.task.image));
    wire::ApplyRequest { stack: Some(stack.into()), ..Default::default() }
}

async fn restart_with_protocol(member: Member, protocol: u32) -> Member {
    let stopped = member.stop().await;
    let address = stopped.address.to_string();
    let member = stopped.start_at(&address, speaks(1, protocol)).await;
    let is_recorded =
        |status: &wire::ClusterStatus| of(status, &member.name).is_some_and(|one| one.protocol == protocol);
    member.until("its version to be recorded", is_recorded).await;
    member
}
