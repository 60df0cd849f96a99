//! The checks that need no container. Does no I/O.

use std::{collections::BTreeMap, time::Duration};

use roster_model::{
    node::{Availability, Node, NodeState},
    release::Release,
    units::{Bytes, HumanDuration},
};
use roster_proto::{
    RECONNECT_ADVICE,
    wire::{self, examination},
};
use roster_views::{
    check::{Check, Finding},
    cluster::{TWO_VOTERS, TWO_VOTERS_FIX},
    node::{certificate_expiry, last_address},
};

/// Logs and events of different hosts are merged by their times, and certificates are checked against them.
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(1);
/// Every change waits for such a write. A leader that waits for several in a row can lose an election.
const MAX_SYNC_LATENCY: Duration = Duration::from_millis(100);

pub(super) struct Reports {
    pub(super) status: wire::ClusterStatus,
    pub(super) nodes: Vec<Node>,
    pub(super) connections: BTreeMap<String, wire::NodeConnection>,
    pub(super) examined: wire::ExamineResponse,
}

/// A node on which containers can be started.
#[derive(Clone, Copy)]
pub(super) struct Host<'a> {
    pub(super) node: &'a Node,
    pub(super) state: &'a wire::HostState,
}

impl<'a> Host<'a> {
    pub(super) fn name(self) -> &'a str {
        self.node.id.as_str()
    }
}

