//! Controllers of different releases.

use roster_controller::config::Config;
use roster_controller_core::protocol::PROTOCOLS;
use roster_model::spec::{Hook, RestartCondition};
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
    let own = format!("versions {} to {ours}:", PROTOCOLS.start());
    assert!(refused.message().contains(&words) && refused.message().contains(&own), "{refused}");
    assert!(refused.message().contains("upgrade the older controllers first"), "{refused}");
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
async fn a_member_downgraded_below_what_the_state_needs_is_kept_out() {
    let ([c1, c2, c3], _) = three().await;
    let mut jobs = stack("jobs", &[("migrate", 1)]);
    for spec in jobs.services.values_mut() {
        (spec.job, spec.restart.condition) = (true, RestartCondition::Never);
    }
    let request = wire::ApplyRequest { stack: Some(jobs.into()), ..Default::default() };
    c1.control().apply(request).await.expect("applied");

    let c3 = c3.stop().await;
    let address = c3.address.to_string();
    let c3 = c3.start_at(&address, speaks(1, 3)).await;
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
async fn hooks_are_refused_beside_a_controller_that_would_drop_them() {
    let c1 = Member::start("c1").await;
    let founded = c1.init().await.expect("founded");
    let old = Member::start_with("c2", speaks(1, 4)).await;
    old.join(&founded.controller_token, false).await.expect("joined");
    c1.until("its version to be known", |status| of(status, "c2").is_some_and(|one| one.protocol == 4)).await;

    let mut shop = stack("shop", &[("web", 1)]);
    for spec in shop.services.values_mut() {
        spec.task.pre_stop = vec![Hook { command: vec!["flush".into()], ..Hook::default() }];
    }
    let request = wire::ApplyRequest { stack: Some(shop.into()), ..Default::default() };
    let refused = c1.control().apply(request).await.expect_err("c2 is old");
    assert!(refused.message().contains("which does not know hooks yet"), "{refused}");
    for member in [c1, old] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_is_not_added_again_beside_a_controller_that_would_keep_the_old_certificate() {
    let c1 = Member::start("c1").await;
    let founded = c1.init().await.expect("founded");
    let old = Member::start_with("c2", speaks(1, 7)).await;
    old.join(&founded.controller_token, false).await.expect("joined");
    c1.until("its version to be known", |status| of(status, "c2").is_some_and(|one| one.protocol == 7)).await;

    let mut client = wire::cluster_client::ClusterClient::new(c1.channel.clone());
    let signing_request = roster_tls::KeyAndRequest::generate("ann").expect("a key").request_der.into();
    let add = wire::AddUserRequest {
        name: "ann".to_owned(),
        role: "viewer".to_owned(),
        signing_request,
        access_ends: None,
        lifetime: 0,
    };
    client.add_user(add.clone()).await.expect("a new user is added");
    let refused = client.add_user(add.clone()).await.expect_err("c2 is old");
    assert!(
        refused.message().contains("controller c2") && refused.message().contains("`rctl user rm ann`"),
        "{refused}"
    );
    client.remove_user(wire::RemoveUserRequest { name: "ann".to_owned() }).await.expect("removed");
    client.add_user(add).await.expect("added again");
    for member in [c1, old] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volumes_and_secrets_are_not_removed_beside_a_controller_that_lacks_them() {
    let c1 = Member::start("c1").await;
    let founded = c1.init().await.expect("founded");
    let old = Member::start_with("c2", speaks(1, 2)).await;
    old.join(&founded.controller_token, false).await.expect("joined");
    c1.until("its version to be known", |status| of(status, "c2").is_some_and(|one| one.protocol == 2)).await;

    let names = vec!["data".to_owned()];
    let volumes = wire::RemoveVolumesRequest { names: names.clone(), force: true };
    let secrets = wire::RemoveFilesRequest { kind: wire::FileKind::Secret.into(), names };
    for refused in [
        wire::volumes_client::VolumesClient::new(c1.channel.clone()).remove(volumes).await.expect_err("c2 is old"),
        wire::files_client::FilesClient::new(c1.channel.clone()).remove(secrets).await.expect_err("c2 is old"),
    ] {
        assert!(refused.message().contains("controller c2 runs release"), "{refused}");
    }
    for member in [c1, old] {
        member.stop().await;
    }
}
