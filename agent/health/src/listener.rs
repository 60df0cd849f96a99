//! Decides from a container's listening sockets whether it is up. A replica is up once it listens where its predecessor
//! did or, on a first start without a probe, on one of its ports.
//!
//! The agent reads the container's sockets instead of connecting, which some servers would log or count as an error.
//!
//! Terms:
//! - The *predecessor* is the last task that was up in the replica's place.
//! - The *declared* ports are the container ports that the service publishes or exposes, or names in a route.
//! - The *image ports* are those of the image's `EXPOSE`.
//! - The *route port* is the port to which an `x-route` without `port` leads. It is detected from the sockets.
//! - The *allowance* extends the timeout for a program that may be starting slowly: see `StartAllowance`.
//! - A container's *age* is the time since its start. The wait begins later, when its probes have passed.
//!
//! For example, an update replaces a container that listened on its declared port 80. The timeout is 30 s, and the
//! service has no writable data. The new container is `Waiting`, and becomes `Listening` when it opens port 80. If it
//! opens no port, it may still be starting, and is `Failed` only after 300 s. If it opens port 3000 instead, after
//! 46 s, it is `Failed` 30 s later. Outside an update, a missing port makes it `Overdue`, which counts as up.
//!
//! The sockets are read for some time after the container is up, to record the ports that its replacement must open.

use std::{collections::BTreeSet, time::Duration};

use roster_model::{
    assignment::{Assignment, PublishedPort},
    cause::Cause,
    collect::CollectBTree,
    listeners::{AwaitedListeners, LISTEN_TIMEOUT, Listeners, may_speak_http},
    spec::{ExposedPort, Protocol, RestartCondition},
};

use super::allowance::{FIRST_EPHEMERAL_PORT, StartAllowance};

/// How long a wait is not reported. Most programs listen within this time, so their start takes one report, not two.
pub const REPORT_DELAY: Duration = Duration::from_millis(100);
/// A port that a running program opens later than this, such as a debugger's, is not expected of its replacement.
const OBSERVATION_TIME: Duration = Duration::from_secs(300);
/// A program that has opened its declared ports is observed for this long, because it may open others just after them.
const MIN_OBSERVATION_TIME: Duration = Duration::from_secs(5);
/// Limits the size of a report. With this many ports, a route must name one anyway.
const MAX_REPORTED_PORTS: usize = 16;

/// How far the wait for a container's listening sockets has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerState {
    /// The wait has only just begun, and has not been reported yet.
    #[default]
    Unreported,
    /// The container lacks some awaited ports, and the timeout has not passed.
    Waiting,
    /// The timeout has passed. The replica fails its update, but is up as soon as it listens.
    Failed,
    /// The timeout has passed, and the replica counts as up, with a warning.
    Overdue,
    /// The container has opened the awaited ports. It stays in this state even if it closes them.
    Listening,
}

/// What is known of a container's sockets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    pub state: ListenerState,
    /// Tells users which ports are missing.
    pub cause: Option<Cause>,
    /// The ports that are reported to the leader. Set once the replica is up.
    pub listeners: Option<Listeners>,
    /// The sockets need not be read again.
    pub is_final: bool,
    /// The container is not up, but listens on some of the awaited ports, and the others are late.
    pub has_some_ports: bool,
    /// The time into the wait from which the container has listened, although on other ports than the awaited ones.
    pub other_ports_since: Option<Duration>,
}

/// The ports on which a container must listen to be up.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RequiredPorts {
    Nothing,
    AnyPort,
    /// Any ports, as long as it is clear to which of them a route leads.
    RoutePort,
    OneOf(BTreeSet<ExposedPort>),
    AllOf(BTreeSet<ExposedPort>),
}

