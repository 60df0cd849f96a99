//! Options that a build sets for its RUN steps: network mode, extra hosts and limits.

use std::collections::BTreeMap;

use roster_model::spec::{ExtraHost, KernelSettings, Names, NetworkMode, Ulimit, naming, rules};
use roster_proto::wire;
use serde_json::{Value, json};

use super::error::BuildError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunOptions {
    pub(super) network: NetworkMode,
    pub(super) hosts: Vec<ExtraHost>,
    pub(super) ulimits: BTreeMap<String, Ulimit>,
    pub(super) shm_size: Option<u64>,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { network: NetworkMode::Bridge, hosts: Vec::new(), ulimits: BTreeMap::new(), shm_size: None }
    }
}

impl RunOptions {
    pub(super) fn read(wire: wire::BuildSurroundings) -> Result<Self, BuildError> {
        let network = match wire.network() {
            wire::NetworkMode::Unspecified | wire::NetworkMode::Bridge => NetworkMode::Bridge,
            wire::NetworkMode::Host => NetworkMode::Host,
            wire::NetworkMode::None => NetworkMode::None,
        };
        let names = Names::try_from(wire.names.unwrap_or_default())?;
        let kernel = KernelSettings::from(wire.kernel.unwrap_or_default());
        for host in &names.extra_hosts {
            naming::host_name(&host.name)?;
        }
        for (name, limit) in &kernel.ulimits {
            rules::ulimit(name, *limit)?;
        }
        if kernel.shm_size.is_some_and(|bytes| bytes < rules::MIN_SHM) {
            return Err(BuildError::ShmTooSmall { minimum: rules::MIN_SHM });
        }
        let KernelSettings { ulimits, shm_size, .. } = kernel;
        Ok(Self { network, hosts: names.extra_hosts, ulimits, shm_size })
    }

    /// The part of the options that goes into a step's cache key. As in Docker, the addresses of extra hosts are left
    /// out. Returns `None` if all options have their defaults.
    pub(super) fn key(&self) -> Option<Value> {
        let hosts: Vec<&str> = self.hosts.iter().map(|host| host.name.as_str()).collect();
        let key = json!([self.network, hosts, self.ulimits, self.shm_size]);
        (*self != Self::default()).then_some(key)
    }
}
