//! Controllers whose data directories are reverted to earlier copies.

use std::{process::Command, time::Duration};

use roster_proto::{call, wire};

use super::{Member, Stopped, names, three, voters};
use crate::harness::within;

pub(super) fn copy(stopped: &Stopped) -> Stopped {
    let dir = tempfile::tempdir().expect("a directory");
    let copied = Command::new("cp").arg("-aT").arg(stopped.dir.path()).arg(dir.path()).status();
    assert!(copied.expect("cp runs").success());
    Stopped { dir, name: stopped.name.clone(), address: stopped.address }
}

/// c1 and c2 have the stack `two`. c3 has `one`, and has stopped serving.
async fn split() -> [Member; 3] {
    let ([c1, c2, c3], _) = three().await;
    let (c1, c2) = (c1.stop().await, c2.stop().await);
    let (old1, old2) = (copy(&c1), copy(&c2));
    let (c1, c2) = (c1.start().await, c2.start().await);
    c1.until("a leader", |status| status.leader != 0).await;
    c1.apply("one").await.expect("applied");
    assert_eq!(c3.services().await.expect("listed"), ["one/web"]);
    // A commit index reaches the disk with the next entry.
    c1.token("agent").await;
    c3.services().await.expect("listed");
    let (c3, ..) = (c3.stop().await, c1.stop().await, c2.stop().await);

    let (c1, c2) = (old1.start().await, old2.start().await);
    c1.until("a leader", |status| status.leader != 0).await;
    c1.apply("two").await.expect("applied");
    let c3 = c3.start().await;
    within("c3 to refuse calls", async {
        while !c3.services().await.is_err_and(|status| status.message().contains("c3 has a different history")) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    [c1, c2, c3]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_with_a_different_history_leaves_and_joins_again() {
    let [c1, c2, c3] = split().await;
    let c3 = c3.stop().await.start().await;
    let refused = c3.apply("three").await.expect_err("it does not serve");
    assert_eq!(refused.metadata().get(call::RETRY).expect("a hint"), call::RETRY_ELSEWHERE);
    assert!(refused.message().contains("`rctl cluster recover --lost c1 --lost c2` on c3"), "{refused}");
    assert_eq!(c3.status().await.expect("status").leader, 0);
    let mut stale = tonic::Request::new(wire::BackupRequest {});
    stale.metadata_mut().insert(call::CONSISTENCY, call::STALE.parse().expect("ASCII"));
    c3.cluster().backup(stale).await.expect("its state can be saved");

    c3.leave(false).await.expect("left");
    c3.until_it_waits().await;
    c3.join(&c1.token("controller").await, false).await.expect("joined");
    c3.until("three voters", |status| voters(status) == 3 && status.leader != 0).await;
    assert_eq!(c3.services().await.expect("listed"), ["two/web"]);
    for member in [c1, c2, c3] {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_chooses_the_different_history() {
    let [c1, c2, c3] = split().await;
    c3.local().recover(wire::RecoverRequest { lost: names(&["c1", "c2"]) }).await.expect("recovered");
    let c3 = c3.until_leading().await;
    for member in [&c1, &c2] {
        member.leave(true).await.expect("left");
        member.until_it_waits().await;
    }
    c1.join(&c3.token("controller").await, false).await.expect("joined");
    c1.until("two voters", |status| voters(status) == 2 && status.leader != 0).await;
    assert_eq!(c1.services().await.expect("listed"), ["one/web"]);
    for member in [c1, c2, c3] {
        member.stop().await;
    }
}
