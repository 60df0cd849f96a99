//! Certificates outside their validity period, and members that join again.

use std::time::SystemTime;

use roster_tls::{EnrollError, IdentityDir, Role, Subject, enroll_with, prove_key, renew_invalid, renew_with};

use super::*;
use crate::harness::{Agent, again};

const DAY: Duration = Duration::from_secs(86_400);

fn key() -> KeyAndRequest {
    KeyAndRequest::generate("vm1").expect("a key")
}

fn days_ago(days: u32) -> SystemTime {
    SystemTime::now() - DAY * days
}

#[track_caller]
fn assert_refused(result: Result<Identity, EnrollError>, reason: &str) {
    let error = result.expect_err(reason).to_string();
    assert!(error.contains(reason), "{error}");
}

impl Secured {
    /// An identity for 90 days of which the cluster has no record.
    fn issued_at(&self, authority: &Authority, role: Role, name: &str, when: SystemTime) -> Identity {
        let (key, cluster) = (key(), self.agent_token.cluster.clone());
        let subject = Subject { cluster: cluster.clone(), role, name: name.to_owned() };
        let certificates = vec![authority.sign(&key.request_der, &subject, DAY * 90, when).expect("signed")];
        let authorities = vec![authority.certificate().to_vec()];
        Identity { certificates, key_pem: key.key_pem, authorities, cluster, controllers: Vec::new(), peer: None }
    }

    async fn renew_late(&self, key: KeyAndRequest, identity: &Identity) -> Result<Identity, EnrollError> {
        renew_invalid(self.stranger().await.expect("connected"), key, identity).await
    }

    async fn event_count(&self, text: &str) -> usize {
        let mut control = ControlClient::new(self.running.unix.clone());
        let mut events = control.events(wire::EventsRequest::default()).await.expect("events").into_inner();
        let mut count = 0;
        while let Some(event) = within("an event", events.message()).await.expect("an event") {
            count += usize::from(event.message.contains(text));
        }
        count
    }
}

async fn join_again(token: &Token, identity: &Identity) -> Result<Identity, EnrollError> {
    let key = key();
    let proof = Some(prove_key(identity, &key.request_der).expect("signed"));
    enroll_with(key, token, wire::EnrollRequest { proof, ..enrolment("vm1") }).await
}

#[tokio::test]
async fn an_unrecorded_expired_certificate_is_renewed_once_and_not_during_a_session() {
    let (cluster, authority) = Secured::with_authority().await;
    let expired = cluster.issued_at(&authority, Role::Agent, "vm1", days_ago(180));
    assert_refused(cluster.renew_late(key(), &expired).await, "is not known");
    let mut agent = Agent::join_by(cluster.running.unix.clone(), "vm1").await;
    assert_refused(agent.work_until(cluster.renew_late(key(), &expired)).await, "has a session");
    assert_refused(agent.work_until(join_again(&cluster.agent_token, &expired)).await, "has a session");
    let clone = cluster.issued_at(&authority, Role::Agent, "vm1", days_ago(1));
    let refused = agent.work_until(join_again(&cluster.agent_token, &clone)).await.expect_err("the node is connected");
    assert!(
        matches!(&refused, EnrollError::Refused(it) if it.metadata().contains_key(roster_proto::call::CONNECTED)),
        "{refused}"
    );
    drop(agent);
    let pending = key();
    let renewal = async {
        while cluster.renew_late(again(&pending), &expired).await.is_err() {
            poll_delay().await;
        }
    };
    within("the renewal after the session", renewal).await;
    let renewed = cluster.renew_late(pending, &expired).await.expect("a retry after a lost response");
    admitted(cluster.member(&renewed).await).await.expect("a member");
    assert_refused(cluster.renew_late(key(), &expired).await, "is not its latest");
    assert_refused(cluster.renew_late(key(), &renewed).await, "correct the wrong clock");
    assert_eq!(cluster.event_count("node vm1 renewed a certificate").await, 1);
    cluster.stop().await;
}

#[tokio::test]
async fn a_regular_renewal_whose_response_was_lost_is_repeated_after_the_expiry() {
    let (cluster, authority) = Secured::with_authority().await;
    let (valid, pending) = (cluster.agent("vm1").await, key());
    renew_with(cluster.member(&valid).await, again(&pending), &valid).await.expect("renewed");
    let expired = cluster.issued_at(&authority, Role::Agent, "vm1", days_ago(180));
    cluster.renew_late(pending, &expired).await.expect("the same request");
    cluster.stop().await;
}

