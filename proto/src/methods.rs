//! The one table of gRPC methods: which controller serves each, whether it may be retried, and who may call it.

use self::Callers::{Admins, Agents, Anyone, Controllers, Discoverers, LocalRoot, Members, Operators, Viewers};

/// Who may call a method, besides root on the controller's own host, who may call all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Including callers without a certificate.
    Anyone,
    /// Every user, agent and controller of the cluster.
    Members,
    /// Like `Viewers`, and containers with `x-docker-api: discover`.
    Discoverers,
    /// Viewers, operators and admins.
    Viewers,
    /// Operators and admins.
    Operators,
    Admins,
    Agents,
    Controllers,
    LocalRoot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// `Service/Method`, without Roster's own package. The method `*` stands for all methods of the service.
    name: &'static str,
    pub kind: Kind,
    pub callers: Callers,
    /// Completes "may not ..." in a permission error.
    pub action: &'static str,
    /// The response waits for the user's data or containers, so a client must set no deadline for it.
    pub takes_long: bool,
}

impl Method {
    /// Looks up a path such as `/roster.v1.Control/Apply`.
    pub fn of(path: &str) -> Option<&'static Self> {
        let name =
            path.strip_prefix("/roster.v1.").or_else(|| path.strip_prefix('/').filter(|it| it.starts_with("grpc.")))?;
        let matches = |method: &&Self| {
            method.name.strip_suffix('*').map_or(method.name == name, |service| name.starts_with(service))
        };
        METHODS.iter().find(matches)
    }

    const fn without_deadline(self) -> Self {
        Self { takes_long: true, ..self }
    }
}

const fn row(name: &'static str, kind: Kind, callers: Callers, action: &'static str) -> Method {
    Method { name, kind, callers, action, takes_long: matches!(kind, Kind::Agents | Kind::Own) }
}

