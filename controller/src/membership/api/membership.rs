//! Lists the controllers and changes their roles. A call records the desired membership in the state, then waits for
//! the leader's loop ([`crate::membership::reconcile`]) to apply it.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant, UNIX_EPOCH},
};

use ipnet::IpNet;
use roster_controller_core::state::{
    ClusterState,
    command::Command,
    controllers::ControllerInfo,
    settings::{SUBNET_PREFIX, Settings},
};
use roster_controller_raft::RaftStatus;
use roster_model::{collect::CollectBTree, id::PeerId, subnet::Subnet};
use roster_proto::wire;
use tonic::{Request, Response, Status};

use super::{ClusterApi, Reply};
use crate::{
    membership::member_problems::{controller_problem, merge_problems, refused_nodes},
    rpc::{
        forward::requester,
        status::{members_not_changed, retry_same_id},
    },
    security::renewal::yet_to_renew,
};

/// How long a call waits for the new configuration. The change still takes effect after a timeout.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
/// Poll interval, in addition to the check at every state change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A controller counts as reachable if a message from it arrived within this time: several heartbeats.
const REACHABLE_WITHIN: Duration = Duration::from_secs(1);

const MAX_URL: usize = 1024;
const MAX_TRUSTED_PROXIES: usize = 256;

impl ClusterApi {
    /// The cluster status as this controller sees it. Only the leader knows the other controllers' progress.
    pub(super) fn overview(&self) -> wire::ClusterStatus {
        let (state, raft) = (self.cluster.read(), self.cluster.raft_status());
        let authorities = &state.security.authorities;
        let mut controllers: Vec<_> = state.controllers.values().map(|known| self.controller(known, &raft)).collect();
        controllers.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        wire::ClusterStatus {
            cluster: state.security.cluster.as_ref().map(ToString::to_string).unwrap_or_default(),
            leader: raft.leader.map_or(0, |leader| leader.0),
            term: raft.term,
            // The state can be newer than Raft's published status, and contains only committed entries.
            commit: raft.commit.max(state.version.0),
            version: state.version.0,
            controllers,
            settings: Some(settings_view(&state.settings)),
            brake: state.brake.as_ref().map(super::brake_to_wire),
            authorities: authorities
                .iter()
                .map(|known| hex::encode(roster_tls::fingerprint(&known.certificate)))
                .collect(),
            answered_by: raft.id.0,
            leaderless_since: self.cluster.leaderless_since().map_or(0, |since| since.0),
            yet_to_renew: yet_to_renew(&state, self.cluster.now()).map(ToString::to_string).collect(),
            refused_nodes: refused_nodes(&self.cluster, &state),
            overlay_encrypted: state.overlay_is_encrypted(),
            without_encryption: state.without_encryption().map(ToString::to_string).collect(),
        }
    }

    /// Like `overview`, but if there is no leader, probes the other controllers to see which are reachable.
    pub(super) async fn overview_with_answers(&self) -> wire::ClusterStatus {
        let mut status = self.overview();
        if let Some(peers) = self.peers.as_ref().filter(|_| status.leader == 0) {
            let others = status.controllers.iter_mut().filter(|other| other.id != status.answered_by);
            let responses = futures::future::join_all(others.map(async |other| {
                let response = peers.ask(PeerId(other.id)).await;
                other.answers = Some(response.is_some());
                other.problem = controller_problem(&self.cluster, peers, other, false);
                response
            }))
            .await;
            for response in responses.iter().flatten() {
                merge_problems(&mut status, response);
            }
        }
        status
    }

