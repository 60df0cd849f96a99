//! A host as the cluster sees it.

use std::{collections::BTreeMap, fmt, net::Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Version},
    remote::TunnelKey,
    spec::TaskSpec,
    subnet::Claim,
    subnet6::Route6,
    time::Timestamp,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub description: NodeDescription,
    pub state: NodeState,
    pub availability: Availability,
    /// When `state` began.
    pub since: Timestamp,
    /// Grows whenever the set of tasks this node should run changes.
    pub generation: Version,
    /// Given by people; they win over the agent's own.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Down for so long that every lease it had is over: not even a singleton can still run there.
    #[serde(default)]
    pub fenced: bool,
    /// The epoch when that was before it was kept.
    #[serde(default)]
    pub joined: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Maintenance>,
    /// People say that the host is off, so that nothing can run there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub off: bool,
    /// How much of its processors or of its memory was really in use lately, in whole quarters; 0 where that is not known.
    /// So coarse that it seldom changes: where tasks go rests on it, and people are told that before.
    #[serde(default, skip_serializing_if = "is_idle")]
    pub busy: u8,
}

fn is_idle(busy: &u8) -> bool {
    *busy == 0
}

/// People work on the host: its agent may be silent, and what runs there stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    pub since: Timestamp,
    /// It ends by itself then.
    pub until: Timestamp,
}

impl Node {
    /// A singleton of this spec may still run there, although the node does not answer.
    pub fn may_still_run(&self, spec: &TaskSpec) -> bool {
        spec.singleton && !self.off && (spec.outlasts_lease || !self.fenced)
    }

    /// What holds now: under maintenance nothing comes or goes, whatever is wanted of the node afterwards.
    pub fn current_availability(&self) -> Availability {
        if self.maintenance.is_some() { Availability::Pause } else { self.availability }
    }

    /// What people gave it, and of the agent's own what they did not.
    pub fn all_labels(&self) -> BTreeMap<&str, &str> {
        let all = self.description.labels.iter().chain(&self.labels);
        all.map(|(key, value)| (key.as_str(), value.as_str())).collect()
    }
}

/// What an agent says of its host when it registers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDescription {
    pub hostname: String,
    pub addresses: Vec<String>,
    pub capacity: Capacity,
    pub labels: BTreeMap<String, String>,
    pub agent_version: String,
    pub kernel: String,
    /// `v1`, `hybrid` or `v2`.
    pub cgroups: String,
    pub architecture: String,
    /// OCI runtimes that services may ask for, beside Roster's own.
    #[serde(default)]
    pub runtimes: Vec<String>,
    /// What of the host stands in the containers' way, each with what to do about it.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// What its agent knows of [`crate::feature::Feature`], and later ones.
    #[serde(default)]
    pub features: Vec<String>,
    /// What networks must keep clear of, sorted. Default routes claim nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<Claim>,
    /// The same of IPv6.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes6: Vec<Route6>,
    /// Names of the devices that CDI files describe there, sorted: `nvidia.com/gpu=0`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<String>,
    /// Where the host takes others' packets for its containers: the address by which it speaks to the controllers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Ipv4Addr>,
    /// `None`: its kernel cannot encrypt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel_key: Option<TunnelKey>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub nano_cpus: u64,
    /// Bytes.
    pub memory: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    Ready,
    /// Its heartbeats stopped.
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// Takes new tasks.
    Active,
    /// Keeps what it has, takes nothing new.
    Pause,
    /// Its tasks are moved away.
    Drain,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            NodeState::Ready => "Ready",
            NodeState::Down => "Down",
        })
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Availability::Active => "Active",
            Availability::Pause => "Pause",
            Availability::Drain => "Drain",
        })
    }
}