/// The wait for one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The ports that the wait is for. Their absence fails an update only if `Wait::is_required` is true.
    required: RequiredPorts,
    /// How long the wait lasts, unless `allowance` extends it.
    timeout: Duration,
    /// Where the container's predecessor listened, according to the assignment.
    predecessor: Option<AwaitedListeners>,
    /// The container's published and exposed ports.
    declared: BTreeSet<ExposedPort>,
    /// The container's published ports, or else its exposed ones. The service is reported as unreachable until one is
    /// open.
    client_ports: BTreeSet<ExposedPort>,
    /// The ports of the image's `EXPOSE` that are not in `declared`.
    image_ports: BTreeSet<ExposedPort>,
    /// The ports of `EXPOSE` that the predecessor opened. They are waited for, but their absence fails nothing.
    optional: BTreeSet<ExposedPort>,
    /// A route of the service names no port, so the container's undeclared TCP ports are reported too.
    detects_route_port: bool,
    /// Extends `timeout`. Set only for a container of an update that is expected to listen.
    allowance: Option<StartAllowance>,
    /// The container may be a job that runs to completion, unless a listening socket shows that it is a server.
    may_be_job: bool,
    /// The agent has observed the container since its start.
    has_observed_start: bool,
    /// The container's age when the wait began, which is after its probes have passed.
    began_at: Duration,
}

impl ListenerState {
    pub fn is_up(self) -> bool {
        matches!(self, Self::Overdue | Self::Listening)
    }
}

impl RequiredPorts {
    /// Chooses the ports to wait for. `first_ports`: see [`Wait::new`].
    fn new(assignment: &Assignment, first_ports: Option<BTreeSet<u16>>, has_observed_start: bool) -> Self {
        // A container that an earlier agent started may already be serving. It stays up without a wait, unless its
        // update requires ports.
        if !has_observed_start && !is_required(assignment) {
            return Self::Nothing;
        }
        let predecessor = assignment.awaited_listeners.as_ref();
        if let Some(predecessor) = predecessor.filter(|predecessor| !predecessor.ports.is_empty()) {
            return Self::AllOf(predecessor.ports.clone());
        }
        if assignment.detects_route_port && is_required(assignment) {
            return Self::RoutePort;
        }
        // In the remaining cases, a probe is enough to show that the container is up.
        let Some(first_ports) = first_ports else { return Self::Nothing };
        match predecessor {
            Some(predecessor) if predecessor.any => Self::AnyPort,
            None if !first_ports.is_empty() => {
                let udp_ports = declared_ports(assignment).into_iter().filter(is_udp);
                Self::OneOf(udp_ports.chain(first_ports.into_iter().map(tcp)).collect_set())
            }
            _ if assignment.detects_route_port => Self::AnyPort,
            _ => Self::Nothing,
        }
    }
}

impl Wait {
    /// The wait for a container that this agent has started. `image_ports`: those of its image's `EXPOSE`.
    pub fn after_probes(
        assignment: &Assignment,
        image_ports: &BTreeSet<u16>,
        allowance: StartAllowance,
        has_probe: bool,
        age: Duration,
    ) -> Self {
        let first_ports = (!has_probe).then(|| expected_ports(assignment, image_ports));
        Self::new(assignment, image_ports, allowance, first_ports, true, age)
    }

    /// The wait for a container that an earlier agent has started.
    pub fn after_adoption(assignment: &Assignment, allowance: StartAllowance, age: Duration) -> Self {
        Self::new(assignment, &BTreeSet::new(), allowance, None, false, age)
    }

    /// `first_ports` are the ports of which a container without a predecessor must open one: see [`expected_ports`].
    /// They are `None` if the container has a probe, or if an earlier agent has started it.
    fn new(
        assignment: &Assignment,
        image_ports: &BTreeSet<u16>,
        allowance: StartAllowance,
        first_ports: Option<BTreeSet<u16>>,
        has_observed_start: bool,
        began_at: Duration,
    ) -> Self {
        let predecessor = assignment.awaited_listeners.as_ref();
        let declared = declared_ports(assignment);
        let published = assignment.ports.iter().map(PublishedPort::container_port).collect_set();
        let image_ports = image_ports.iter().copied().map(tcp).collect_set();
        // Only a predecessor that ran the same command shows which ports the new container is going to open.
        let comparable = predecessor.filter(|predecessor| predecessor.has_same_command && has_observed_start);
        let is_update = assignment.update_retries.is_some();
        let is_expected_to_listen = is_required(assignment) || is_update && comparable.is_some();
        Self {
            required: RequiredPorts::new(assignment, first_ports, has_observed_start),
            timeout: predecessor.map_or(LISTEN_TIMEOUT, |predecessor| predecessor.timeout),
            predecessor: predecessor.cloned(),
            optional: comparable.map(|predecessor| &predecessor.image_ports & &image_ports).unwrap_or_default(),
            image_ports: &image_ports - &declared,
            client_ports: if published.is_empty() { declared.clone() } else { published },
            declared,
            detects_route_port: assignment.detects_route_port,
            allowance: is_expected_to_listen.then_some(allowance),
            may_be_job: may_be_job(assignment),
            has_observed_start,
            began_at,
        }
    }