impl Reports {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = [self.daemons(), self.voters(), self.versions(), self.clocks(), self.encryption()].concat();
        for (host, examination) in &self.examined.controllers {
            let Some(state) = state(examination) else { continue };
            findings.push(disk_space(host, state, "free space there"));
            findings.push(disk_sync(host, state));
        }
        for Host { node, state } in self.responding() {
            let host = node.id.as_str();
            let fix = format!("free space there, or: rctl image prune -a --node {host}");
            findings.push(match node.disk_pressure() {
                Some(cause) => Check::DiskSpace.failed(
                    host,
                    cause,
                    on(host, &format!("df -h {0}; df -i {0}; {fix}", state.data_dir)),
                ),
                None => disk_space(host, state, &fix),
            });
            let warning = |it: &wire::FirewallWarning| Check::Firewall.failed(host, &it.cause, on(host, &it.remedy));
            findings.extend(state.firewall.iter().map(warning));
            findings.extend(state.firewall.is_empty().then(|| Check::Firewall.passed(host, "")));
            findings.extend(self.explain_unusable(node));
        }
        findings
    }

    pub(super) fn usable(&self) -> Vec<Host<'_>> {
        self.responding().filter(|host| self.explain_unusable(host.node).is_none()).collect()
    }

    /// Why the check's containers cannot start on the node. Their spec is new, so the cluster refuses it while a
    /// controller is older, and an older agent does not get it.
    fn explain_unusable(&self, node: &Node) -> Option<Finding> {
        let host = node.id.as_str();
        let controllers = &self.status.controllers;
        let required = controllers.iter().map(|it| Release::of(&it.release)).fold(Release::current(), Ord::max);
        if let Some(older) = controllers.iter().find(|it| Release::of(&it.release) < required) {
            // A warning, because `versions` passes if only rctl is newer.
            let cause = format!("containers are not checked while controller {} runs {}", older.name, older.release);
            return Some(Check::Container.warning(host, cause, "rctl cluster upgrade"));
        }
        let reason = if Release::of(&node.description.agent_version) < required {
            "it gets no new containers until it is upgraded".to_owned()
        } else if node.current_availability() != Availability::Active {
            format!("it accepts no containers; `rctl node activate {host}` changes that")
        } else {
            node.disk_pressure()?.to_owned()
        };
        Some(Check::Container.skipped(host, reason))
    }

    pub(super) fn overlay_port(&self) -> u32 {
        self.status.settings.as_ref().map_or(0, |settings| settings.overlay_port)
    }

    pub(super) fn responding(&self) -> impl Iterator<Item = Host<'_>> {
        let ready = self.nodes.iter().filter(|node| node.state == NodeState::Ready);
        ready.filter_map(|node| Some(Host { node, state: state(self.examined.nodes.get(node.id.as_str())?)? }))
    }

    fn daemons(&self) -> Vec<Finding> {
        let controllers = self.examined.controllers.iter().map(|(host, examination)| {
            // One late heartbeat does not fail a controller that has just responded and has the whole log.
            let is_only_late = |it: &wire::Controller| {
                !it.reachable && state(examination).is_some() && it.matched >= self.status.commit
            };
            let applies = |it: &&wire::Controller| it.name == *host && !is_only_late(it);
            let problem = self.status.controllers.iter().find(applies).and_then(controller_problem);
            problem.unwrap_or_else(|| self.response(host, "controller", examination))
        });
        controllers.chain(self.nodes.iter().map(|node| self.agent(node))).collect()
    }

    fn voters(&self) -> Vec<Finding> {
        let voters = self.status.controllers.iter().filter(|it| it.role() == wire::controller::Role::Voter);
        let warnings: Vec<_> = voters.map(|it| Check::Daemons.warning(&it.name, TWO_VOTERS, TWO_VOTERS_FIX)).collect();
        if warnings.len() == 2 { warnings } else { Vec::new() }
    }

    fn agent(&self, node: &Node) -> Finding {
        let host = node.id.as_str();
        let connection = self.connections.get(host);
        let mut finding = match (self.examined.nodes.get(host), connection.and_then(|it| it.refusal.as_ref())) {
            (Some(examination), _) => self.response(host, "agent", examination),
            (None, Some(reason)) => Check::Daemons.failed(host, "the node is Down: it was refused", reason),
            (None, None) => Check::Daemons.failed(
                host,
                format!("the node is Down: its agent has not connected (last address: {})", last_address(node)),
                format!("{}. Or {RECONNECT_ADVICE}", restart(host, "agent")),
            ),
        };
        if let Some(expiry) = certificate_expiry(connection) {
            let separator = if finding.detail.is_empty() { "" } else { "; " };
            finding.detail = format!("{}{separator}node certificate expiry: {expiry}", finding.detail);
        }
        finding
    }

    fn response(&self, host: &str, daemon: &str, examination: &wire::Examination) -> Finding {
        let why = match &examination.result {
            Some(examination::Result::State(_)) => return Check::Daemons.passed(host, ""),
            Some(examination::Result::Failure(why)) => why.as_str(),
            None => "its response is empty",
        };
        let fix = match self.releases().any(|(its, release)| its == host && release != self.newest_release()) {
            true => "rctl cluster upgrade".to_owned(),
            false => restart(host, daemon),
        };
        Check::Daemons.failed(host, format!("the {daemon} does not report: {why}"), fix)
    }

    /// Each daemon's host and release.
    fn releases(&self) -> impl Iterator<Item = (&str, &str)> {
        let controllers = self.status.controllers.iter().map(|it| (it.name.as_str(), it.release.as_str()));
        controllers.chain(self.nodes.iter().map(|it| (it.id.as_str(), it.description.agent_version.as_str())))
    }

    fn newest_release(&self) -> &str {
        self.releases().map(|(_, release)| release).max_by_key(|release| numbers(release)).unwrap_or_default()
    }

    fn versions(&self) -> Vec<Finding> {
        let (newest, mut oldest) = (self.newest_release(), BTreeMap::new());
        for (host, release) in self.releases() {
            let known = oldest.entry(host).or_insert(release);
            *known = std::cmp::min_by_key(*known, release, |release| numbers(release));
        }
        let finding = |(host, release): (&str, &str)| match release == newest {
            true => Check::Versions.passed(host, release),
            false => {
                Check::Versions.failed(host, format!("it runs {release}, others run {newest}"), "rctl cluster upgrade")
            }
        };
        oldest.into_iter().map(finding).collect()
    }

    /// Compares with the median instead of the leader, whose clock may be the wrong one.
    fn clocks(&self) -> Vec<Finding> {
        let all = self.examined.controllers.iter().chain(&self.examined.nodes);
        let clocks: BTreeMap<&String, Clock> = all.filter_map(|(host, it)| Some((host, Clock::of(it)?))).collect();
        let mut offsets: Vec<i128> = clocks.values().map(|clock| clock.offset).collect();
        offsets.sort_unstable();
        let middle = offsets.iter().skip(offsets.len().saturating_sub(1) / 2).take(2 - offsets.len() % 2);
        let median = middle.min_by_key(|offset| offset.abs()).copied().unwrap_or_default();
        let finding = |(host, clock): (&String, Clock)| {
            let offset = clock.offset - median;
            let direction = if offset < 0 { "behind" } else { "ahead of" };
            let amount = HumanDuration(Duration::from_micros(u64::try_from(offset.abs()).unwrap_or(u64::MAX)));
            let detail = format!("its clock is {amount} {direction} the median of all hosts");
            match offset.abs() - clock.uncertainty > MAX_CLOCK_OFFSET.as_micros().cast_signed() {
                true => Check::Clock.failed(host, detail, on(host, "apt install chrony, or timedatectl set-ntp true")),
                false => Check::Clock.passed(host, detail),
            }
        };
        clocks.into_iter().map(finding).collect()
    }

    fn encryption(&self) -> Vec<Finding> {
        let wire::ClusterStatus { settings, overlay_encrypted, without_encryption, .. } = &self.status;
        let finding = |node: &Node| match node.id.as_str() {
            host if self.nodes.len() == 1 => Check::Encryption.skipped(host, "there is no other host"),
            host if settings.as_ref().is_some_and(|it| it.overlay_encryption == Some(false)) => {
                Check::Encryption.skipped(host, "it is off; `rctl cluster set overlay-encryption=on` changes that")
            }
            host if *overlay_encrypted => Check::Encryption.passed(host, "WireGuard"),
            host if without_encryption.iter().any(|it| it == host) => Check::Encryption.failed(
                host,
                "the kernel lacks WireGuard or IPv6, so no traffic between containers is encrypted",
                "install the distribution's kernel and boot it without ipv6.disable=1, or accept this with: rctl \
                 cluster set overlay-encryption=off",
            ),
            host => Check::Encryption.skipped(host, "other hosts cannot encrypt"),
        };
        self.nodes.iter().map(finding).collect()
    }
}

