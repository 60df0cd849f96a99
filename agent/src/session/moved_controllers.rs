//! The agent's part in [`roster_discovery`]: more addresses to try while the stored ones give no session.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs, io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use roster_discovery::{
    AGENT_PORT, CONTROLLER_PORT, Hint, Hints, Participant, Search,
    interfaces::{self, InterfaceAddress},
};
use roster_model::collect::CollectBTree;
use roster_proto::wire;
use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

use super::{JOIN_CHECK, Sessions, address::is_lost};
use crate::membership;

/// Interval between updates of the candidates without a new hint: hints expire, and this host's address may change.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct ControllerDiscovery {
    uses_queries: bool,
    file: PathBuf,
    last_session: Mutex<LastSession>,
    hints: Hints,
}

/// What the agent learned in its last session, stored as JSON.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LastSession {
    /// The interface on the cluster's link.
    interface: Option<String>,
    /// By Raft ID. Empty if the leader's release does not report them.
    controllers: BTreeMap<u64, Controller>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Controller {
    name: String,
    address: String,
    is_on_this_host: bool,
}

impl ControllerDiscovery {
    pub fn new(data_dir: &Path, uses_queries: bool) -> Self {
        let file = membership::directory(data_dir).0.join("discovery.json");
        let last_session = LastSession::read_or_default(&file);
        Self { uses_queries, file, last_session: Mutex::new(last_session), hints: Hints::default() }
    }
}

impl LastSession {
    fn read_or_default(file: &Path) -> Self {
        fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?)).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn!("cannot read {}: {error}; the next session replaces it", file.display());
            }
            Self::default()
        })
    }

    fn hints(&self) -> impl Iterator<Item = (&Controller, Hint)> {
        self.controllers.iter().map(|(id, it)| (it, Hint { controller: Some(*id), address: it.address.clone() }))
    }
}

impl<S> Sessions<S> {
    /// Takes part in discovery once this node has joined a cluster that other hosts can reach.
    pub(super) async fn discover(&self) -> Infallible {
        let is_loopback = |address: &String| address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
        let cluster = loop {
            match self.membership.current_member() {
                Some(it) if !it.identity.controllers.iter().all(is_loopback) => break it.identity.cluster.clone(),
                _ => tokio::time::sleep(JOIN_CHECK).await,
            }
        };
        let listen = self.discovery.uses_queries.then_some((Ipv4Addr::UNSPECIFIED, AGENT_PORT).into());
        roster_discovery::run(self, &cluster, listen, &self.discovery.hints).await
    }

    /// Keeps `candidates` at the `stored` addresses, followed by this host's controller and the hints.
    pub(super) async fn update_candidates(
        &self,
        stored: &[String],
        candidates: &watch::Sender<Vec<String>>,
    ) -> Infallible {
        loop {
            tokio::select! {
                () = self.discovery.hints.updated() => {}
                () = tokio::time::sleep(UPDATE_INTERVAL) => {}
            }
            let last_session = self.discovery.last_session.lock();
            let addresses = self.collect_candidates(stored, &last_session);
            if *candidates.borrow() != addresses {
                candidates.send_replace(addresses);
            }
        }
    }

    fn collect_candidates(&self, stored: &[String], last_session: &LastSession) -> Vec<String> {
        let controllers = &last_session.controllers;
        let known_local = controllers.values().filter(|it| it.is_on_this_host).map(|it| &it.address);
        // Until a leader has reported the controllers, any of them may be on this host.
        let possibly_local = stored.iter().filter(|_| controllers.is_empty());
        let moved = known_local.chain(possibly_local).filter_map(|address| self.replace_lost_ip(address));
        // A restored backup has a new ID. It may be a test, which must not take over the cluster's nodes.
        let hints = self.discovery.hints.addresses(|id| controllers.contains_key(&id));
        let mut candidates = stored.to_vec();
        for address in moved.chain(hints) {
            if !candidates.contains(&address) {
                candidates.push(address);
            }
        }
        candidates
    }

    /// The same port at this host's source address. `None` unless `address` has an IPv4 address that the host has lost.
    fn replace_lost_ip(&self, address: &str) -> Option<String> {
        let lost = address.parse::<SocketAddrV4>().ok().filter(|address| is_lost(*address.ip()))?;
        Some(SocketAddrV4::new(self.source_address()?, lost.port()).to_string())
    }

    /// Stores what a later search needs.
    pub(super) fn remember_controllers(&self, reported: &[wire::ControllerHost]) {
        if !self.has_joined() {
            return;
        }
        let interfaces = interfaces::list();
        let mut addresses = reported.iter().filter_map(|it| it.address.parse::<SocketAddr>().ok());
        let source = addresses.find_map(roster_agent_network::host::source_toward).or(self.source_address());
        let to_entry = |wire::ControllerHost { id, name, address }| {
            let is_own = |it: SocketAddr| it.ip().is_loopback() || interfaces.iter().any(|own| own.address == it.ip());
            let is_on_this_host = name == self.node.as_str() || str::parse(&address).is_ok_and(is_own);
            (id, Controller { name, address, is_on_this_host })
        };
        let session = LastSession {
            interface: interfaces.iter().find(|it| Some(it.address) == source).map(|it| it.interface.clone()),
            controllers: reported.iter().cloned().map(to_entry).collect_map(),
        };
        let mut last = self.discovery.last_session.lock();
        if *last != session {
            let json = serde_json::to_vec(&session).expect("plain data");
            if let Err(error) = atomic::write(&self.discovery.file, &json, 0o600, Durability::PowerCut) {
                warn!("cannot write {}: {error}", self.discovery.file.display());
            }
            *last = session;
        }
    }
}

impl<S> Participant for Sessions<S> {
    fn controllers(&self) -> Vec<Hint> {
        let has_leader = self.leader_lost.borrow().is_none();
        self.discovery.last_session.lock().hints().filter(|_| has_leader).map(|(_, hint)| hint).collect()
    }

    fn search(&self) -> Option<Search> {
        if self.since.borrow().is_some() {
            return None;
        }
        let last_session = self.discovery.last_session.lock();
        let remote = self.remote.borrow().clone();
        let other_hosts = &remote.hosts.others;
        let elsewhere = last_session.hints().filter(|(controller, _)| !controller.is_on_this_host);
        let host_names: Vec<Hint> = elsewhere.filter_map(|(controller, hint)| hint.on_host(&controller.name)).collect();
        let is_standalone = host_names.is_empty() && other_hosts.is_empty();
        if is_standalone {
            return None;
        }
        let interfaces = interfaces::list();
        let last_used = interfaces.iter().find(|it| Some(&it.interface) == last_session.interface.as_ref());
        let shares_subnet = |own: &&InterfaceAddress| other_hosts.values().any(|host| own.is_in_subnet(host.address));
        let link = last_used.or_else(|| interfaces.iter().find(shares_subnet));
        Some(Search {
            host_names,
            members: other_hosts.values().map(|host| (host.address, AGENT_PORT).into()).collect(),
            broadcast: link.and_then(|link| Some((link.broadcast()?, CONTROLLER_PORT).into())),
        })
    }
}
