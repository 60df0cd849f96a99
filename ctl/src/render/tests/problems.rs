//! The reasons why members are refused or unreachable.

use roster_views::{
    cluster::ClusterView,
    why::{KnownNode, NodeWhy},
};

use super::*;

pub(crate) fn down_node(number: u8) -> Node {
    let description = NodeDescription { addresses: vec![format!("192.0.2.{number}")], ..Default::default() };
    let node = wire::Node {
        id: format!("h{number}"),
        description: Some(description.into()),
        state: wire::node::State::Down.into(),
        availability: wire::node::Availability::Active.into(),
        ..Default::default()
    };
    node.try_into().unwrap()
}

fn refused() -> wire::NodeConnection {
    wire::NodeConnection { refusal: Some("its certificate expired".into()), certificate_expires: Some(before(60).0) }
}

#[test]
fn fifty_down_nodes_take_five_lines() {
    let nodes: Vec<Node> = (1..=50).map(down_node).collect();
    let connections = nodes[..20].iter().map(|node| (node.id.to_string(), refused())).collect();
    let text = plain(&cluster::node_problems(&nodes, &connections));
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 5, "{text}");
    assert_eq!(lines[0], "warning: node h1 was refused: its certificate expired");
    assert!(lines[3].contains("17 more refused"), "{text}");
    for expected in ["h21, h22, h23 and 27 more", "has not connected", "192.0.2.21", "rctl cluster join --at"] {
        assert!(lines[4].contains(expected), "{text}");
    }
}

#[test]
fn why_names_the_refusal_before_the_brake() {
    let known = KnownNode {
        node: down_node(2),
        connection: Some(refused()),
        load: Default::default(),
        is_braked: true,
        tasks: Vec::new(),
        choices: Default::default(),
        events: Vec::new(),
    };
    let text = plain(&why::node::why(&known, NOW));
    assert_eq!(text.lines().nth(1), Some("  Cause: it was refused: its certificate expired"));
    assert!(text.contains(&format!("Certificate expiry: {}", before(60))), "{text}");
    let json = serde_json::to_value(NodeWhy::from(&known)).unwrap();
    assert_eq!(json["problem"], "it was refused: its certificate expired");
    assert_eq!(json["certificate_expires"], before(60).to_string());
}

#[test]
fn a_controllers_problem_changes_its_state_and_precedes_recovery_advice() {
    let mut status = cluster_of_four();
    status.controllers[1].problem = "its history differs".into();
    let view = ClusterView::new(&status, NOW);
    assert_eq!(view.controllers[1].state, roster_views::cluster::State::Unhealthy);
    assert_eq!(serde_json::to_value(&view).unwrap()["controllers"][1]["problem"], "its history differs");

    status.leader = 0;
    let warnings = ClusterView::new(&status, NOW).warnings;
    assert_eq!(warnings[0], "controller vm2: its history differs");
    assert!(warnings[1].contains("Fix the problems above first"), "{warnings:?}");
}