/// A host's clock relative to the leader's, computed as in NTP. Microseconds.
#[derive(Clone, Copy)]
struct Clock {
    offset: i128,
    uncertainty: i128,
}

impl Clock {
    fn of(examination: &wire::Examination) -> Option<Self> {
        let state = state(examination)?;
        let there = i128::from(state.began) - i128::from(examination.sent);
        let back = i128::from(examination.received) - i128::from(state.ended);
        Some(Self { offset: (there - back) / 2, uncertainty: (there + back).abs() / 2 })
    }
}

fn state(examination: &wire::Examination) -> Option<&wire::HostState> {
    match examination.result.as_ref()? {
        examination::Result::State(state) => Some(state),
        examination::Result::Failure(_) => None,
    }
}

fn numbers(release: &str) -> Vec<u64> {
    release.split('.').map_while(|part| part.parse().ok()).collect()
}

/// A fix that is a command for root on the host.
pub(super) fn on(host: &str, command: &str) -> String {
    format!("on {host}: {command}")
}

fn restart(host: &str, daemon: &str) -> String {
    on(host, &format!("systemctl restart roster-{daemon}; journalctl -e -u roster-{daemon}"))
}

pub(super) fn controller_problem(controller: &wire::Controller) -> Option<Finding> {
    let wire::Controller { name, problem, .. } = controller;
    (!problem.is_empty()).then(|| Check::Daemons.failed(name, "the controller is unreachable or unhealthy", problem))
}

fn disk_space(host: &str, state: &wire::HostState, fix: &str) -> Finding {
    let detail = format!("{} free for {}", Bytes(state.disk_free), state.data_dir);
    match state.disk_free >= state.disk_reserve {
        true => Check::DiskSpace.passed(host, detail),
        false => {
            let cause = format!("only {detail}; at least {} should be", Bytes(state.disk_reserve));
            Check::DiskSpace.failed(host, cause, on(host, &format!("df -h {}; {fix}", state.data_dir)))
        }
    }
}

