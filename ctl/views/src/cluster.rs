//! The cluster's status, controllers and settings.

use std::collections::BTreeMap;

use roster_model::{collect::CollectBTree, subnet::Subnet, time::Timestamp, units::HumanDuration};
use roster_proto::wire;
use serde::Serialize;

use crate::time::ago;

/// Maximum number of nodes named in one line.
pub const NAMED: usize = 3;

pub const TWO_VOTERS: &str = "two voters tolerate no failure: while either is off, the cluster has no quorum";
pub const TWO_VOTERS_FIX: &str = "join a third controller, or promote a spare with `rctl cluster promote`";

#[derive(Debug, Serialize)]
pub struct ClusterView {
    /// Absent if the cluster was never initialised.
    pub cluster: Option<String>,
    /// The leader's name, or its id; absent if there is no leader.
    pub leader: Option<String>,
    pub term: u64,
    pub commit: u64,
    pub version: u64,
    /// The controller whose view this is.
    pub answered_by: String,
    pub controllers: Vec<ControllerView>,
    pub settings: SettingsView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub brake: Option<BrakeView>,
    pub authorities: Vec<String>,
    /// Absent if there is a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaderless_since: Option<String>,
    /// During a CA rotation, the certificate holders that have not renewed yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub yet_to_renew: Vec<String>,
    /// Whether container traffic between hosts is encrypted.
    pub encrypted: bool,
    /// Nodes whose kernels cannot encrypt it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without_encryption: Vec<String>,
    /// By node that is Down: why it was last refused, and what to do.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub refused_nodes: BTreeMap<String, String>,
    /// How long there has been no leader.
    #[serde(skip)]
    pub leaderless: Option<String>,
    #[serde(skip)]
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct ControllerView {
    pub name: String,
    pub id: String,
    pub address: String,
    pub role: &'static str,
    pub leader: bool,
    pub reachable: bool,
    /// Log entries that the controller has not acknowledged yet, according to the leader.
    pub lag: Option<u64>,
    pub last_heard: Option<String>,
    pub release: String,
    /// The newest version of the controller protocol that it supports.
    pub protocol: u32,
    /// Why it is refused, unreachable or not serving, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(skip)]
    pub heard: String,
    #[serde(skip)]
    pub state: State,
}

/// A controller's state, as seen by the controller that responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Leads,
    Follows,
    /// There is no leader, but this controller is reachable.
    Up,
    /// It is reachable, but has a problem.
    Unhealthy,
    Unreachable,
    Unknown,
}

impl State {
    pub fn of(controller: &wire::Controller, status: &wire::ClusterStatus) -> Self {
        let itself = controller.id == status.answered_by;
        match controller.answers {
            _ if status.leader != 0 && controller.id == status.leader => Self::Leads,
            answers if !controller.problem.is_empty() => match itself || answers.unwrap_or(controller.reachable) {
                true => Self::Unhealthy,
                false => Self::Unreachable,
            },
            _ if status.leader != 0 && (itself || controller.reachable) => Self::Follows,
            // Only the leader knows which followers are unreachable.
            _ if status.leader != 0 && status.answered_by == status.leader => Self::Unreachable,
            _ if itself => Self::Up,
            Some(true) => Self::Up,
            Some(false) => Self::Unreachable,
            None => Self::Unknown,
        }
    }
}

#[derive(Debug, Serialize)]
pub struct SettingsView {
    pub replace_controller_after: String,
    pub brake_for: String,
    pub certificate_lifetime: String,
    pub renew_expired_for: String,
    pub overlay_port: u32,
    pub overlay_encryption: bool,
    pub rebalance: bool,
    pub subnet_pool: String,
    pub acme_directory: Option<String>,
    pub trusted_proxies: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct BrakeView {
    pub since: String,
    pub until: Option<String>,
    pub nodes: Vec<String>,
}

/// Formats a controller id.
pub fn peer(id: u64) -> String {
    format!("{id:016x}")
}

pub fn role(controller: &wire::Controller) -> &'static str {
    match controller.role() {
        wire::controller::Role::Voter => "voter",
        wire::controller::Role::Learner => "learner",
        wire::controller::Role::Spare => "spare",
        wire::controller::Role::Unspecified => "unknown",
    }
}

/// A timestamp in microseconds, where 0 means unset.
fn moment(micros: u64) -> Option<Timestamp> {
    (micros > 0).then_some(Timestamp(micros))
}

fn span(micros: u64) -> String {
    const DAY: u64 = 24 * 60 * 60 * 1_000_000;
    match micros {
        0 => "never".to_owned(),
        days if days % DAY == 0 => format!("{}d", days / DAY),
        other => HumanDuration(std::time::Duration::from_micros(other)).to_string(),
    }
}

