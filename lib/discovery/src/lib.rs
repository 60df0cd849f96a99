//! Finds the controllers after their addresses have changed. It needs neither a quorum nor a valid certificate.
//!
//! A member that has lost contact resolves the controllers' host names, queries other members at their last addresses,
//! and then broadcasts the query on the cluster's link. Queries and answers both list the controller addresses that
//! their sender knows, so contact in either direction is enough.
//!
//! Guarantees: the result is only a list of [`Hint`]s, which are tried in addition to the stored addresses; TLS decides
//! who is a controller. A member without a [`Search`] sends no query. An answer is never larger than its query, so it
//! cannot amplify traffic. Memory and the rates of queries and answers are bounded.

mod hints;
pub mod interfaces;
mod message;
#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    future::pending,
    io,
    net::{SocketAddr, ToSocketAddrs},
    thread::{self, JoinHandle},
    time::Duration,
};

use rand::seq::IndexedRandom;
use tokio::{net::UdpSocket, time::MissedTickBehavior};
use tracing::{debug, warn};

pub use self::hints::{Hint, Hints};
use self::{hints::Source, message::Message};

/// The UDP ports of the queries. They differ because a host may run both daemons.
pub const CONTROLLER_PORT: u16 = 7638;
pub const AGENT_PORT: u16 = 7639;

const TICK: Duration = Duration::from_secs(1);
/// Members that one round queries, chosen at random.
const MEMBERS_PER_ROUND: usize = 16;
/// Datagrams that are read per tick. The kernel drops the excess.
const DATAGRAMS_PER_TICK: u32 = 500;

/// Where to look for controllers.
#[derive(Debug, Default)]
pub struct Search {
    /// The controllers as NAME:PORT.
    pub host_names: Vec<Hint>,
    /// The last known addresses of other members.
    pub members: Vec<SocketAddr>,
    /// The broadcast address of the cluster's link.
    pub broadcast: Option<SocketAddr>,
}

/// A daemon that takes part in discovery.
pub trait Participant {
    /// The controller addresses that this member knows to be current.
    fn controllers(&self) -> Vec<Hint>;

    /// `None` while this member is in contact with the cluster.
    fn search(&self) -> Option<Search>;
}

/// Searches whenever `participant` asks for it, and answers other members. Without `listen`, it only resolves host
/// names.
pub async fn run(
    participant: &impl Participant,
    cluster: &str,
    listen: Option<SocketAddr>,
    hints: &Hints,
) -> Infallible {
    let socket = match listen {
        Some(address) => {
            bind(address).await.map_err(|error| warn!(%address, %error, "cannot use discovery queries")).ok()
        }
        None => None,
    };
    let mut discovery = Discovery { participant, cluster, socket, hints, resolver: None, searching_for: 0 };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut buffer, mut received) = ([0; message::QUERY_SIZE], 0);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                received = 0;
                discovery.tick();
            }
            datagram = receive(discovery.socket.as_ref(), &mut buffer), if received < DATAGRAMS_PER_TICK => {
                received += 1;
                match datagram {
                    Ok((length, sender)) => discovery.handle(&buffer[..length], sender),
                    Err(error) => debug!(%error, "cannot receive a discovery message"),
                }
            }
        }
    }
}

async fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address).await?;
    socket.set_broadcast(true)?;
    Ok(socket)
}

async fn receive(socket: Option<&UdpSocket>, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
    match socket {
        Some(socket) => socket.recv_from(buffer).await,
        None => pending().await,
    }
}

struct Discovery<'a, P> {
    participant: &'a P,
    cluster: &'a str,
    socket: Option<UdpSocket>,
    hints: &'a Hints,
    resolver: Option<JoinHandle<()>>,
    /// Ticks since the search began.
    searching_for: u64,
}

impl<P: Participant> Discovery<'_, P> {
    fn tick(&mut self) {
        self.hints.expire();
        let Some(search) = self.participant.search() else {
            self.searching_for = 0;
            return;
        };
        let query = Message { is_answer: false, controllers: self.participant.controllers() };
        match step(self.searching_for) {
            Step::Wait => {}
            Step::Members => {
                self.resolve(search.host_names);
                self.send(&query, search.members.sample(&mut rand::rng(), MEMBERS_PER_ROUND).copied());
            }
            Step::Broadcast => self.send(&query, search.broadcast),
        }
        self.searching_for += 1;
    }

    fn handle(&self, datagram: &[u8], sender: SocketAddr) {
        let Some(mut message) = Message::decode(datagram, self.cluster) else { return };
        // A controller whose interface was replaced still announces its old address.
        let at_sender =
            message.controllers.iter().filter_map(|hint| hint.on_host(&sender.ip().to_string())).collect::<Vec<_>>();
        if sender.port() == CONTROLLER_PORT
            && message::is_other_host(&sender)
            && !at_sender.iter().any(|hint| message.controllers.contains(hint))
        {
            message.controllers.extend(at_sender);
        }
        self.hints.insert(message.controllers, if message.is_answer { Source::Answer } else { Source::Query });
        if !message.is_answer {
            let controllers = [self.participant.controllers(), self.hints.to_relay()].concat();
            self.send(&Message { is_answer: true, controllers }, [sender]);
        }
    }

    fn send(&self, message: &Message, recipients: impl IntoIterator<Item = SocketAddr>) {
        let Some(socket) = &self.socket else { return };
        let datagram = message.encode(self.cluster);
        for recipient in recipients {
            if let Err(error) = socket.try_send_to(&datagram, recipient) {
                debug!(%recipient, %error, "cannot send a discovery message");
            }
        }
    }

    /// Uses a plain thread, because a lookup cannot be cancelled and the runtime waits for its own threads at exit.
    fn resolve(&mut self, host_names: Vec<Hint>) {
        if host_names.is_empty() || self.resolver.as_ref().is_some_and(|resolver| !resolver.is_finished()) {
            return;
        }
        let hints = self.hints.clone();
        let resolver = thread::Builder::new().spawn(move || {
            for Hint { controller, address: name } in host_names {
                match name.to_socket_addrs() {
                    Ok(found) => {
                        let found = found.filter(message::is_other_host);
                        hints.insert(found.map(|it| Hint { controller, address: it.to_string() }), Source::Answer);
                    }
                    Err(error) => debug!(name, %error, "cannot resolve a controller's host name"),
                }
            }
        });
        self.resolver = resolver.map_err(|error| warn!(%error, "cannot resolve the controllers' host names")).ok();
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Members,
    Broadcast,
}

/// The step after this many ticks of searching. The first tick is left to an ordinary election. Rounds are frequent
/// for a minute, during which the other hosts probably boot.
fn step(ticks: u64) -> Step {
    let period = if ticks <= 60 { 2 } else { 10 };
    match ticks.checked_sub(1).map(|ticks| ticks % period) {
        Some(0) => Step::Members,
        Some(1) => Step::Broadcast,
        _ => Step::Wait,
    }
}