fn disk_sync(host: &str, state: &wire::HostState) -> Finding {
    let Some(latency) = state.sync_latency.map(Duration::from_micros) else {
        return Check::DiskSync.skipped(host, "the disk is nearly full");
    };
    let detail = format!("a synced write to {} takes {:.1} ms", state.data_dir, latency.as_secs_f64() * 1000.0);
    match latency <= MAX_SYNC_LATENCY {
        true => Check::DiskSync.passed(host, detail),
        false => Check::DiskSync.failed(
            host,
            format!("{detail}; more than {} slows changes and causes elections", HumanDuration(MAX_SYNC_LATENCY)),
            format!("move that directory to a faster disk, or: rctl cluster demote {host}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use roster_views::{
        check::{Report, Status},
        cluster::ClusterView,
    };

    use super::*;

    /// The hosts whose clock fails, given each one's offset from the leader and its round trip, in seconds.
    fn blamed(clocks: &[(i64, u64)]) -> Vec<String> {
        let examination = |(offset, round_trip): (i64, u64)| {
            let (sent, received) = (1 << 50, (1 << 50) + round_trip * 1_000_000);
            let began = received.saturating_add_signed(offset * 1_000_000);
            let state = wire::HostState { began, ended: began, ..Default::default() };
            wire::Examination { result: Some(examination::Result::State(state)), sent, received }
        };
        let nodes =
            clocks.iter().enumerate().map(|(index, clock)| (format!("h{index}"), examination(*clock))).collect();
        let examined = wire::ExamineResponse { nodes, ..Default::default() };
        let findings =
            Reports { status: Default::default(), nodes: Vec::new(), connections: BTreeMap::new(), examined }.clocks();
        findings.into_iter().filter(|it| it.status == Status::Failed).map(|it| it.host).collect()
    }

    #[test]
    fn the_clock_that_differs_from_most_is_blamed() {
        assert_eq!(blamed(&[(0, 0), (0, 0), (-5, 0)]), ["h2"]);
        assert_eq!(blamed(&[(0, 0), (60, 0), (60, 0)]), ["h0"]);
        assert_eq!(blamed(&[(0, 0), (-60, 0)]), ["h1"]);
        assert_eq!(blamed(&[(0, 0), (60, 0)]), ["h1"]);
        assert_eq!(blamed(&[]), [""; 0]);
    }

    #[test]
    fn a_refused_node_and_an_unhealthy_controller_fail_with_their_reasons() {
        let controller = wire::Controller {
            name: "h1".into(),
            reachable: true,
            problem: "its history differs".into(),
            ..Default::default()
        };
        let responded =
            wire::Examination { result: Some(examination::Result::State(Default::default())), sent: 0, received: 0 };
        let connection = wire::NodeConnection { refusal: Some("join again".into()), certificate_expires: Some(1) };
        let reports = Reports {
            status: wire::ClusterStatus { controllers: vec![controller], ..Default::default() },
            nodes: vec![crate::render::tests::problems::down_node(2)],
            connections: [("h2".to_owned(), connection)].into(),
            examined: wire::ExamineResponse {
                controllers: [("h1".to_owned(), responded)].into(),
                ..Default::default()
            },
        };
        let findings = reports.daemons();
        let fixes: Vec<_> = findings.iter().map(|it| (it.status, it.fix.as_deref())).collect();
        assert_eq!(fixes, [(Status::Failed, Some("its history differs")), (Status::Failed, Some("join again"))]);
        assert!(findings[1].detail.contains("refused; node certificate expiry: 1970-01-01"), "{findings:?}");
    }

    #[test]
    fn only_two_voters_get_a_warning_and_the_check_still_passes() {
        let voter = wire::Controller { id: 1, role: wire::controller::Role::Voter.into(), ..Default::default() };
        for count in 1..=3 {
            let status =
                wire::ClusterStatus { leader: 1, controllers: vec![voter.clone(); count], ..Default::default() };
            let in_status = ClusterView::new(&status, Default::default()).warnings.concat();
            let reports =
                Reports { status, nodes: Vec::new(), connections: BTreeMap::new(), examined: Default::default() };
            let report = Report::new(reports.findings());
            assert!(report.passed, "{report:?}");
            for text in [in_status, crate::render::check::report(&report, false)] {
                assert_eq!(text.contains("tolerate no failure"), count == 2, "{text}");
            }
        }
    }

    #[test]
    fn a_slow_response_is_no_clock_offset() {
        assert_eq!(blamed(&[(0, 0), (0, 0), (0, 8)]), [""; 0]);
    }
}
