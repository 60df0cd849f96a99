//! What a spec can ask for that daemons of earlier releases do not know.
//!
//! An agent says which it knows; no task that needs another one goes to its node. While a controller of an earlier
//! release is a member, no spec that needs any is taken: in that controller's state it would be another spec.

use std::net::IpAddr;

use crate::spec::{FailureAction, Mount, Names, NetworkMode, Placement, ServiceSpec, TaskSpec};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// How many replicas a service has by its load. An agent that knows it tells what its tasks use.
    Autoscale,
    /// Singletons that go on without controllers.
    AvailableSingletons,
    /// Building images. No spec asks for it.
    Builds,
    /// Updates that wait for people after their first replicas. No agent needs to know.
    Canary,
    DependsOn,
    /// Fetching images from other nodes, and giving them to others while they arrive. No spec asks for it.
    DirectImages,
    /// Faults that end by themselves. No spec asks for it.
    Faults,
    /// Devices that CDI files describe.
    Gpus,
    /// IPv6, by which hosts also ask each other whether packets arrive. No spec asks for it.
    Ipv6,
    /// Publishing ports on a host's IPv6 address.
    Ipv6Ports,
    /// Networks that only some containers share, and all names beside the container's own.
    Networks,
    /// Reaching containers on other hosts. No spec asks for it.
    Overlay,
    /// Which nodes a service wants. No agent needs to know.
    Placement,
    /// What becomes of updates that fail. No agent needs to know.
    Rollback,
    /// Jobs that run at set times. No agent needs to know.
    Schedules,
    /// Secrets and configs.
    Secrets,
    /// Getting images from other nodes, and learning what their names mean by now. No spec asks for it.
    SharedImages,
    /// Marks that tell a volume's data from another directory of its name. No spec asks for it.
    VolumeIdentity,
    /// [`Mount::Volume`]
    Volumes,
}

impl Feature {
    /// In order of their names.
    pub const ALL: [Self; 19] = [
        Self::Autoscale,
        Self::AvailableSingletons,
        Self::Builds,
        Self::Canary,
        Self::DependsOn,
        Self::DirectImages,
        Self::Faults,
        Self::Gpus,
        Self::Ipv6,
        Self::Ipv6Ports,
        Self::Networks,
        Self::Overlay,
        Self::Placement,
        Self::Rollback,
        Self::Schedules,
        Self::Secrets,
        Self::SharedImages,
        Self::VolumeIdentity,
        Self::Volumes,
    ];

    /// As it is said between daemons, and to people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Autoscale => "autoscale",
            Self::AvailableSingletons => "available_singletons",
            Self::Builds => "builds",
            Self::Canary => "canary",
            Self::DependsOn => "depends_on",
            Self::DirectImages => "direct_images",
            Self::Faults => "faults",
            Self::Gpus => "gpus",
            Self::Ipv6 => "ipv6",
            Self::Ipv6Ports => "ipv6_ports",
            Self::Networks => "networks",
            Self::Overlay => "overlay",
            Self::Placement => "placement",
            Self::Rollback => "rollback",
            Self::Schedules => "schedules",
            Self::Secrets => "secrets",
            Self::SharedImages => "shared_images",
            Self::VolumeIdentity => "volume_identity",
            Self::Volumes => "volumes",
        }
    }
}

impl TaskSpec {
    /// What a node's agent must know to run it.
    pub fn features(&self) -> Vec<Feature> {
        let networks = !self.networks.is_empty()
            || self.names != Names::default()
            || matches!(self.network, NetworkMode::Service(_));
        let volumes = self.mounts.iter().any(|mount| matches!(mount, Mount::Volume { .. }));
        let has_six = self.ports.iter().any(|port| matches!(port.host_ip, Some(IpAddr::V6(_))));
        let needed = [
            (self.outlasts_lease, Feature::AvailableSingletons),
            (!self.rights.cdi.is_empty(), Feature::Gpus),
            (has_six, Feature::Ipv6Ports),
            (networks, Feature::Networks),
            (!self.files.is_empty(), Feature::Secrets),
            (volumes, Feature::Volumes),
        ];
        needed.into_iter().filter_map(|(is_needed, feature)| is_needed.then_some(feature)).collect()
    }
}

impl ServiceSpec {
    /// What controllers must know to keep it.
    pub fn features(&self) -> Vec<Feature> {
        let mut features = self.task.features();
        features.extend((!self.depends_on.is_empty()).then_some(Feature::DependsOn));
        features.extend(self.autoscale.is_some().then_some(Feature::Autoscale));
        features.extend(self.affinity.then_some(Feature::Networks));
        features.extend((self.placement != Placement::default()).then_some(Feature::Placement));
        let acts = self.update.failure_action != FailureAction::Pause || self.update.max_failure_ratio > 0;
        features.extend((acts || self.rollback.is_some()).then_some(Feature::Rollback));
        features.extend(self.schedule.is_some().then_some(Feature::Schedules));
        features.extend((self.canary > 0).then_some(Feature::Canary));
        features
    }
}
