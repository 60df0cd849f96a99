use super::*;
use crate::{
    id::Version,
    node::{Availability, Node, NodeDescription, NodeState},
    time::Timestamp,
};

fn node() -> Node {
    Node {
        id: "vm1".parse().expect("a name"),
        description: NodeDescription {
            hostname: "vm1.lab".into(),
            architecture: "x86_64".into(),
            labels: [("disk", "hdd"), ("zone", "a")].map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            ..NodeDescription::default()
        },
        state: NodeState::Ready,
        availability: Availability::Active,
        since: Timestamp(0),
        generation: Version(0),
        labels: [("disk".to_owned(), "ssd".to_owned())].into(),
        fenced: false,
        maintenance: None,
        off: false,
        is_overdue: false,
        shutdown: None,
        busy: 0,
        joined: Timestamp(0),
    }
}

#[test]
fn a_constraint_is_met_or_not() {
    let cases = [
        ("node.id == vm1", true),
        ("node.id==VM1", true),
        ("node.hostname == vm1", false),
        ("node.hostname!=vm1.lab", false),
        ("node.role == worker", true),
        ("node.role != manager", true),
        ("node.platform.os == linux", true),
        ("node.platform.arch == amd64", true),
        ("node.platform.arch != x86_64", false),
        ("node.platform.arch == aarch64", false),
        // Labels set by users override the agent's labels.
        ("node.labels.disk == ssd", true),
        ("engine.labels.disk == ssd", false),
        ("engine.labels.disk == hdd", true),
        ("node.labels.zone == a", true),
        ("node.labels.none == a", false),
        ("node.labels.none != a", true),
        ("Node.Labels.zone == a", true),
        ("node.labels.Zone == a", false),
    ];
    for (text, is_met) in cases {
        let constraint: Constraint = text.parse().expect(text);
        assert_eq!(constraint.is_met(&node(), false), is_met, "{text}");
        assert_eq!(constraint.to_string().parse(), Ok(constraint), "{text}");
    }
    let manager: Constraint = "node.role == manager".parse().expect("a constraint");
    assert!(manager.is_met(&node(), true) && !manager.is_met(&node(), false));
}

#[test]
fn a_value_may_hold_anything_but_begin_with_a_quote() {
    let constraint: Constraint = "node.labels.expr != a == b ".parse().expect("a constraint");
    assert_eq!((constraint.equal, constraint.value.as_str()), (false, "a == b"));
}

#[test]
fn what_is_no_constraint_says_why() {
    let cases = [
        ("", PlacementError::NoOperator),
        ("node.labels.disk = ssd", PlacementError::NoOperator),
        ("node.labels.disk == ", PlacementError::NoValue),
        ("node.labels. == ssd", PlacementError::UnknownAttribute),
        ("node.name == vm1", PlacementError::UnknownAttribute),
        ("node.hostname == 'vm1'", PlacementError::Quotes),
    ];
    for (text, error) in cases {
        assert_eq!(text.parse::<Constraint>(), Err(error), "{text}");
    }
}