    fn controller(&self, known: &ControllerInfo, raft: &RaftStatus) -> wire::Controller {
        use wire::controller::Role;
        let role = match known.id {
            id if raft.voters.contains(&id) => Role::Voter,
            _ if known.spare => Role::Spare,
            _ => Role::Learner,
        };
        let own = known.id == raft.id;
        let heard = self.peers.as_ref().and_then(|peers| peers.heard(known.id));
        let progress = raft.progress.get(&known.id);
        let matched = if own { raft.commit } else { progress.map_or(0, |progress| progress.matched) };
        let now = self.cluster.now().0;
        let last_heard = heard.and_then(|(_, at)| at.duration_since(UNIX_EPOCH).ok());
        let cannot_connect = !own
            && self.peers.as_ref().is_some_and(|peers| peers.connection_error(known.id, REACHABLE_WITHIN).is_some());
        let mut controller = wire::Controller {
            id: known.id.0,
            name: known.name.to_string(),
            address: known.address.clone(),
            role: role.into(),
            release: known.release.clone(),
            reachable: match raft.leader {
                // A controller with a new address still sends messages, but receives none.
                leader if cannot_connect && leader.is_none_or(|leader| leader == raft.id) => false,
                // Followers rarely receive messages from each other, and a new leader was a follower until just now.
                Some(leader) if leader != raft.id || raft.new_to_lead => known.silent_since.is_none(),
                _ => own || heard.is_some_and(|(at, _)| at.elapsed() <= REACHABLE_WITHIN),
            },
            matched,
            last_heard: if own { now } else { last_heard.map_or(0, |at| u64::try_from(at.as_micros()).unwrap_or(0)) },
            protocol: known.protocol,
            answers: None,
            problem: String::new(),
        };
        if let Some(peers) = &self.peers {
            controller.problem = controller_problem(&self.cluster, peers, &controller, raft.leader.is_some());
        }
        controller
    }

    pub(super) async fn set_vote(
        &self,
        request: Request<wire::ControllerRequest>,
        vote: bool,
    ) -> Reply<wire::ClusterStatus> {
        let requester = requester(&request)?;
        let target = self.find(&request.get_ref().controller)?;
        if !vote && !self.has_answered(requester.request_id.as_deref()) {
            self.refuse_quorum_loss(&target, "demoting").await?;
        }
        self.cluster
            .change_for(requester, Command::SetSpares { spares: [(target.id, !vote)].into_iter().collect_map() })
            .await?;
        let name = &target.name;
        let why = if vote {
            format!("controller {name} has not caught up yet: it becomes a voter as soon as it has")
        } else {
            format!("controller {name} is still a voter: it is demoted as soon as the others have a quorum")
        };
        self.until(&why, |_, raft| raft.outgoing.is_empty() && raft.voters.contains(&target.id) == vote).await
    }

    pub(super) async fn remove(&self, request: Request<wire::ControllerRequest>) -> Reply<wire::ClusterStatus> {
        let requester = requester(&request)?;
        // The earlier attempt may have been handled by another leader.
        let again = self.has_answered(requester.request_id.as_deref());
        let target = match self.find(&request.get_ref().controller) {
            Err(_) if again => return Ok(Response::new(self.overview())),
            found => found?,
        };
        if !again {
            self.refuse_quorum_loss(&target, "removing").await?;
        }
        self.cluster.change_for(requester, Command::DismissController { id: target.id }).await?;
        let why = format!("controller {} is still being removed", target.name);
        self.until(&why, |state, _| !state.controllers.contains_key(&target.id)).await
    }

    pub(super) async fn hand_over(&self, name: &str) -> Reply<wire::ClusterStatus> {
        let target = self.find(name)?;
        let raft = self.cluster.raft_status();
        if raft.leader != Some(target.id) {
            if !raft.voters.contains(&target.id) {
                let words = format!("controller {} has no vote and cannot lead: promote it first", target.name);
                return Err(Status::failed_precondition(words));
            }
            self.cluster.transfer_leadership(target.id).await.map_err(members_not_changed)?;
        }
        Ok(Response::new(self.overview()))
    }