    /// Whether the assignment now awaits other listeners than this wait does, as when the Compose file drops a port.
    pub fn is_outdated(&self, assignment: &Assignment) -> bool {
        self.predecessor != assignment.awaited_listeners
    }

    /// Adopts the ports that the service has got since the wait began. Returns whether the sockets must be read again.
    pub fn follow_ports(&mut self, assignment: &Assignment, is_up: bool) -> bool {
        let declared = &self.declared | &declared_ports(assignment);
        let has_new_route = assignment.detects_route_port && !self.detects_route_port;
        if declared == self.declared && !has_new_route {
            return false;
        }
        self.declared = declared;
        self.detects_route_port |= assignment.detects_route_port;
        if is_up {
            // The time at which the new ports were opened is unknown.
            self.has_observed_start = false;
        }
        true
    }

    /// Whether UDP sockets must be read too. Only declared UDP ports count as listeners.
    pub fn needs_udp(&self) -> bool {
        self.declared.iter().any(is_udp)
    }

    /// Whether the next observation depends on the ports on localhost.
    pub fn needs_bound_ports(&self, current: &Observation, sockets: &BTreeSet<ExposedPort>) -> bool {
        let is_waiting = matches!(current.state, ListenerState::Waiting | ListenerState::Failed);
        !sockets.is_empty() || is_waiting && self.allowance.is_some()
    }

    /// The time until the sockets are read again. It grows during the wait, so that a fast start is noticed at once and
    /// a slow one needs few reads. For a `Waiting` container it is a tenth of the time waited, between 1 ms and 100 ms.
    /// After 30 s it grows again, and reaches 1 s after 300 s.
    pub fn pause(&self, current: &Observation, age: Duration) -> Duration {
        let waited = age.saturating_sub(self.began_at);
        match current.state {
            ListenerState::Unreported | ListenerState::Waiting => {
                (waited / 10).clamp(Duration::from_millis(1), REPORT_DELAY).max(waited / 300)
            }
            ListenerState::Failed => Duration::from_secs(1),
            ListenerState::Listening if self.has_declared_ports(current.listeners.as_ref()) => MIN_OBSERVATION_TIME,
            ListenerState::Overdue | ListenerState::Listening => (waited / 4).clamp(REPORT_DELAY, LISTEN_TIMEOUT),
        }
    }