const METHODS: &[Method] = &[
    row("Builds/Build", Kind::Once, Operators, "build images"),
    row("Checks/Examine", Kind::Agents, Operators, "check the cluster"),
    row("Checks/MakeGeneratorImage", Kind::Agents, Operators, "run experiments"),
    row("Checks/MakeProbeImage", Kind::Agents, Operators, "check the cluster"),
    row("Cluster/Status", Kind::Overview, Viewers, "see the cluster's status"),
    row("Cluster/Promote", Kind::Change, Admins, "promote or demote controllers"),
    row("Cluster/Demote", Kind::Change, Admins, "promote or demote controllers"),
    row("Cluster/RemoveController", Kind::Change, Admins, "remove controllers"),
    row("Cluster/TransferLeadership", Kind::Change, Admins, "transfer leadership"),
    row("Cluster/Configure", Kind::Change, Admins, "change the cluster's settings"),
    row("Cluster/ReleaseBrake", Kind::Change, Operators, "release the brake"),
    row("Cluster/CreateToken", Kind::Secret, Admins, "create join tokens"),
    row("Cluster/ListTokens", Kind::Read, Admins, "see join tokens"),
    row("Cluster/RevokeToken", Kind::Change, Admins, "revoke join tokens"),
    row("Cluster/AddUser", Kind::Change, Admins, "add users"),
    row("Cluster/ListUsers", Kind::Read, Admins, "see users"),
    row("Cluster/RemoveUser", Kind::Change, Admins, "remove users"),
    row("Cluster/RotateAuthority", Kind::Change, Admins, "rotate the cluster's CA"),
    row("Cluster/Backup", Kind::Read, Admins, "back the cluster up"),
    row("Containers/Kill", Kind::Once, Operators, "send signals to containers"),
    row("Containers/Restart", Kind::Change, Operators, "restart containers"),
    row("Containers/SetPaused", Kind::Change, Operators, "pause or resume containers"),
    row("Containers/Top", Kind::Agents, Viewers, "see processes"),
    row("Containers/Diff", Kind::Agents, Viewers, "see changed files"),
    // Files may contain secrets.
    row("Containers/Export", Kind::Agents, Operators, "export a container's files"),
    row("Containers/Stats", Kind::Agents, Discoverers, "see containers' resource usage"),
    row("Containers/UsageHistory", Kind::Agents, Viewers, "see past resource usage"),
    row("Containers/Metrics", Kind::Agents, Viewers, "see services' metrics"),
    row("Containers/FailedRequests", Kind::Agents, Viewers, "see failed requests"),
    row("Containers/Run", Kind::Change, Operators, "run a command in a container of its own"),
    row("Containers/Commit", Kind::Agents, Operators, "make an image of a container"),
    row("Containers/Kept", Kind::Agents, Viewers, "see failed containers"),
    row("Containers/Create", Kind::Change, Operators, "create containers"),
    row("Containers/Start", Kind::Change, Operators, "start containers"),
    row("Containers/Stop", Kind::Change, Operators, "stop containers"),
    row("Containers/Update", Kind::Change, Operators, "change containers"),
    row("Containers/Remove", Kind::Change, Operators, "remove containers"),
    // A plan asks the agents about data and images, and they are connected only to the leader. It also says
    // whether a value equals the deployed one, with which a viewer could test guesses of a password.
    row("Control/Plan", Kind::Overview, Operators, "plan a stack"),
    row("Control/Apply", Kind::Change, Operators, "apply a stack"),
    row("Control/Listeners", Kind::Agents, Viewers, "see listening sockets"),
    row("Control/Downloads", Kind::Agents, Viewers, "see image downloads"),
    row("Control/PutService", Kind::Change, Operators, "change services"),
    row("Control/Revisions", Kind::Read, Viewers, "see the revision history"),
    row("Control/StackOwners", Kind::Read, Viewers, "see the revision history"),
    row("Control/CompareRevisions", Kind::Read, Viewers, "see the revision history"),
    row("Control/RemoveStack", Kind::Change, Operators, "remove stacks"),
    row("Control/RemoveService", Kind::Change, Operators, "remove services"),
    row("Control/Scale", Kind::Change, Operators, "scale services"),
    row("Control/ChangeRollout", Kind::Change, Operators, "pause, resume or roll back updates"),
    row("Control/Preview", Kind::Read, Viewers, "plan a change"),
    row("Control/ListServices", Kind::Read, Viewers, "see services and tasks"),
    row("Control/ListTasks", Kind::Read, Viewers, "see services and tasks"),
    row("Control/ListNodes", Kind::Read, Viewers, "see nodes"),
    row("Control/Choices", Kind::Read, Viewers, "see services and tasks"),
    row("Control/SetAvailability", Kind::Change, Operators, "drain, pause or activate nodes"),
    row("Control/BeginMaintenance", Kind::Change, Operators, "put nodes under maintenance"),
    row("Control/FenceNode", Kind::Change, Operators, "fence nodes"),
    row("Control/SetNodeLabels", Kind::Change, Operators, "label nodes"),
    // Removing a node revokes its certificate.
    row("Control/RemoveNode", Kind::Change, Admins, "remove nodes").without_deadline(),
    row("Control/Watch", Kind::Read, Viewers, "see services and tasks"),
    row("Control/Events", Kind::Read, Viewers, "see events"),
    // Only the leader knows the unresolved incidents.
    row("Control/Incidents", Kind::Overview, Viewers, "see failures"),
    row("Control/Logs", Kind::Agents, Viewers, "read logs"),
    row("Control/LoadImage", Kind::Agents, Operators, "load images"),
    row("Control/FindLayers", Kind::Agents, Operators, "load images"),
    row("Control/ImportImage", Kind::Agents, Operators, "load images"),
    row("Control/PullImage", Kind::Agents, Operators, "pull images"),
    row("Control/ResolveImages", Kind::Agents, Operators, "plan a stack"),
    row("Control/ListImages", Kind::Agents, Discoverers, "see images"),
    row("Control/RemoveImage", Kind::Agents, Operators, "remove images"),
    row("Control/Version", Kind::Own, Viewers, "see the cluster's release"),
    row("Dispatch/*", Kind::Own, Agents, "act as a node"),
    row("Enroll/Enroll", Kind::Change, Anyone, "join the cluster"),
    row("Enroll/Renew", Kind::Change, Members, "renew a certificate"),
    row("Faults/Begin", Kind::Change, Operators, "start faults"),
    row("Faults/Renew", Kind::Agents, Operators, "renew faults"),
    row("Faults/End", Kind::Agents, Operators, "stop faults"),
    row("Faults/List", Kind::Read, Viewers, "see faults"),
    row("Files/List", Kind::Read, Discoverers, "see the names of secrets and configs"),
    // Configs may contain passwords too.
    row("Files/ReadConfig", Kind::Read, Operators, "read configs"),
    // A user who may apply can read a secret inside a container anyway.
    row("Files/Create", Kind::Change, Operators, "create secrets and configs"),
    row("Files/Remove", Kind::Change, Operators, "remove secrets and configs"),
    row("Inventory/Version", Kind::Read, Discoverers, "see services and tasks"),
    row("Inventory/Follow", Kind::Read, Discoverers, "see services and tasks"),
    row("Inventory/PreviousSpec", Kind::Read, Viewers, "see the revision history"),
    row("Library/Tag", Kind::Agents, Operators, "change images"),
    row("Library/Inspect", Kind::Agents, Discoverers, "see images"),
    row("Library/Save", Kind::Agents, Operators, "save images"),
    row("Library/Push", Kind::Agents, Operators, "push images"),
    row("Library/Verify", Kind::Agents, Operators, "push images"),
    row("Library/Search", Kind::Agents, Operators, "search registries"),
    row("Library/Lookup", Kind::Agents, Operators, "query registries"),
    row("Library/Prune", Kind::Agents, Operators, "change images"),
    row("Library/PlanPrune", Kind::Agents, Operators, "change images"),
    row("Library/PruneSelected", Kind::Agents, Operators, "change images"),
    row("Live/Open", Kind::Once, Operators, "enter containers or copy files"),
    row("Local/Init", Kind::Own, LocalRoot, "initialise a cluster"),
    row("Local/Join", Kind::Own, LocalRoot, "have the controller join a cluster"),
    row("Local/AddAddresses", Kind::Own, LocalRoot, "give the controller addresses of its peers"),
    row("Local/Leave", Kind::Own, LocalRoot, "have the controller leave its cluster"),
    row("Local/Restore", Kind::Own, LocalRoot, "restore a cluster"),
    row("Local/Recover", Kind::Own, LocalRoot, "recover a cluster"),
    row("Local/PlanRecovery", Kind::Own, LocalRoot, "recover a cluster"),
    row("Networks/List", Kind::Read, Viewers, "see networks"),
    row("Networks/Create", Kind::Change, Operators, "create networks"),
    row("Networks/Remove", Kind::Change, Operators, "remove networks"),
    row("Raft/*", Kind::Own, Controllers, "act as a controller"),
    row("Scheduler/PlanRebalance", Kind::Read, Viewers, "see where replicas would move"),
    row("Scheduler/Rebalance", Kind::Change, Operators, "rebalance services"),
    row("Scheduler/Simulate", Kind::Read, Viewers, "simulate a stack"),
    row("Volumes/List", Kind::Agents, Viewers, "see volumes"),
    row("Volumes/Create", Kind::Change, Operators, "create volumes"),
    row("Volumes/Remove", Kind::Agents, Operators, "remove volumes"),
    // A move first measures the volumes.
    row("Volumes/Move", Kind::Change, Operators, "move volumes").without_deadline(),
    row("Volumes/ListMoves", Kind::Agents, Viewers, "see volumes"),
    row("Volumes/CancelMove", Kind::Change, Operators, "move volumes"),
    row("Volumes/Adopt", Kind::Change, Operators, "adopt volumes"),
    row("Volumes/Snapshot", Kind::Agents, Operators, "take snapshots"),
    row("Volumes/RevisionSnapshots", Kind::Agents, Operators, "revert volumes"),
    row("Volumes/StackData", Kind::Agents, Operators, "back up and restore stacks"),
    row("Volumes/BackupData", Kind::Agents, Operators, "read volumes"),
    row("Volumes/PlanRestore", Kind::Agents, Operators, "back up and restore stacks"),
    row("Volumes/RestoreData", Kind::Once, Operators, "back up and restore stacks").without_deadline(),
    row("Volumes/UndoRestore", Kind::Once, Operators, "back up and restore stacks").without_deadline(),
    row("Volumes/Export", Kind::Agents, Operators, "read volumes"),
    row("Volumes/Import", Kind::Agents, Operators, "write to volumes"),
    row("Volumes/Replace", Kind::Agents, Operators, "write to volumes"),
    // The names of a host's paths may be confidential.
    row("Volumes/Missing", Kind::Agents, Operators, "see which paths nodes have"),
    row("Volumes/Locate", Kind::Agents, Operators, "see which paths nodes have"),
    row("Volumes/CheckFiles", Kind::Agents, Operators, "compare the files in volumes"),
    row("Volumes/ProjectFiles", Kind::Agents, Operators, "read project files"),
    row("grpc.health.v1.Health/*", Kind::Own, Anyone, "check the controller's health"),
    row("grpc.reflection.v1.ServerReflection/*", Kind::Own, Viewers, "list the API's methods"),
];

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
        Method::of(path).map_or(Self::Own, |method| method.kind)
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
    use prost::Message;
    use prost_types::{FileDescriptorSet, MethodDescriptorProto};

    use super::*;

    /// Each method with its path.
    fn api_methods() -> Vec<(String, MethodDescriptorProto)> {
        let files = FileDescriptorSet::decode(crate::wire::DESCRIPTORS).expect("our own descriptors");
        let mut methods = Vec::new();
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    methods.push((format!("/{}.{}/{}", file.package(), service.name(), method.name()), method.clone()));
                }
            }
        }
        methods
    }

    /// Fails when a method is added to the API without being classified.
    #[test]
    fn every_method_has_its_kind() {
        let own = ["/roster.v1.Control/Version", "/roster.v1.Local/", "/roster.v1.Raft/", "/roster.v1.Dispatch/"];
        let methods = api_methods();
        assert!(methods.len() > 30, "{} methods", methods.len());
        for (path, _) in methods {
            let meant_here = own.iter().any(|own| path.starts_with(own));
            assert_eq!(Kind::of(&path) == Kind::Own, meant_here, "{path}");
        }
        assert_eq!(Kind::of("/grpc.health.v1.Health/Check"), Kind::Own);
        assert_eq!(Kind::of("/roster.v1.Control"), Kind::Own);
    }

    #[test]
    fn a_response_that_follows_an_upload_has_no_deadline() {
        let mut uploads = api_methods();
        uploads.retain(|(_, method)| method.client_streaming() && !method.server_streaming());
        assert!(uploads.len() > 5, "{uploads:?}");
        for (path, _) in uploads {
            assert!(Method::of(&path).unwrap().takes_long, "{path}");
        }
    }
}
