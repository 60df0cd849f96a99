//! The releases of the daemons: which ones may be members, and what an upgrade that is under way restricts.

use std::{ops::RangeInclusive, sync::Arc};

use roster_model::{
    id::{NodeId, Version},
    release::Release,
    spec::{NetworkSpec, ServiceSpec, VolumeSpec},
};

use super::{
    ClusterState, Service,
    command::{Command, Entry},
    controllers::ControllerInfo,
};
use crate::protocol::PROTOCOL;

/// The first release whose agents are not described by the names of their features.
const WITHOUT_FEATURE_NAMES: Release = Release { major: 0, minor: 8 };

impl ClusterState {
    /// The controller with the lowest protocol version, if that is an earlier one than this release's.
    pub fn oldest_outdated_controller(&self) -> Option<&Arc<ControllerInfo>> {
        let outdated = self.controllers.values().filter(|controller| controller.protocol < PROTOCOL);
        outdated.min_by_key(|controller| controller.protocol)
    }

    /// The [`Entry::protocol`] of the next entry.
    pub fn common_protocol(&self) -> u32 {
        self.oldest_outdated_controller().map_or(PROTOCOL, |oldest| oldest.protocol)
    }

    /// Those of the `supported` protocol versions that a member or a joining controller may use. None is below that of
    /// the oldest member, because the state may have fields that an earlier release would drop.
    pub fn member_protocols(&self, supported: &RangeInclusive<u32>) -> RangeInclusive<u32> {
        let oldest_member = self.controllers.values().map(|controller| controller.protocol).min().unwrap_or_default();
        oldest_member.clamp(*supported.start(), *supported.end())..=*supported.end()
    }

    /// Whether the command would store a spec that the state does not have yet. A controller of the previous release
    /// would drop its new fields. A rollback, another replica count and an unchanged file store none.
    pub fn stores_new_spec(&self, command: &Command) -> bool {
        match command {
            Command::CreateContainer { .. } | Command::RunOnce { .. } => true,
            Command::CreateVolume { spec, .. } => *spec != VolumeSpec::default(),
            Command::CreateNetwork { spec, .. } => **spec != NetworkSpec::default(),
            Command::BeginRestore { plan } => plan.revision.as_ref().is_some_and(|apply| self.stores_new_spec(apply)),
            Command::PutStack { record: Some(record), .. } if record.again.is_some() => false,
            Command::PutStack { .. } => {
                let mut applied = self.clone();
                applied.apply(Version(self.version.0 + 1), &Entry::new(Default::default(), command.clone()));
                !self.has_specs_of(&applied)
            }
            _ => false,
        }
    }

    fn has_specs_of(&self, other: &Self) -> bool {
        let has_services = other
            .services
            .iter()
            .all(|(id, theirs)| self.services.get(id).is_some_and(|own| own.has_same_spec_when_scaled(theirs)));
        let has_volumes = other
            .volumes
            .iter()
            .all(|(name, theirs)| self.volumes.get(name).is_some_and(|own| own.spec == theirs.spec));
        let has_networks = other
            .networks
            .iter()
            .all(|(name, theirs)| self.networks.get(name).is_some_and(|own| own.spec == theirs.spec));
        has_services && has_volumes && has_networks
    }

    /// For the replay of old entries: whether all controllers have this protocol version.
    pub(super) fn controllers_support(&self, protocol: u32) -> bool {
        self.controllers.values().all(|controller| controller.protocol >= protocol)
    }

    /// For the replay of old entries: whether the node's agent supports the feature with this name.
    pub(super) fn agent_supports(&self, node: &NodeId, feature: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| {
            node.description.agent_release() >= WITHOUT_FEATURE_NAMES
                || node.description.features.iter().any(|name| name == feature)
        })
    }
}

impl Service {
    /// Whether this version of the task spec was stored after all controllers had this release. An agent of the
    /// previous release would ignore its new fields.
    pub fn needs_current_agent(&self, version: Version) -> bool {
        self.spec_protocols.get(&version).is_some_and(|protocol| *protocol >= PROTOCOL)
    }

    /// Updates [`Self::spec_protocols`] after an entry with this protocol version has changed the service. A restart,
    /// or a return to a spec that tasks still run, gives a known spec a new version, which keeps that spec's protocol.
    pub(super) fn record_spec_protocol(&mut self, before: Option<&Self>, protocol: u32) {
        self.spec_protocols.retain(|version, _| self.specs.contains_key(version));
        if before.is_some_and(|before| before.specs.contains_key(&self.spec_version)) {
            return;
        }
        let known_protocols = before.into_iter().flat_map(|before| {
            // The spec of a plain container differs only in its networks, and in whether a client is attached.
            let same = before.specs.iter().filter(|(_, spec)| self.container.is_some() || ***spec == self.spec.task);
            same.map(|(version, _)| before.spec_protocols.get(version).copied())
        });
        if let Some(protocol) = known_protocols.min().unwrap_or(Some(protocol)) {
            self.spec_protocols.insert(self.spec_version, protocol);
        }
    }

    fn has_same_spec_when_scaled(&self, other: &Self) -> bool {
        let has_same_mode = self.replicas().is_some() == other.replicas().is_some();
        has_same_mode
            && self.spec == ServiceSpec { mode: self.spec.mode, ..other.spec.clone() }
            && (&self.snapshots, &self.volume_templates) == (&other.snapshots, &other.volume_templates)
    }
}
