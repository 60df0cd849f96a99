//! The controller's part in [`roster_discovery`]: it looks for its peers while it hears no leader, and as the leader
//! tells the members that are out of contact where it is.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    time::Duration,
};

use roster_discovery::{AGENT_PORT, CONTROLLER_PORT, Hint, Participant, Search, interfaces};
use roster_model::id::PeerId;

use crate::{cluster::Cluster, host::config::Config, peers::Peers};

/// A peer that has sent nothing for this long, many Raft heartbeats, is out of contact.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Discovery {
    cluster: Cluster,
    peers: Peers,
    listen: Option<SocketAddr>,
}

impl Discovery {
    /// `None` if other hosts cannot reach this controller.
    pub(crate) fn new(config: &Config, cluster: Cluster, peers: Peers) -> Option<Self> {
        let ip = config.listen.map(|listen| listen.ip()).filter(|ip| !ip.is_loopback())?;
        let ip = if ip.is_unspecified() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { ip };
        Some(Self { cluster, peers, listen: config.discovery.then_some((ip, CONTROLLER_PORT).into()) })
    }

    pub(crate) async fn run(self) {
        roster_discovery::run(&self, &self.peers.me().cluster, self.listen, self.peers.hints()).await;
    }

    fn is_in_contact(&self, peer: PeerId) -> bool {
        peer == self.cluster.me() || self.peers.heard(peer).is_some_and(|(at, _)| at.elapsed() < CONTACT_TIMEOUT)
    }

    fn broadcast_address(&self) -> Option<SocketAddr> {
        let own: SocketAddrV4 = self.peers.own_address().parse().ok()?;
        Some((interfaces::with_address(*own.ip())?.broadcast()?, CONTROLLER_PORT).into())
    }
}

impl Participant for Discovery {
    fn controllers(&self) -> Vec<Hint> {
        let others = self.peers.announced().into_iter().filter(|(peer, _)| self.is_in_contact(*peer));
        let all = others.map(|(peer, it)| (peer, it.address)).chain([(self.cluster.me(), self.peers.own_address())]);
        all.map(|(peer, address)| Hint { controller: Some(peer.0), address }).collect()
    }

    fn search(&self) -> Option<Search> {
        let leadership = *self.cluster.leadership().borrow();
        let has_leader = leadership.leader.is_some_and(|leader| self.is_in_contact(leader));
        if has_leader && !leadership.is_self || self.peers.is_removed() {
            return None;
        }
        let state = self.cluster.read();
        let mut search = Search::default();
        for peer in state.controllers.values().filter(|peer| !self.is_in_contact(peer.id)) {
            let last = Hint { controller: Some(peer.id.0), address: peer.address.clone() };
            search.host_names.extend(last.on_host(peer.name.as_str()));
            search.members.extend(peer.address.parse().map(|it: SocketAddr| SocketAddr::new(it.ip(), CONTROLLER_PORT)));
        }
        // The leader never broadcasts: a member that is up and has lost it does.
        if !has_leader && !search.host_names.is_empty() {
            search.broadcast = self.broadcast_address();
        }
        let nodes = state.nodes.values().filter(|node| !has_leader || !state.node_is_ready(&node.id));
        let nodes = nodes.filter(|node| state.controllers.len() > 1 || !state.has_controller(node));
        search.members.extend(nodes.filter_map(|node| Some(SocketAddr::from((node.description.tunnel?, AGENT_PORT)))));
        (!search.members.is_empty() || !search.host_names.is_empty()).then_some(search)
    }
}