    pub(super) async fn set(&self, request: Request<wire::ClusterSettings>) -> Reply<wire::ClusterSettings> {
        let requester = requester(&request)?;
        let asked = request.into_inner();
        let before = self.cluster.read().settings.clone();
        let overlay_port = match u16::try_from(asked.overlay_port) {
            Ok(0) => before.overlay_port,
            Ok(port) => port,
            Err(_) => return Err(Status::invalid_argument("overlay-port: use 1 to 65535")),
        };
        let overlay_encryption = asked.overlay_encryption.unwrap_or(before.overlay_encryption);
        let renew_expired_for = asked.renew_expired_for.unwrap_or(before.renew_expired_for);
        let rebalance = asked.rebalance.unwrap_or(before.rebalance);
        let subnet_pool = asked.subnet_pool.as_deref().map_or(Ok(before.subnet_pool), parse_pool)?;
        let acme_directory = asked.acme_directory.as_deref().map(parse_directory).transpose()?;
        let acme_directory = acme_directory.unwrap_or_else(|| before.acme_directory.clone());
        let trusted_proxies = asked.trusted_proxies.as_deref().map(parse_proxies).transpose()?;
        let trusted_proxies = trusted_proxies.unwrap_or_else(|| before.trusted_proxies.clone());
        let settings = Settings {
            replace_controller_after: asked.replace_controller_after,
            brake_for: asked.brake_for,
            certificate_lifetime: asked.certificate_lifetime,
            renew_expired_for,
            overlay_port,
            overlay_encryption,
            rebalance,
            subnet_pool,
            acme_directory,
            trusted_proxies,
        };
        self.cluster.change_for(requester, Command::Configure { settings }).await?;
        Ok(Response::new(settings_view(&self.cluster.read().settings)))
    }

    pub(super) async fn release(&self, request: Request<wire::ReleaseBrakeRequest>) -> Reply<wire::ClusterStatus> {
        self.cluster.change_for(requester(&request)?, Command::ReleaseBrake).await?;
        Ok(Response::new(self.overview()))
    }

    /// Finds a controller by name or id.
    fn find(&self, name: &str) -> Result<ControllerInfo, Status> {
        let state = self.cluster.read();
        let found =
            state.controllers.values().find(|known| known.name.as_str() == name || known.id.to_string() == name);
        found.map(|known| ControllerInfo::clone(known)).ok_or_else(|| {
            Status::not_found(format!("there is no controller {name:?}: `rctl cluster status` lists the controllers"))
        })
    }

    fn has_answered(&self, request: Option<&str>) -> bool {
        request.is_some_and(|id| self.cluster.read().has_answered(id))
    }

    /// Refuses if losing this voter would break quorum. Retries briefly, because a new leader may not have received
    /// messages from the others yet.
    async fn refuse_quorum_loss(&self, target: &ControllerInfo, verb: &str) -> Result<(), Status> {
        let give_up = Instant::now() + REACHABLE_WITHIN;
        loop {
            match check_quorum_without(target, &self.cluster.raft_status(), verb) {
                Err(_) if Instant::now() < give_up => tokio::time::sleep(POLL_INTERVAL).await,
                message => return message,
            }
        }
    }

    /// Waits until the condition holds, then returns the cluster status.
    async fn until(
        &self,
        why: &str,
        mut so: impl FnMut(&ClusterState, &RaftStatus) -> bool,
    ) -> Reply<wire::ClusterStatus> {
        let mut states = self.cluster.watch();
        let wait = async {
            loop {
                let state = states.borrow_and_update().clone();
                let raft = self.cluster.raft_status();
                if so(&state, &raft) {
                    return Ok(Response::new(self.overview()));
                }
                if raft.leader != Some(raft.id) {
                    return Err(retry_same_id(format!("{why}; the leader changed in the meantime")));
                }
                tokio::select! {
                    changed = states.changed() => {
                        changed.map_err(|_| Status::unavailable("the controller's store stopped: try again"))?;
                    }
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                    () = self.shutdown.cancelled() => {
                        return Err(retry_same_id(format!("{why}; the controller is stopping")));
                    }
                }
            }
        };
        match tokio::time::timeout(MEMBERSHIP_TIMEOUT, wait).await {
            Ok(done) => done,
            Err(_) => Err(Status::deadline_exceeded(format!("{why} (`rctl cluster status` shows when)"))),
        }
    }
}