    /// Returns the observation that follows `current`. `sockets` are reachable from outside, while `bound` includes the
    /// TCP ports on localhost.
    pub fn observe(
        &self,
        current: &Observation,
        sockets: &BTreeSet<ExposedPort>,
        bound: &BTreeSet<u16>,
        age: Duration,
    ) -> Observation {
        let listeners = self.classify_sockets(sockets, bound);
        let is_met = self.has_required_ports(&listeners, sockets);
        let waited = age.saturating_sub(self.began_at);
        // A program that has opened its ports, but not the awaited ones, is no longer starting. Its timeout counts from
        // the moment at which it opened them.
        let has_opened_ports = self.allowance.as_ref().is_some_and(|allowance| !allowance.lacks_ports(bound));
        let other_ports_since = has_opened_ports.then(|| current.other_ports_since.unwrap_or(waited));
        let limit = match &self.allowance {
            Some(allowance) if !is_met => {
                // While the program has no ports, it gets the longest extension that the allowance has.
                let time_without_ports = other_ports_since.unwrap_or(Duration::MAX);
                allowance.duration(self.timeout, time_without_ports)
            }
            _ => self.timeout,
        };
        let state = match current.state {
            ListenerState::Listening => ListenerState::Listening,
            _ if is_met && self.optional.is_subset(sockets) => ListenerState::Listening,
            ListenerState::Overdue => ListenerState::Overdue,
            _ if waited < REPORT_DELAY => ListenerState::Unreported,
            _ if waited < limit => ListenerState::Waiting,
            _ if !is_met && self.is_required() => ListenerState::Failed,
            _ => ListenerState::Overdue,
        };
        let cause = self.cause(state, is_met, sockets, limit);
        if !state.is_up() {
            let has_a_usual_port =
                self.predecessor.as_ref().is_some_and(|predecessor| !predecessor.ports.is_disjoint(sockets));
            // The container has some ports of its predecessor, and lacks others. That is reported only after half the
            // timeout, which is longer than the predecessor took to listen. Until then, clients are better off waiting.
            let has_some_ports = has_a_usual_port && waited >= self.timeout / 2;
            return Observation { state, cause, has_some_ports, other_ports_since, ..Observation::default() };
        }
        let is_final = state == ListenerState::Listening && self.has_observed_enough(&listeners, waited);
        let is_late = current.state == ListenerState::Listening && waited > OBSERVATION_TIME;
        let listeners = match &current.listeners {
            Some(previous) if is_late && previous.any => with_late_ports(previous, &listeners),
            previous => self.merge_listeners(previous.as_ref(), listeners, age),
        };
        Observation { state, cause, listeners: Some(listeners), is_final, ..Observation::default() }
    }

    /// Sorts the container's sockets into the sets of ports that are reported to the leader.
    fn classify_sockets(&self, sockets: &BTreeSet<ExposedPort>, bound: &BTreeSet<u16>) -> Listeners {
        let ports = sockets & &self.declared;
        // Clients bind UDP ports too, so an undeclared one does not show that the program is a server.
        let any = !ports.is_empty() || !sockets.iter().all(is_udp);
        let is_fixed = |port: &u16| *port < FIRST_EPHEMERAL_PORT || self.declared.contains(&tcp(*port));
        let mut listeners = Listeners {
            ports,
            any,
            image_ports: sockets & &self.image_ports,
            bound_ports: bound.iter().copied().filter(is_fixed).collect_set(),
            ..Listeners::default()
        };
        if self.detects_route_port {
            listeners.tcp_ports = tcp_numbers(sockets).take(MAX_REPORTED_PORTS).collect_set();
        }
        listeners
    }

    fn has_required_ports(&self, listeners: &Listeners, sockets: &BTreeSet<ExposedPort>) -> bool {
        match &self.required {
            RequiredPorts::Nothing => true,
            RequiredPorts::AnyPort => listeners.any,
            RequiredPorts::RoutePort => {
                let declared = tcp_numbers(&self.declared).collect_set();
                let earlier = self.predecessor.as_ref().and_then(|predecessor| predecessor.earlier_route_port);
                listeners.open_route_port(&declared, earlier).is_some()
            }
            RequiredPorts::OneOf(ports) => !ports.is_disjoint(sockets),
            RequiredPorts::AllOf(ports) => ports.is_subset(sockets),
        }
    }

    /// Whether the sockets of a container that is up need not be read again.
    fn has_observed_enough(&self, listeners: &Listeners, waited: Duration) -> bool {
        if self.has_declared_ports(Some(listeners)) {
            return waited >= MIN_OBSERVATION_TIME;
        }
        // Two sockets are awaited without a time limit, because the leader needs to learn of them: the first client
        // port, and the first socket of a container that may be a job or whose route port must be detected.
        let lacks_client_port = !self.client_ports.is_empty() && self.client_ports.is_disjoint(&listeners.ports);
        let lacks_first_socket = !listeners.any && (self.may_be_job || self.detects_route_port);
        !lacks_client_port && !lacks_first_socket && waited >= OBSERVATION_TIME
    }

