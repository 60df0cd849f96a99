//! CA rotation: a new CA replaces the old one without locking any member out.

use roster_tls::renew;

use super::*;

impl Secured {
    async fn authorities(&self) -> Vec<String> {
        let status = self.root().status(wire::ClusterStatusRequest {}).await.expect("status");
        status.into_inner().authorities
    }

    /// Waits for the end of a rotation, and returns the remaining CA.
    async fn rotated(&self) -> String {
        let ended = async {
            loop {
                if let [only] = &self.authorities().await[..] {
                    return only.clone();
                }
                poll_delay().await;
            }
        };
        tokio::time::timeout(DEADLINE * 2, ended).await.expect("the rotation ends automatically")
    }
}

#[tokio::test]
async fn the_old_authority_counts_until_everybody_has_renewed() {
    let cluster = Secured::start().await;
    let agent = cluster.agent("vm1").await;
    let ann = cluster.person("ann", "admin").await;
    let old = cluster.authorities().await;
    assert_eq!(old.len(), 1);

    cluster.root().rotate_authority(wire::RotateAuthorityRequest {}).await.expect("begun");
    let both = cluster.authorities().await;
    assert_eq!((both.len(), &both[1]), (2, &old[0]));
    let status = cluster.root().rotate_authority(wire::RotateAuthorityRequest {}).await.expect_err("under way");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("node vm1") && status.message().contains("user ann"), "{status}");

    // Members that do not know of the rotation still work, and so does an earlier token.
    list(cluster.member(&ann).await).await.expect("as before");
    let late = cluster.agent("vm2").await;
    assert_eq!(late.authorities.len(), 2);
    let renewed = renew(cluster.member(&agent).await, &agent).await.expect("renewed");
    let hex = |digest: [u8; 32]| digest.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(renewed.signer().map(hex).as_ref(), Some(&both[0]));

    // Remove Ann, the only holder left to renew. The controller renewed automatically.
    cluster.root().remove_user(wire::RemoveUserRequest { name: "ann".to_owned() }).await.expect("removed");
    assert_eq!(cluster.rotated().await, both[0]);

    let status = DispatchClient::new(cluster.member(&renewed).await)
        .upload(wire::UploadRequest { request_id: "none".to_owned() })
        .await
        .expect_err("admitted, but there is no such request");
    assert_eq!(status.code(), Code::NotFound);
    let outlived = match cluster.try_member(&agent).await {
        Ok(channel) => list(channel).await.expect_err("refused").code() != Code::PermissionDenied,
        Err(_) => true,
    };
    assert!(outlived, "what the old authority signed is refused before anything else");
    // The controller sends a chain that ends at the old CA until it has saved its identity.
    within("a handshake without the old CA", async {
        while cluster.stranger().await.is_ok() {
            poll_delay().await;
        }
    })
    .await;
    let error = enroll(&cluster.agent_token, enrolment("vm3")).await.expect_err("the token names the old one");
    assert!(error.to_string().contains("make a new token"), "{error}");
    cluster.stop().await;
}

/// A rotation's end drops the old CA's revocations, but the handshake accepts that CA until the identity is saved.
#[tokio::test]
async fn a_removed_user_stays_refused_while_the_controller_cannot_save_its_identity() {
    let cluster = Secured::start().await;
    let ann = cluster.person("ann", "admin").await;
    cluster.root().remove_user(wire::RemoveUserRequest { name: "ann".to_owned() }).await.expect("removed");
    // The rotation does not end until Eve is removed.
    cluster.person("eve", "viewer").await;
    cluster.root().rotate_authority(wire::RotateAuthorityRequest {}).await.expect("begun");
    let path = cluster.dir.path().join("data/identity/identity.json");
    within("the controller's renewal", async {
        while Identity::read(&path).expect("readable").expect("saved").signer() == ann.signer() {
            poll_delay().await;
        }
    })
    .await;
    // A file cannot be renamed over a directory.
    std::fs::remove_file(&path).expect("removed");
    std::fs::create_dir(&path).expect("created");

    cluster.root().remove_user(wire::RemoveUserRequest { name: "eve".to_owned() }).await.expect("removed");
    cluster.rotated().await;

    // The controller also closes such connections periodically, which may end a call before its response.
    within("a refusal that names the CA", async {
        loop {
            if let Ok(channel) = cluster.try_member(&ann).await
                && list(channel).await.expect_err("Ann was removed").message().contains("no longer trusted")
            {
                return;
            }
            poll_delay().await;
        }
    })
    .await;
    let bob = cluster.person("bob", "viewer").await;
    list(cluster.member(&bob).await).await.expect("the new CA is trusted");
    cluster.stop().await;
}