/// Checks that the remaining voters would have a quorum. The leader counts itself as reachable.
fn check_quorum_without(target: &ControllerInfo, raft: &RaftStatus, verb: &str) -> Result<(), Status> {
    if !raft.voters.contains(&target.id) {
        return Ok(());
    }
    let refuse = |words: String| Err(Status::failed_precondition(words));
    let left: BTreeSet<PeerId> = raft.voters.iter().copied().filter(|voter| *voter != target.id).collect_set();
    if left.is_empty() {
        return refuse(format!("{} is the only controller with a vote: promote another one first", target.name));
    }
    let answers =
        |voter: &&PeerId| **voter == raft.id || raft.progress.get(*voter).is_some_and(|progress| progress.active);
    let alive = left.iter().filter(answers).count();
    if 2 * alive <= left.len() {
        return refuse(format!(
            "{verb} {} would leave {} voters of which {alive} answer, too few for a quorum: bring another one \
             back or add one first",
            target.name,
            left.len(),
        ));
    }
    let all = raft.voters.iter().filter(answers).count();
    if 2 * all <= raft.voters.len() {
        return refuse(format!(
            "{all} of {} voters answer, too few for a quorum: bring one back; if they are lost permanently, run \
             `rctl cluster recover` on one that is left",
            raft.voters.len(),
        ));
    }
    Ok(())
}

fn parse_pool(text: &str) -> Result<Subnet, Status> {
    let problem = match text.parse::<Subnet>() {
        Ok(pool) if pool.prefix() <= SUBNET_PREFIX => return Ok(pool),
        Ok(pool) => format!("{pool} is too small, because each network takes a /{SUBNET_PREFIX}; use a shorter prefix"),
        Err(error) => error.to_string(),
    };
    Err(Status::invalid_argument(format!("subnet-pool: {problem}")))
}

fn parse_directory(text: &str) -> Result<String, Status> {
    let problem = match reqwest::Url::parse(text) {
        // Viewers can read the settings.
        Ok(url) if !url.username().is_empty() || url.password().is_some() => "the URL must not contain credentials",
        Ok(url) if url.scheme() == "https" && text.len() <= MAX_URL => return Ok(url.into()),
        _ => "write an https URL, such as https://ca.example/acme/directory",
    };
    Err(Status::invalid_argument(format!("acme-directory: {problem}")))
}

fn parse_proxies(text: &str) -> Result<Vec<String>, Status> {
    let mut subnets = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let Ok(subnet) = item.parse::<IpNet>().or_else(|_| item.parse::<std::net::IpAddr>().map(IpNet::from)) else {
            let problem = format!("{item:?} is not an address or a subnet: write a list such as 10.0.0.5,192.0.2.0/24");
            return Err(Status::invalid_argument(format!("trusted-proxies: {problem}")));
        };
        subnets.push(subnet.trunc().to_string());
    }
    if subnets.len() > MAX_TRUSTED_PROXIES {
        return Err(Status::invalid_argument(format!("trusted-proxies: up to {MAX_TRUSTED_PROXIES} are allowed")));
    }
    Ok(subnets)
}

fn settings_view(settings: &Settings) -> wire::ClusterSettings {
    wire::ClusterSettings {
        replace_controller_after: settings.replace_controller_after,
        brake_for: settings.brake_for,
        certificate_lifetime: settings.certificate_lifetime,
        renew_expired_for: Some(settings.renew_expired_for),
        overlay_port: settings.overlay_port.into(),
        overlay_encryption: Some(settings.overlay_encryption),
        rebalance: Some(settings.rebalance),
        subnet_pool: Some(settings.subnet_pool.to_string()),
        acme_directory: Some(settings.acme_directory.clone()),
        trusted_proxies: Some(settings.trusted_proxies.join(",")),
    }
}