    /// The listeners to report. If the container has closed all its sockets, the previous report stays, because a
    /// program closes them before it exits. `start_time` becomes `age` whenever the declared or image ports on which it
    /// listens change.
    fn merge_listeners(&self, previous: Option<&Listeners>, mut latest: Listeners, age: Duration) -> Listeners {
        latest.bound_ports.extend(previous.iter().flat_map(|previous| &previous.bound_ports));
        latest.bound_ports = latest.bound_ports.into_iter().take(MAX_REPORTED_PORTS).collect_set();
        match previous {
            Some(previous) if !latest.any => previous.clone(),
            Some(previous) if previous.any && has_same_ports(previous, &latest) => {
                Listeners { start_time: previous.start_time, ..latest }
            }
            _ => Listeners { start_time: self.has_observed_start.then_some(age), ..latest },
        }
    }

    /// Whether the container listens on all ports that its spec and its image declare, so that no more are expected.
    fn has_declared_ports(&self, listeners: Option<&Listeners>) -> bool {
        let Some(listeners) = listeners else { return false };
        let has_all = listeners.any && listeners.ports == self.declared && listeners.image_ports == self.image_ports;
        // A program may open its other ports, such as that for metrics, before the one that the route needs.
        let declares_http = self.declared.iter().chain(&self.image_ports).any(|port| may_speak_http(port.port));
        let may_open_route_port = self.detects_route_port && !declares_http;
        has_all && !may_open_route_port
    }

    /// Whether missing ports make the container `Failed` after the timeout, rather than `Overdue`.
    fn is_required(&self) -> bool {
        self.predecessor.as_ref().is_some_and(|predecessor| predecessor.is_required)
    }

    /// The message that tells users which ports are missing. `is_met`: the container has the required ports, so only
    /// optional ones can be missing. `limit` is the timeout, including its extension by the allowance.
    fn cause(
        &self,
        state: ListenerState,
        is_met: bool,
        sockets: &BTreeSet<ExposedPort>,
        limit: Duration,
    ) -> Option<Cause> {
        let missing = match &self.required {
            RequiredPorts::RoutePort
                if !is_met && state != ListenerState::Listening && tcp_numbers(sockets).next().is_some() =>
            {
                let ports = port_list(sockets.iter().filter(|port| !is_udp(port)).take(MAX_REPORTED_PORTS), " and ");
                return Some(Cause::NotReady { reason: format!("it listens on {ports}; set `port` in `x-route`") });
            }
            RequiredPorts::AnyPort | RequiredPorts::RoutePort if !is_met => "any port".to_owned(),
            RequiredPorts::OneOf(ports) if !is_met => port_list(ports.iter(), " or "),
            RequiredPorts::AllOf(ports) if !is_met => port_list(ports.difference(sockets), " and "),
            _ => port_list(self.optional.difference(sockets), " and "),
        };
        let reason = match state {
            ListenerState::Listening => return None,
            ListenerState::Unreported | ListenerState::Waiting => format!("it does not listen on {missing} yet"),
            ListenerState::Overdue => format!(
                "it does not listen on {missing}, or only on localhost; check the port and the program's address"
            ),
            ListenerState::Failed => format!(
                "it does not listen on {missing} after {}s, or only on localhost; check the port and the program's \
                 address, or give a slow program a probe with a start_period. `rctl apply --force` accepts the \
                 closed port",
                limit.as_secs()
            ),
        };
        Some(Cause::NotReady { reason })
    }
}

fn declared_ports(assignment: &Assignment) -> BTreeSet<ExposedPort> {
    assignment.ports.iter().map(PublishedPort::container_port).chain(assignment.exposed.iter().copied()).collect_set()
}

/// Adds the declared TCP ports that the container has opened after `OBSERVATION_TIME`. They go into `tcp_ports`, not
/// `ports`, so that the leader knows that they are open, but does not expect them of a replacement.
fn with_late_ports(previous: &Listeners, latest: &Listeners) -> Listeners {
    let late_ports = &latest.ports - &previous.ports;
    let mut listeners = previous.clone();
    listeners.tcp_ports.extend(tcp_numbers(&late_ports));
    listeners
}

