//! The host description that the controller receives.

use super::*;

#[tokio::test]
async fn a_new_warning_is_reported_once_with_a_heartbeat() {
    let bench = Bench::new();
    let agent = bench.agent();
    bench.controller.until("heartbeats", |heard| heard.heartbeats > 1).await;
    assert_eq!(bench.controller.heard().warnings, [[""; 0]]);
    bench.warnings.send_replace(vec!["a firewall".to_owned()]);
    let heard = bench.controller.until("the warning", |heard| heard.warnings.len() > 1).await;
    assert_eq!((heard.warnings[1].concat(), heard.sessions), ("a firewall".to_owned(), 1));
    let beats = heard.heartbeats;
    let heard = bench.controller.until("more heartbeats", |heard| heard.heartbeats > beats + 1).await;
    assert_eq!(heard.warnings.len(), 2);
    bench.warnings.send_replace(Vec::new());
    bench.controller.until("its end", |heard| heard.warnings.len() == 3 && heard.warnings[2].is_empty()).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_rotated_key_is_reported_in_the_same_session() {
    let bench = Bench::new();
    let agent = bench.agent();
    bench.controller.until("heartbeats", |heard| heard.heartbeats > 1).await;
    assert!(bench.since.borrow().is_some(), "a renewal waits for a session");
    bench.tunnel_key.send_replace(Some(roster_model::remote::TunnelKey([7; 32])));
    let heard = bench.controller.until("the key", |heard| heard.tunnel_key.is_some()).await;
    assert_eq!((heard.tunnel_key.as_deref(), heard.sessions), (Some(&[7; 32][..]), 1));
    agent.stop().await;
}
