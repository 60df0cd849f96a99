//! Renders the controllers and the cluster's settings, as text and as JSON or YAML.

mod access;

use std::{collections::BTreeMap, fmt::Write};

use roster_model::{
    cause::HumanDuration,
    node::{Node, NodeState},
    time::Timestamp,
};
use roster_proto::wire;
use serde::Serialize;

pub use self::access::{TokenInfo, UserInfo, token_limits, tokens, users};
use super::{
    list::ago,
    style::{BAD, BUSY, FAINT, GOOD},
    table::{Cell, Table, clean},
};

/// Maximum number of nodes named in one line.
const NAMED: usize = 3;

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
    /// Absent if there is a leader, or the controller runs an older release.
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
    /// How long there has been no leader.
    #[serde(skip)]
    leaderless: Option<String>,
    #[serde(skip)]
    warnings: Vec<String>,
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
    #[serde(skip)]
    heard: String,
    #[serde(skip)]
    state: State,
}

/// A controller's state, as seen by the controller that responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Leads,
    Follows,
    /// There is no leader, but this controller is reachable.
    Up,
    Unreachable,
    Unknown,
}

impl State {
    fn of(controller: &wire::Controller, status: &wire::ClusterStatus) -> Self {
        let itself = controller.id == status.answered_by;
        match controller.answers {
            _ if status.leader != 0 && controller.id == status.leader => Self::Leads,
            _ if status.leader != 0 && (itself || controller.reachable) => Self::Follows,
            // Only the leader knows which followers are unreachable.
            _ if status.leader != 0 && status.answered_by == status.leader => Self::Unreachable,
            _ if itself => Self::Up,
            Some(true) => Self::Up,
            Some(false) => Self::Unreachable,
            None => Self::Unknown,
        }
    }