fn has_same_ports(one: &Listeners, other: &Listeners) -> bool {
    one.ports == other.ports && one.image_ports == other.image_ports
}

fn tcp_numbers(ports: &BTreeSet<ExposedPort>) -> impl Iterator<Item = u16> {
    ports.iter().filter(|port| !is_udp(port)).map(|port| port.port)
}

fn tcp(port: u16) -> ExposedPort {
    ExposedPort { port, protocol: Protocol::Tcp }
}

fn is_udp(port: &ExposedPort) -> bool {
    port.protocol == Protocol::Udp
}

fn port_list<'a>(ports: impl Iterator<Item = &'a ExposedPort>, separator: &str) -> String {
    let names: Vec<String> =
        ports.map(|port| if is_udp(port) { port.to_string() } else { port.port.to_string() }).collect();
    format!("port {}", names.join(separator))
}

/// Whether the replica fails its update unless it listens where its predecessor did.
pub fn is_required(assignment: &Assignment) -> bool {
    assignment.awaited_listeners.as_ref().is_some_and(|awaited| awaited.is_required)
}

/// The TCP ports of which a replica without a predecessor should listen on one. Empty if nothing is known.
pub(crate) fn expected_ports(assignment: &Assignment, image_ports: &BTreeSet<u16>) -> BTreeSet<u16> {
    // `EXPOSE` describes the image's own command, not a worker that shares a server's image.
    let runs_image_command = assignment.spec.command.is_none() && assignment.spec.entrypoint.is_none();
    match &assignment.listen_ports {
        Some(ports) if ports.is_empty() && runs_image_command => image_ports.clone(),
        ports => ports.clone().unwrap_or_default(),
    }
}