impl SettingsView {
    pub fn new(settings: &wire::ClusterSettings) -> Self {
        Self {
            replace_controller_after: span(settings.replace_controller_after),
            brake_for: span(settings.brake_for),
            certificate_lifetime: span(settings.certificate_lifetime),
            renew_expired_for: span(settings.renew_expired_for.unwrap_or(0)),
            overlay_port: settings.overlay_port,
            overlay_encryption: settings.overlay_encryption.unwrap_or(false),
            rebalance: settings.rebalance.unwrap_or(false),
            subnet_pool: settings.subnet_pool.clone().unwrap_or_else(|| Subnet::DEFAULT_POOL.to_string()),
            acme_directory: settings.acme_directory.clone(),
            trusted_proxies: settings.trusted_proxies().split_terminator(',').map(str::to_owned).collect(),
        }
    }

    /// The settings in the syntax of `rctl cluster set`.
    pub fn pairs(&self) -> Vec<String> {
        let on_or_off = |on| if on { "on" } else { "off" };
        let mut pairs = vec![
            format!("replace-controller-after={}", self.replace_controller_after),
            format!("brake-for={}", self.brake_for),
            format!("certificate-lifetime={}", self.certificate_lifetime),
            format!("renew-expired-for={}", self.renew_expired_for),
            format!("overlay-port={}", self.overlay_port),
            format!("overlay-encryption={}", on_or_off(self.overlay_encryption)),
            format!("rebalance={}", on_or_off(self.rebalance)),
            format!("subnet-pool={}", self.subnet_pool),
        ];
        if let Some(directory) = &self.acme_directory {
            let proxies = if self.trusted_proxies.is_empty() { "none".into() } else { self.trusted_proxies.join(",") };
            pairs.extend([format!("acme-directory={directory}"), format!("trusted-proxies={proxies}")]);
        }
        pairs
    }
}

impl ClusterView {
    pub fn new(status: &wire::ClusterStatus, now: Timestamp) -> Self {
        let name_of = |id: u64| match status.controllers.iter().find(|controller| controller.id == id) {
            Some(controller) if !controller.name.is_empty() => controller.name.clone(),
            _ => peer(id),
        };
        let leads = status.leader != 0;
        // Only the leader knows the followers' progress.
        let by_leader = leads && status.answered_by == status.leader;
        let controllers = status.controllers.iter().map(|controller| {
            let leader = leads && controller.id == status.leader;
            ControllerView {
                name: controller.name.clone(),
                id: peer(controller.id),
                address: controller.address.clone(),
                role: role(controller),
                leader,
                reachable: controller.answers.unwrap_or(controller.reachable) || controller.id == status.answered_by,
                lag: match controller.matched {
                    _ if !by_leader => None,
                    _ if leader => Some(0),
                    // Unknown: a new leader has had no response from this follower yet, or the follower is joining and
                    // has acknowledged nothing.
                    0 => None,
                    matched => Some(status.commit.saturating_sub(matched)),
                },
                last_heard: moment(controller.last_heard).map(|at| at.to_string()),
                release: controller.release.clone(),
                protocol: controller.protocol,
                problem: Some(controller.problem.clone()).filter(|problem| !problem.is_empty()),
                heard: match moment(controller.last_heard) {
                    _ if controller.id == status.answered_by => "-".to_owned(),
                    Some(at) if now.since(at) < std::time::Duration::from_secs(1) => "now".to_owned(),
                    Some(at) => format!("{} ago", ago(now, at)),
                    None => "never".to_owned(),
                },
                state: State::of(controller, status),
            }
        });
        let brake = status.brake.as_ref().map(|brake| BrakeView {
            since: Timestamp(brake.since).to_string(),
            until: brake.until.map(|until| Timestamp(until).to_string()),
            nodes: brake.nodes.clone(),
        });
        let mut view = Self {
            cluster: Some(status.cluster.clone()).filter(|cluster| !cluster.is_empty()),
            leader: leads.then(|| name_of(status.leader)),
            term: status.term,
            commit: status.commit,
            version: status.version,
            answered_by: name_of(status.answered_by),
            controllers: controllers.collect(),
            settings: SettingsView::new(&status.settings.clone().unwrap_or_default()),
            brake,
            authorities: status.authorities.clone(),
            leaderless_since: moment(status.leaderless_since).map(|since| since.to_string()),
            yet_to_renew: status.yet_to_renew.clone(),
            encrypted: status.overlay_encrypted,
            without_encryption: status.without_encryption.clone(),
            refused_nodes: status.refused_nodes.clone(),
            leaderless: moment(status.leaderless_since).map(|since| ago(now, since)),
            warnings: Vec::new(),
        };
        view.warnings = view.collect_warnings(status, by_leader, now);
        view
    }