    fn cell(self) -> Cell {
        match self {
            Self::Leads => Cell::styled("leads", GOOD),
            Self::Follows => Cell::styled("follows", GOOD),
            Self::Up => Cell::styled("up", GOOD),
            Self::Unreachable => Cell::styled("unreachable", BAD),
            Self::Unknown => Cell::styled("unknown", FAINT),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct SettingsView {
    pub replace_controller_after: String,
    pub brake_for: String,
    pub certificate_lifetime: String,
    pub overlay_port: u32,
    pub overlay_encryption: bool,
    pub rebalance: bool,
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

fn role(controller: &wire::Controller) -> &'static str {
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
    fn new(settings: &wire::ClusterSettings) -> Self {
        Self {
            replace_controller_after: span(settings.replace_controller_after),
            brake_for: span(settings.brake_for),
            certificate_lifetime: span(settings.certificate_lifetime),
            overlay_port: settings.overlay_port,
            overlay_encryption: settings.overlay_encryption.unwrap_or(false),
            rebalance: settings.rebalance.unwrap_or(false),
        }
    }

    /// The settings in the syntax of `rctl cluster set`.
    fn pairs(&self) -> [String; 6] {
        let on_or_off = |on| if on { "on" } else { "off" };
        [
            format!("replace-controller-after={}", self.replace_controller_after),
            format!("brake-for={}", self.brake_for),
            format!("certificate-lifetime={}", self.certificate_lifetime),
            format!("overlay-port={}", self.overlay_port),
            format!("overlay-encryption={}", on_or_off(self.overlay_encryption)),
            format!("rebalance={}", on_or_off(self.rebalance)),
        ]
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
            settings: SettingsView::new(&status.settings.unwrap_or_default()),
            brake,
            authorities: status.authorities.clone(),
            leaderless_since: moment(status.leaderless_since).map(|since| since.to_string()),
            yet_to_renew: status.yet_to_renew.clone(),
            encrypted: status.overlay_encrypted,
            without_encryption: status.without_encryption.clone(),
            leaderless: moment(status.leaderless_since).map(|since| ago(now, since)),
            warnings: Vec::new(),
        };
        view.warnings = view.collect_warnings(status, by_leader, now);
        view
    }

    fn traffic(&self) -> String {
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
        let mut warnings = Vec::new();
        let voters: Vec<_> = self.controllers.iter().filter(|controller| controller.role == "voter").collect();
        let gone = voters.iter().filter(|controller| by_leader && !controller.reachable).count();
        let spare = voters.len().saturating_sub(1) / 2;
        if self.leader.is_none() && !voters.is_empty() {
            warnings.push(format!(
                "there is no leader: nothing can be changed until {} of the {} voters are up and reach each other. If too many \
                 are permanently lost, run `rctl cluster recover` on the host of a surviving one",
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
        } else if gone > 0 && gone >= spare {
            warnings.push(format!(
                "{gone} of {} voters cannot be reached: if another is lost, the cluster loses quorum",
                voters.len()
            ));
        }
        let releases: std::collections::BTreeSet<_> = self
            .controllers
            .iter()
            .map(|controller| &controller.release)
            .filter(|release| !release.is_empty())
            .collect();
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

/// The warnings of Ready nodes, one line each. Nodes with the same warning share its line.
pub fn node_warnings(nodes: &[Node]) -> String {
    let mut by_warning: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state == NodeState::Ready) {
        for warning in &node.description.warnings {
            by_warning.entry(warning).or_default().push(node.id.as_str());
        }
    }
    let mut out = String::new();
    for (warning, names) in by_warning {
        let more = if names.len() > NAMED { format!(" and {} more", names.len() - NAMED) } else { String::new() };
        let named = names[..names.len().min(NAMED)].join(", ");
        let _ = writeln!(out, "{BUSY}warning:{BUSY:#} {named}{more}: {}", clean(warning));
    }
    out
}

/// The warning while the brake (rescheduling pause) is on: since when, for which nodes, and how it is released.
pub fn brake_warning(brake: &wire::Brake, now: Timestamp) -> String {
    let until = brake
        .until
        .map(|until| format!(", or until the brake expires in {}", HumanDuration(Timestamp(until).since(now))));
    format!(
        "the brake has been on for {}: {} went Down at once ({}). Their tasks are not rescheduled until they return, or until `rctl \
         cluster release`{}",
        ago(now, Timestamp(brake.since)),
        if brake.nodes.len() == 1 { "one node".to_owned() } else { format!("{} nodes", brake.nodes.len()) },
        brake.nodes.join(", "),
        until.unwrap_or_default(),
    )
}

pub fn status(view: &ClusterView, wide: bool) -> String {
    let mut out = String::new();
    let mut line = |key: &str, value: String| {
        let _ = writeln!(out, "{:<11}{}", format!("{key}:"), clean(&value));
    };
    line("Cluster", view.cluster.clone().unwrap_or_else(|| "none yet: `rctl cluster init` starts one".to_owned()));
    line(
        "Leader",
        match &view.leader {
            Some(leader) => format!("{leader} (term {})", view.term),
            None => match &view.leaderless {
                Some(age) => format!("none for {age} (term {})", view.term),
                None => format!("none (term {})", view.term),
            },
        },
    );
    line("Traffic", view.traffic());
    line("Log", format!("{} committed, state version {}", view.commit, view.version));
    if wide {
        line("Settings", view.settings.pairs().join(" "));
        for authority in &view.authorities {
            line("Authority", authority.clone());
        }
        line("Answered by", view.answered_by.clone());
    }
    out.push('\n');
    out.push_str(&controllers(view, wide).render());
    for warning in &view.warnings {
        let _ = write!(out, "\n{BUSY}warning:{BUSY:#} {}\n", clean(warning));
    }
    out
}

fn controllers(view: &ClusterView, wide: bool) -> Table {
    let mut table = match wide {
        true => Table::new(["CONTROLLER", "ID", "ROLE", "STATE", "LAG", "HEARD", "RELEASE", "PROTOCOL", "ADDRESS"]),
        false => Table::new(["CONTROLLER", "ROLE", "STATE", "LAG", "RELEASE", "ADDRESS"]),
    };
    for controller in &view.controllers {
        let mut cells = vec![Cell::from(controller.name.clone())];
        if wide {
            cells.push(controller.id.clone().into());
        }
        cells.push(controller.role.into());
        cells.push(controller.state.cell());
        cells.push(controller.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()).into());
        if wide {
            cells.push(controller.heard.clone().into());
        }
        cells.push(controller.release.clone().into());
        if wide {
            cells.push(controller.protocol.to_string().into());
        }
        cells.push(controller.address.clone().into());
        table.row(cells);
    }
    table
}

pub fn settings(settings: &wire::ClusterSettings) -> String {
    SettingsView::new(settings).pairs().map(|pair| pair + "\n").concat()
}

#[cfg(test)]
mod tests {
    use wire::controller::Role;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000_000);

    fn controller(id: u64, role: Role) -> wire::Controller {
        let release = "0.1.0".to_owned();
        wire::Controller {
            id,
            name: format!("h{id}"),
            role: role.into(),
            release,
            reachable: true,
            matched: 7,
            ..Default::default()
        }
    }

    /// A cluster of three voters and a spare.
    fn four() -> wire::ClusterStatus {
        let mut controllers: Vec<_> = (1..4).map(|id| controller(id, Role::Voter)).collect();
        controllers.push(controller(4, Role::Spare));
        wire::ClusterStatus { leader: 1, answered_by: 1, commit: 9, controllers, ..Default::default() }
    }

    fn shown(status: &wire::ClusterStatus) -> String {
        anstream::adapter::strip_str(&super::status(&ClusterView::new(status, NOW), false)).to_string()
    }

    /// The columns CONTROLLER, STATE and LAG.
    fn rows(status: &wire::ClusterStatus) -> Vec<String> {
        let shown = shown(status);
        let rows = shown.lines().filter(|line| line.starts_with('h'));
        let cells = rows.map(|row| row.split_whitespace().collect::<Vec<_>>());
        cells.map(|cells| [cells[0], cells[2], cells[3]].join(" ")).collect()
    }

    #[test]
    fn without_a_leader_it_shows_the_duration_and_the_reachable_controllers() {
        let mut status = four();
        (status.leader, status.leaderless_since) = (0, NOW.0 - 252_000_000);
        for (controller, answers) in status.controllers[1..].iter_mut().zip([Some(false), None, Some(true)]) {
            (controller.reachable, controller.answers) = (false, answers);
        }
        assert_eq!(rows(&status), ["h1 up -", "h2 unreachable -", "h3 unknown -", "h4 up -"]);
        let shown = shown(&status);
        assert!(shown.contains("Leader:    none for 4m12s (term 0)"), "{shown}");
        assert!(
            shown.contains("until 2 of the 3 voters are up") && shown.contains("`rctl cluster recover`"),
            "{shown}"
        );
    }

    #[test]
    fn lag_is_unknown_until_a_follower_has_acknowledged() {
        let mut status = four();
        status.controllers[1].matched = 0;
        status.controllers.push(wire::Controller { matched: 0, ..controller(5, Role::Learner) });
        assert_eq!(rows(&status), ["h1 leads 0", "h2 follows -", "h3 follows 2", "h4 follows 2", "h5 follows -"]);
    }

    #[test]
    fn too_few_votes_are_warned_of() {
        let mut status = four();
        assert!(!shown(&status).contains("warning"), "{}", shown(&status));
        status.controllers[2].set_role(Role::Spare);
        assert!(shown(&status).contains("only 2 of 4 controllers vote: if one of them is lost"), "{}", shown(&status));
        status.controllers[1].set_role(Role::Spare);
        assert!(shown(&status).contains("only 1 of 4 controllers votes: if it is lost"), "{}", shown(&status));
    }

    #[test]
    fn a_rotation_names_those_it_waits_for() {
        let mut status = four();
        status.authorities = vec!["aa".to_owned(), "bb".to_owned()];
        status.yet_to_renew = vec!["node h4".to_owned(), "user vic".to_owned()];
        let text = shown(&status);
        assert!(
            text.contains("until these have renewed: node h4, user vic. Users renew with `rctl context set"),
            "{text}"
        );
        let json = serde_json::to_value(ClusterView::new(&status, NOW)).expect("plain data");
        assert_eq!(json["yet_to_renew"], serde_json::json!(["node h4", "user vic"]));
    }
}
