//! Decides which hosts an upgrade skips: the workers that are off. Does no I/O.

use roster_model::node::{Node, NodeState};
use roster_proto::wire;

use crate::{
    inventory::KnownHost,
    survey::{Survey, Unreachable},
};

/// A host without a controller whose node is Down, and which was unreachable or not named.
#[derive(Debug, PartialEq, Eq)]
pub struct SkippedWorker {
    pub name: String,
    /// `None`: it was not among the hosts.
    pub destination: Option<String>,
}

/// The cluster's members, and the destinations under which this machine has reached them before.
#[derive(Debug)]
pub struct Members<'a> {
    pub nodes: &'a [Node],
    pub controllers: &'a [wire::Controller],
    pub known: &'a [KnownHost],
}

impl Members<'_> {
    /// Returns the workers to skip, or a problem for each unreachable host that must not be skipped.
    pub fn find_skipped(
        &self,
        surveyed: &[Survey],
        unreachable: &[Unreachable],
    ) -> Result<Vec<SkippedWorker>, Vec<String>> {
        let mut skipped: Vec<SkippedWorker> = self
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Down)
            .map(|node| SkippedWorker { name: node.id.to_string(), destination: None })
            .filter(|worker| !self.has_controller(&worker.name) && surveyed.iter().all(|it| it.name != worker.name))
            .collect();
        let mut problems = Vec::new();
        for Unreachable { destination, error } in unreachable {
            let name = self.find_name(destination);
            if let Some(worker) = skipped.iter_mut().find(|worker| Some(worker.name.as_str()) == name) {
                worker.destination = Some(destination.clone());
                continue;
            }
            let reason = match name {
                Some(name) if self.has_controller(name) => "it has a controller, so it cannot be skipped",
                Some(_) => "its node is not Down, so it is not skipped",
                None => "no node has this name or address; if it is a worker that is off, leave it out",
            };
            problems.push(format!("{destination}: {error}\n{reason}"));
        }
        if problems.is_empty() { Ok(skipped) } else { Err(problems) }
    }

    fn has_controller(&self, name: &str) -> bool {
        self.controllers.iter().any(|controller| controller.name == name)
    }

    /// The name of the member at an SSH destination. An address that several nodes have, as on the NAT interface of
    /// VirtualBox, identifies none of them.
    fn find_name(&self, destination: &str) -> Option<&str> {
        if let Some(known) = self.known.iter().find(|known| known.destination == destination) {
            return Some(&known.name);
        }
        let host = destination.rsplit_once('@').map_or(destination, |(_, host)| host);
        let short_name = host.split_once('.').map_or(host, |(name, _)| name);
        let mut matching = self.nodes.iter().filter(|Node { id, description, .. }| {
            let names = [id.as_str(), &description.hostname];
            names.contains(&host) || names.contains(&short_name) || description.addresses.iter().any(|it| it == host)
        });
        matching.next().filter(|_| matching.next().is_none()).map(|node| node.id.as_str())
    }
}

#[cfg(test)]
mod tests {
    use roster_model::node::NodeDescription;
    use serde_json::json;

    use super::*;
    use crate::ssh::SshError;

    fn node(number: u8, state: NodeState) -> Node {
        let description = NodeDescription {
            hostname: format!("host{number}"),
            addresses: vec!["10.0.2.15".into(), format!("192.0.2.{number}")],
            ..Default::default()
        };
        let availability = roster_model::node::Availability::Active;
        let fields = json!({
            "id": format!("vm{number}"), "description": description, "state": state, "availability": availability,
            "since": 0, "generation": 0,
        });
        serde_json::from_value(fields).unwrap()
    }

    /// vm1 has a controller, and only vm2 is Ready.
    fn find_skipped(surveyed: &[&str], unreachable: &[&str]) -> Result<Vec<SkippedWorker>, Vec<String>> {
        let members = Members {
            nodes: &[node(1, NodeState::Down), node(2, NodeState::Ready), node(3, NodeState::Down)],
            controllers: &[wire::Controller { name: "vm1".into(), ..Default::default() }],
            known: &[KnownHost { name: "vm3".into(), destination: "alias".into(), ..Default::default() }],
        };
        let survey = |name: &&str| Survey { name: (*name).to_owned(), ..Default::default() };
        let failure = |host: &&str| Unreachable { destination: (*host).to_owned(), error: SshError::Timeout };
        members.find_skipped(
            &Vec::from_iter(surveyed.iter().map(survey)),
            &Vec::from_iter(unreachable.iter().map(failure)),
        )
    }

    #[test]
    fn a_worker_that_is_down_is_skipped_under_each_of_its_names() {
        for destination in ["alias", "vm3", "lab@vm3", "lab@host3.example", "lab@192.0.2.3"] {
            let expected = SkippedWorker { name: "vm3".into(), destination: Some(destination.into()) };
            assert_eq!(find_skipped(&[], &[destination]), Ok(vec![expected]));
        }
        assert_eq!(find_skipped(&[], &[]), Ok(vec![SkippedWorker { name: "vm3".into(), destination: None }]));
    }

    #[test]
    fn a_worker_that_is_down_but_reachable_is_not_skipped() {
        assert_eq!(find_skipped(&["vm3"], &[]), Ok(Vec::new()));
    }

    #[test]
    fn any_other_unreachable_host_is_a_problem() {
        for (destination, reason) in [
            ("lab@vm1", "it has a controller"),
            ("lab@vm2", "its node is not Down"),
            ("lab@vm9", "no node has this name"),
            ("lab@10.0.2.15", "no node has this name"),
        ] {
            let problems = find_skipped(&[], &[destination]).unwrap_err().concat();
            assert!(problems.starts_with(destination) && problems.contains(reason), "{problems}");
        }
    }
}