    pub fn traffic(&self) -> String {
        let lacking = || self.without_encryption.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
        match (self.encrypted, self.settings.overlay_encryption) {
            (true, _) => "encrypted between hosts".to_owned(),
            (false, false) => "not encrypted between hosts (overlay-encryption=off)".to_owned(),
            (false, true) if self.without_encryption.is_empty() => "none between hosts: no node has joined".to_owned(),
            (false, true) => {
                let more = self.without_encryption.len().saturating_sub(NAMED);
                let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                format!("not encrypted between hosts: no WireGuard, or no IPv6, in the kernels of {}{more}", lacking())
            }
        }
    }

    /// The warnings that need an operator's attention.
    fn collect_warnings(&self, status: &wire::ClusterStatus, by_leader: bool, now: Timestamp) -> Vec<String> {
        let problem = |it: &ControllerView| {
            let (subject, problem) = (format!("controller {}", it.name), it.problem.as_ref()?);
            Some(if problem.starts_with(&subject) { problem.clone() } else { format!("{subject}: {problem}") })
        };
        let mut warnings: Vec<String> = self.controllers.iter().filter_map(problem).collect();
        let voters: Vec<_> = self.controllers.iter().filter(|controller| controller.role == "voter").collect();
        let gone = voters
            .iter()
            .filter(|controller| by_leader && matches!(controller.state, State::Unreachable | State::Unhealthy))
            .count();
        let spare = voters.len().saturating_sub(1) / 2;
        if self.leader.is_none() && !voters.is_empty() {
            let condition = if warnings.is_empty() { "If" } else { "Fix the problems above first. Only if" };
            warnings.push(format!(
                "there is no leader: nothing can be changed until {} of the {} voters are up and reach each other. \
                 {condition} too many are permanently lost, run `rctl cluster recover` on the host of a surviving one",
                voters.len() / 2 + 1,
                voters.len()
            ));
        } else if (1..3).contains(&voters.len()) && voters.len() < self.controllers.len() {
            warnings.push(format!(
                "only {} of {} controllers {}: if {} is lost, the cluster loses quorum. `rctl cluster promote` \
                 adds a voter",
                voters.len(),
                self.controllers.len(),
                if voters.len() == 1 { "votes" } else { "vote" },
                if voters.len() == 1 { "it" } else { "one of them" },
            ));
        } else if voters.len() == 2 {
            warnings.push(format!("{TWO_VOTERS}; {TWO_VOTERS_FIX}"));
        } else if gone > 0 && gone >= spare {
            warnings.push(format!(
                "{gone} of {} voters cannot be reached: if another is lost, the cluster loses quorum",
                voters.len()
            ));
        }
        warnings.extend(refusal_warnings(self.refused_nodes.iter()));
        let releases = self
            .controllers
            .iter()
            .map(|controller| &controller.release)
            .filter(|release| !release.is_empty())
            .collect_set();
        if releases.len() > 1 {
            let all: Vec<_> = releases.into_iter().map(String::as_str).collect();
            warnings.push(format!("the controllers run different releases ({}): finish the upgrade", all.join(", ")));
        }
        if self.authorities.len() > 1 {
            warnings.push(renewal_warning(&self.yet_to_renew));
        }
        warnings.extend(status.brake.as_ref().map(|brake| brake_warning(brake, now)));
        warnings
    }
}

/// Takes node names with the reasons for their refusal. Returns a warning for the first few, and one for the rest.
pub fn refusal_warnings<'a>(mut refused: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<String> {
    let named = refused.by_ref().take(NAMED);
    let mut warnings: Vec<_> = named.map(|(node, reason)| format!("node {node} was refused: {reason}")).collect();
    let more = refused.count();
    warnings.extend((more > 0).then(|| format!("{more} more refused: `rctl why NODE` shows each node's reason")));
    warnings
}

/// The warning during a CA rotation: which certificates still need renewal, and how to renew them.
fn renewal_warning(late: &[String]) -> String {
    match late.is_empty() {
        true => "the CA is being rotated: both CAs are trusted until all certificates are renewed".to_owned(),
        false => format!(
            "the CA is being rotated, and the old one is trusted until these have renewed: {}. Users renew with \
             `rctl context set NAME --refresh`, controllers and agents automatically; `rctl user rm` or `rctl node rm` \
             removes those that will never renew",
            late.join(", ")
        ),
    }
}

/// The warning while the brake (rescheduling pause) is on: since when, for which nodes, and how it is released.
pub fn brake_warning(brake: &wire::Brake, now: Timestamp) -> String {
    let what = if brake.cold_start { "must still return from a cold start" } else { "went Down at once" };
    let until = brake
        .until
        .map(|until| format!(", or until the brake expires in {}", HumanDuration(Timestamp(until).since(now))));
    format!(
        "the brake has been on for {}: {} {what} ({}). Their tasks are not rescheduled until they return, or until `rctl \
         cluster release`{}",
        ago(now, Timestamp(brake.since)),
        if brake.nodes.len() == 1 { "one node".to_owned() } else { format!("{} nodes", brake.nodes.len()) },
        brake.nodes.join(", "),
        until.unwrap_or_default(),
    )
}
