//! gRPC metadata keys and the classification of methods, shared by clients and controllers.

/// Idempotency key of a change, chosen by the client. A change that is resent with the same ID is not applied again.
pub const REQUEST_ID: &str = "roster-request-id";
/// With [`STALE`], the controller serves a read from its local state, without contacting the others.
pub const CONSISTENCY: &str = "roster-consistency";
pub const STALE: &str = "stale";
/// On a response from a controller's local state: since when it has known no leader, in microseconds since the epoch.
pub const LEADERLESS_SINCE: &str = "roster-leaderless-since";
/// The caller on whose behalf a controller forwards a request, as `role/name`. Trusted only from a controller.
pub const FORWARDED_FOR: &str = "roster-forwarded-for";
/// On an event stream: the time of the newest event that is no longer retained, in microseconds since the epoch.
pub const FORGOTTEN: &str = "roster-forgotten";
/// On an error: the leader's address, as HOST:PORT.
pub const LEADER: &str = "roster-leader";
/// Sent by an agent that looks for the leader: the leader that it lost, as HOST:PORT. The agent is not redirected there
/// until that controller is elected again.
pub const LOST: &str = "roster-lost";
/// With UNAVAILABLE: how the call may be retried, [`RETRY_SAFE`] or [`RETRY_SAME_ID`]. See also [`RETRY_ELSEWHERE`].
pub const RETRY: &str = "roster-retry";
/// Nothing was done.
pub const RETRY_SAFE: &str = "safe";
/// With FAILED_PRECONDITION: this controller cannot serve the call, but another one may.
pub const RETRY_ELSEWHERE: &str = "elsewhere";
/// The call may have taken effect: retry only with the same request ID.
pub const RETRY_SAME_ID: &str = "same-id";

/// With UNAUTHENTICATED: the certificate's holder was removed from the cluster.
pub const REMOVED: &str = "roster-removed";
/// On an error: a registry is overloaded, and may be retried after this many seconds.
pub const REGISTRY_BUSY: &str = "roster-registry-busy";

/// Backoff in seconds for a registry that was busy `times` before and asks for a delay of `asked_for`. `None`: give up.
pub fn registry_wait(times: u32, asked_for: u64) -> Option<u64> {
    const TIMES: u32 = 6;
    const LONGEST: u64 = 5 * 60;
    (times < TIMES && asked_for <= LONGEST).then(|| asked_for.max(1 << times))
}

/// Maximum length of a request ID.
pub const MAX_REQUEST_ID: usize = 64;

/// Which controller must serve a call, and whether it is safe to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any controller responds, once it has confirmed that it has all acknowledged changes.
    Read,
    /// The leader has the most complete view. Without a leader, any controller reports what it knows.
    Overview,
    /// The leader proposes it. It is applied at most once per request ID.
    Change,
    /// The leader proposes it and responds with a secret that is not stored, so a retry cannot return it again.
    Secret,
    /// The leader forwards it to agents. It is idempotent.
    Agents,
    /// The leader forwards it to agents. It must not be executed twice.
    Once,
    /// Served by the controller that received it.
    Own,
}

impl Kind {
    /// Classifies a method by its path, such as `/roster.v1.Control/Apply`. Methods outside Roster's API are served
    /// locally.
    pub fn of(path: &str) -> Self {
        let Some((service, method)) = path.strip_prefix("/roster.v1.").and_then(|name| name.split_once('/')) else {
            return Self::Own;
        };
        match (service, method) {
            ("Control", "Plan" | "Revisions" | "ListServices" | "ListTasks" | "ListNodes" | "Watch" | "Events") => {
                Self::Read
            }
            ("Control", "CompareRevisions") => Self::Read,
            ("Cluster", "ListTokens" | "ListUsers" | "Backup") => Self::Read,
            ("Cluster", "Status") => Self::Overview,
            ("Control", "Choices") => Self::Read,
            // Only the leader knows the unresolved incidents.
            ("Control", "Incidents") => Self::Overview,
            ("Control", "Apply" | "RemoveStack" | "RemoveService" | "Scale" | "ChangeRollout") => Self::Change,
            ("Control", "SetAvailability" | "BeginMaintenance" | "FenceNode") => Self::Change,
            ("Control", "SetNodeLabels" | "RemoveNode") => Self::Change,
            ("Cluster", "Promote" | "Demote" | "RemoveController" | "TransferLeadership") => Self::Change,
            ("Cluster", "Configure" | "ReleaseBrake" | "RevokeToken" | "AddUser" | "RemoveUser") => Self::Change,
            ("Cluster", "RotateAuthority") => Self::Change,
            ("Containers", "Restart" | "SetPaused" | "Run") => Self::Change,
            ("Networks" | "Files" | "Faults", "List") => Self::Read,
            ("Scheduler", "PlanRebalance" | "Simulate") => Self::Read,
            ("Scheduler", "Rebalance") => Self::Change,
            ("Networks" | "Files", "Create" | "Remove") => Self::Change,
            ("Faults", "Begin") => Self::Change,
            ("Faults", "End") => Self::Agents,
            ("Enroll", _) => Self::Change,
            ("Cluster", "CreateToken") => Self::Secret,
            ("Control", "Logs" | "LoadImage" | "PullImage" | "ListImages" | "RemoveImage") => Self::Agents,
            ("Control", "ImportImage" | "ResolveImages") => Self::Agents,
            ("Containers", "Top" | "Stats" | "Diff" | "Export" | "Commit" | "Kept") => Self::Agents,
            ("Volumes", "Create") => Self::Change,
            ("Volumes", _) => Self::Agents,
            ("Containers", "Kill") => Self::Once,
            ("Live", _) => Self::Once,
            ("Builds", _) => Self::Once,
            ("Library", _) => Self::Agents,
            _ => Self::Own,
        }
    }

    /// Whether only the leader can serve the call.
    pub fn needs_leader(self) -> bool {
        matches!(self, Self::Change | Self::Secret | Self::Agents | Self::Once)
    }

    /// Whether the call may be retried although it may have taken effect. A change must keep its request ID.
    pub fn repeats(self) -> bool {
        !matches!(self, Self::Secret | Self::Once | Self::Own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails when a method is added to the API without being classified.
    #[test]
    fn every_method_has_its_kind() {
        use prost::Message;
        let files = prost_types::FileDescriptorSet::decode(crate::wire::DESCRIPTORS).expect("our own descriptors");
        let own = ["/roster.v1.Control/Version", "/roster.v1.Local/", "/roster.v1.Raft/", "/roster.v1.Dispatch/"];
        let mut methods = 0;
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let meant_here = own.iter().any(|own| path.starts_with(own));
                    assert_eq!(Kind::of(&path) == Kind::Own, meant_here, "{path}");
                    methods += 1;
                }
            }
        }
        assert!(methods > 30, "{methods} methods");
        assert_eq!(Kind::of("/grpc.health.v1.Health/Check"), Kind::Own);
        assert_eq!(Kind::of("/roster.v1.Control"), Kind::Own);
    }
}