/// Whether the replica may be a job that runs to completion, because its file asks for restarts only on failure. A job
/// must not be rebalanced, and only a listening socket shows that such a replica is a server instead.
pub(crate) fn may_be_job(assignment: &Assignment) -> bool {
    let policy = assignment.restart_policy.as_ref();
    policy.is_some_and(|policy| policy.condition == RestartCondition::OnFailure && !policy.is_omitted)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roster_model::{id::Slot, spec::TaskSpec};

    use super::{
        ListenerState::{Failed, Listening, Overdue, Waiting},
        *,
    };

    fn assignment() -> Assignment {
        let spec = TaskSpec::of_image("web");
        Assignment::new("a".parse().unwrap(), "shop/web".parse().unwrap(), Slot::Replica(1), spec)
    }

    fn ports(texts: &[&str]) -> BTreeSet<ExposedPort> {
        texts.iter().flat_map(|text| ExposedPort::parse(text).unwrap()).collect()
    }

    /// A replica without a probe that exposes 80, 9100 and 53/udp. `awaited`: its predecessor's ports.
    fn wait(awaited: Option<&[&str]>, is_required: bool) -> Wait {
        let mut assignment = assignment();
        assignment.exposed = ports(&["80", "9100", "53/udp"]);
        assignment.awaited_listeners = awaited.map(|texts| AwaitedListeners {
            ports: ports(texts),
            any: true,
            timeout: LISTEN_TIMEOUT,
            is_required,
            ..AwaitedListeners::default()
        });
        Wait::new(
            &assignment,
            &BTreeSet::new(),
            StartAllowance::new(&assignment, None, false),
            Some([80, 9100].into()),
            true,
            Duration::ZERO,
        )
    }

    /// The observations of these sockets at these seconds.
    fn observe_all<const N: usize>(wait: &Wait, samples: [(u64, &[&str]); N]) -> [Observation; N] {
        let mut current = Observation::default();
        samples.map(|(seconds, sockets)| {
            let bound = ports(sockets).iter().filter(|port| !is_udp(port)).map(|port| port.port).collect();
            current = wait.observe(&current, &ports(sockets), &bound, Duration::from_secs(seconds));
            current.clone()
        })
    }

    #[test]
    fn a_first_start_is_up_with_any_of_its_ports_or_after_the_timeout() {
        let observations = observe_all(&wait(None, false), [(1, &["9000"]), (30, &["9000"]), (31, &["80"])]);
        assert_eq!(observations.each_ref().map(|observation| observation.state), [Waiting, Overdue, Listening]);
        assert!(
            observations[1]
                .cause
                .as_ref()
                .unwrap()
                .to_string()
                .starts_with("it does not listen on port 53/udp or 80 or 9100,")
        );
        assert_eq!(observe_all(&wait(None, false), [(1, &["53/udp"])])[0].state, Listening);
    }

    #[test]
    fn an_update_fails_without_each_port_of_its_predecessor_until_it_has_them() {
        let samples: [(u64, &[&str]); 3] = [(1, &["9100"]), (300, &["9100", "80/udp"]), (360, &["80", "9100"])];
        let observations = observe_all(&wait(Some(&["80", "9100"]), true), samples);
        assert_eq!(observations.each_ref().map(|observation| observation.state), [Waiting, Failed, Listening]);
        assert!(
            observations[1].cause.as_ref().unwrap().to_string().starts_with("it does not listen on port 80 after 300s")
        );
        assert_eq!(observations.map(|observation| observation.has_some_ports), [false, true, false]);
        assert_eq!(observe_all(&wait(Some(&["80", "9100"]), false), samples)[1].state, Overdue, "a restart");
    }

    #[test]
    fn an_update_fails_early_only_if_it_keeps_listening_elsewhere_and_has_no_data() {
        let mut wait = wait(Some(&["80"]), true);
        let samples: [(u64, &[&str]); 4] = [(45, &[]), (46, &["3000"]), (76, &["3000"]), (300, &["3000"])];
        assert_eq!(
            observe_all(&wait, samples).map(|observation| observation.state),
            [Waiting, Waiting, Failed, Failed]
        );
        wait.allowance = Some(StartAllowance { minimum: Duration::from_secs(300), ..StartAllowance::default() });
        assert_eq!(
            observe_all(&wait, samples).map(|observation| observation.state),
            [Waiting, Waiting, Waiting, Failed]
        );
        wait.allowance = Some(StartAllowance { doublings: 1, ..StartAllowance::default() });
        assert_eq!(
            observe_all(&wait, [(599, &[]), (600, &[])]).map(|observation| observation.state),
            [Waiting, Failed]
        );
    }

    #[test]
    fn the_same_command_waits_for_the_image_ports_of_its_predecessor_but_does_not_need_them() {
        let image = BTreeSet::from([4369, 5671, 5672]);
        let states = |has_same_command, exposed: &[&str]| {
            let awaited = AwaitedListeners {
                any: true,
                timeout: LISTEN_TIMEOUT,
                image_ports: ports(&["4369", "5672"]),
                has_same_command,
                ..AwaitedListeners::default()
            };
            let assignment = Assignment { awaited_listeners: Some(awaited), exposed: ports(exposed), ..assignment() };
            let wait = Wait::new(&assignment, &image, StartAllowance::default(), Some([].into()), true, Duration::ZERO);
            observe_all(&wait, [(1, &["4369"]), (30, &["4369"]), (31, &["4369", "5672"])])
                .map(|observation| observation.state)
        };
        assert_eq!(states(true, &[]), [Waiting, Overdue, Listening]);
        assert_eq!(states(true, &["5672"]), [Waiting, Overdue, Listening]);
        assert_eq!(states(false, &[]), [Listening; 3]);
    }

    #[test]
    fn a_replacement_without_known_ports_waits_for_any_tcp_listener() {
        let observations = observe_all(&wait(Some(&[]), false), [(1, &["40000/udp"]), (2, &["7000"])]);
        assert_eq!(observations.map(|observation| observation.state), [Waiting, Listening]);
    }

    #[test]
    fn ports_are_recorded_as_they_open_but_not_as_the_program_exits() {
        let observations = observe_all(
            &wait(None, false),
            [(1, &["80", "40000"]), (4, &["80", "9100"]), (5, &[]), (300, &["80", "9100"])],
        );
        let expected = Listeners {
            ports: ports(&["80", "9100"]),
            any: true,
            start_time: Some(Duration::from_secs(4)),
            bound_ports: [80, 9100].into(),
            ..Listeners::default()
        };
        assert_eq!(observations[0].listeners.as_ref().unwrap().ports, ports(&["80"]));
        assert!(observations[1..].iter().all(|observation| observation.listeners.as_ref() == Some(&expected)));
        assert_eq!(observations.map(|observation| observation.is_final), [false, false, false, true]);
    }

    #[test]
    fn a_first_client_port_is_reported_however_late_but_not_expected_of_a_replacement() {
        let assignment = Assignment { exposed: ports(&["80"]), ..assignment() };
        let wait = Wait::after_probes(&assignment, &BTreeSet::new(), StartAllowance::default(), true, Duration::ZERO);
        let observations = observe_all(&wait, [(1, &["9100"]), (400, &["9100"]), (900, &["9100", "80"])]);
        assert_eq!(observations.each_ref().map(|observation| observation.is_final), [false, false, true]);
        let listeners = observations[2].listeners.as_ref().unwrap();
        assert!(listeners.includes(&tcp(80)) && listeners.ports.is_empty(), "{listeners:?}");
    }

    #[test]
    fn a_route_without_a_port_needs_any_port_at_first_and_a_clear_one_in_an_update() {
        let wait = |awaited_listeners| {
            let assignment = Assignment { detects_route_port: true, awaited_listeners, ..assignment() };
            Wait::after_probes(&assignment, &BTreeSet::new(), StartAllowance::default(), false, Duration::ZERO)
        };
        let observations = observe_all(&wait(None), [(1, &[]), (2, &["9100"]), (3, &["80", "9100"])]);
        assert_eq!(
            observations.each_ref().map(|observation| (observation.state, observation.is_final)),
            [(Waiting, false), (Listening, false), (Listening, false)]
        );
        assert_eq!(observations[2].listeners.as_ref().unwrap().tcp_ports, [80, 9100].into());

        let update = AwaitedListeners { any: true, timeout: LISTEN_TIMEOUT, is_required: true, ..Default::default() };
        let observations =
            observe_all(&wait(Some(update)), [(1, &["3000", "9100"]), (40, &["3000", "9100"]), (41, &["3000"])]);
        assert_eq!(observations.each_ref().map(|observation| observation.state), [Waiting, Failed, Listening]);
        assert!(observations[1].cause.as_ref().unwrap().to_string().contains("port 3000 and 9100; set `port`"));
    }

    #[test]
    fn an_update_may_open_further_ports_beside_the_one_that_its_route_keeps() {
        let update = AwaitedListeners {
            any: true,
            timeout: LISTEN_TIMEOUT,
            is_required: true,
            earlier_route_port: Some(8000),
            ..Default::default()
        };
        let assignment = Assignment { detects_route_port: true, awaited_listeners: Some(update), ..assignment() };
        let wait = Wait::after_probes(&assignment, &BTreeSet::new(), StartAllowance::default(), false, Duration::ZERO);
        let observations = observe_all(&wait, [(1, &["3000", "9100"]), (2, &["3000", "8000", "9100"])]);
        assert_eq!(observations.map(|observation| observation.state), [Waiting, Listening]);
    }

    #[test]
    fn the_ports_of_the_image_count_only_for_its_own_command() {
        let image = BTreeSet::from([5432]);
        let mut assignment = assignment();
        assert_eq!(expected_ports(&assignment, &image), [].into());
        assignment.listen_ports = Some([80].into());
        assert_eq!(expected_ports(&assignment, &image), [80].into());
        assignment.listen_ports = Some([].into());
        assert_eq!(expected_ports(&assignment, &image), [5432].into());
        Arc::make_mut(&mut assignment.spec).command = Some(vec!["worker".to_owned()]);
        assert_eq!(expected_ports(&assignment, &image), [].into());
    }
}