#[tokio::test]
async fn a_certificate_from_the_future_is_renewed_once_and_not_after_a_removal() {
    let (cluster, authority) = Secured::with_authority().await;
    cluster.agent("vm1").await;
    let early = cluster.issued_at(&authority, Role::Agent, "vm1", SystemTime::now() + DAY * 100);
    let renewed = cluster.renew_late(key(), &early).await.expect("newer than the record");
    assert_refused(cluster.renew_late(key(), &early).await, "is not its latest");

    drop(Agent::join_by(cluster.running.unix.clone(), "vm1").await);
    let removal = wire::RemoveNodeRequest { node: "vm1".to_owned(), force: true };
    ControlClient::new(cluster.running.unix.clone()).remove_node(removal).await.expect("removed");
    assert_refused(cluster.renew_late(key(), &early).await, "was removed");
    let reuse = async {
        while enroll(&cluster.agent_token, enrolment("vm1")).await.is_err() {
            poll_delay().await;
        }
    };
    within("another host taking the name", reuse).await;
    assert_refused(cluster.renew_late(key(), &early).await, "was removed");
    assert_refused(join_again(&cluster.agent_token, &renewed).await, "has a node vm1 already");
    cluster.stop().await;
}

#[tokio::test]
async fn only_the_nodes_own_key_and_a_trusted_ca_prove_membership() {
    let (cluster, authority) = Secured::with_authority().await;
    let real = cluster.agent("vm1").await;
    let untrusted = Authority::new(&real.cluster, SystemTime::now()).expect("an authority");
    for (identity, reason) in [
        (cluster.issued_at(&untrusted, Role::Agent, "vm1", days_ago(100)), "still trusts"),
        (cluster.issued_at(&authority, Role::Admin, "vm1", days_ago(100)), "rctl user add"),
        (cluster.issued_at(&authority, Role::Controller, "vm1", days_ago(100)), "does not belong"),
        (Identity { key_pem: key().key_pem, ..real }, "not signed with the certificate's key"),
    ] {
        assert_refused(cluster.renew_late(key(), &identity).await, reason);
        assert_refused(join_again(&cluster.agent_token, &identity).await, "has a node vm1 already");
    }
    assert_refused(join_again(&cluster.agent_token, &cluster.agent("vm2").await).await, "has a node vm1 already");
    cluster.stop().await;
}

#[tokio::test]
async fn beyond_the_limit_a_member_needs_a_token() {
    let (cluster, authority) = Secured::with_authority().await;
    let valid = cluster.agent("vm1").await;
    let [recent, old] = [91, 90 + 366].map(|days| cluster.issued_at(&authority, Role::Agent, "vm1", days_ago(days)));
    assert_refused(cluster.renew_late(key(), &old).await, "renew-expired-for");
    let status = cluster.root().status(wire::ClusterStatusRequest {}).await.expect("status").into_inner();
    let off = wire::ClusterSettings { renew_expired_for: Some(0), ..status.settings.expect("settings") };
    cluster.root().configure(off).await.expect("configured");
    assert_refused(cluster.renew_late(key(), &recent).await, "renew-expired-for");

    let token = cluster.token(Duration::ZERO, 3).await;
    for identity in [&valid, &recent, &old] {
        let joined = join_again(&token, identity).await.expect("it proved its key");
        admitted(cluster.member(&joined).await).await.expect("a member");
    }
    assert_refused(join_again(&token, &old).await, "is used up");
    assert_refused(join_again(&cluster.token(Duration::from_micros(1), 1).await, &old).await, "expired at");
    assert_eq!(cluster.event_count("node vm1 proved its key").await, 3);
    cluster.stop().await;
}

#[tokio::test]
async fn a_controller_replaces_its_certificate_from_the_future() {
    let (mut cluster, authority) = Secured::with_authority().await;
    let ann = cluster.person("ann", "admin").await;
    let early = cluster.issued_at(&authority, Role::Controller, "c1", SystemTime::now() + DAY * 100);
    cluster.running.stop().await;
    let directory = IdentityDir(cluster.dir.path().join("data/identity"));
    let peer = directory.load().expect("readable").expect("an identity").peer;
    directory.save(&Identity { peer, ..early }).expect("saved");
    cluster.running = Running::start(cluster.dir.path(), &["--listen", &cluster.address]).await;
    cluster.answers().await;
    list(cluster.member(&ann).await).await.expect("the controller is trusted");
    cluster.stop().await;
}
