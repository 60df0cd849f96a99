//! Describes what each method does, for permission errors: "vic is a viewer and may not ...".

/// The description for a method's path. Methods that no user would call directly are identified by name.
pub(super) fn action(path: &str) -> String {
    let method = path.strip_prefix("/roster.v1.").and_then(|name| name.split_once('/'));
    let known = method.and_then(|(service, method)| match service {
        "Control" => control(method),
        "Containers" => containers(method),
        "Volumes" => volumes(method),
        "Cluster" => cluster(method),
        "Local" => local(method),
        "Networks" => match method {
            "List" => Some("see networks"),
            "Create" => Some("create networks"),
            "Remove" => Some("remove networks"),
            _ => None,
        },
        "Files" => match method {
            "List" => Some("see the names of secrets and configs"),
            "Create" => Some("create secrets and configs"),
            "Remove" => Some("remove secrets and configs"),
            _ => None,
        },
        "Faults" => match method {
            "List" => Some("see faults"),
            "Begin" => Some("start faults"),
            "End" => Some("stop faults"),
            _ => None,
        },
        "Scheduler" => match method {
            "PlanRebalance" => Some("see where replicas would move"),
            "Rebalance" => Some("rebalance services"),
            "Simulate" => Some("simulate a stack"),
            _ => None,
        },
        "Live" => Some("enter containers or copy files"),
        "Builds" => Some("build images"),
        "Library" => match method {
            "Inspect" => Some("see images"),
            "Save" => Some("save images"),
            "Push" | "Verify" => Some("push images"),
            "Search" => Some("search registries"),
            _ => Some("change images"),
        },
        "Dispatch" => Some("act as a node"),
        "Raft" => Some("act as a controller"),
        _ => None,
    });
    known.map_or_else(|| format!("call {}", path.trim_start_matches('/')), str::to_owned)
}

fn control(method: &str) -> Option<&'static str> {
    Some(match method {
        "Plan" => "plan a stack",
        "Apply" => "apply a stack",
        "Revisions" | "CompareRevisions" => "see the revision history",
        "RemoveStack" => "remove stacks",
        "RemoveService" => "remove services",
        "Scale" => "scale services",
        "ChangeRollout" => "pause, resume or roll back updates",
        "ListServices" | "ListTasks" | "Choices" | "Watch" => "see services and tasks",
        "ListNodes" => "see nodes",
        "SetAvailability" => "drain, pause or activate nodes",
        "FenceNode" => "fence nodes",
        "BeginMaintenance" => "put nodes under maintenance",
        "SetNodeLabels" => "label nodes",
        "RemoveNode" => "remove nodes",
        "Events" => "see events",
        "Incidents" => "see failures",
        "Logs" => "read logs",
        "LoadImage" | "ImportImage" => "load images",
        "PullImage" => "pull images",
        "ListImages" | "ResolveImages" => "see images",
        "RemoveImage" => "remove images",
        "Version" => "see the cluster's release",
        _ => return None,
    })
}

fn containers(method: &str) -> Option<&'static str> {
    Some(match method {
        "Kill" => "send signals to containers",
        "Restart" => "restart containers",
        "SetPaused" => "pause or resume containers",
        "Top" => "see processes",
        "Diff" => "see changed files",
        "Export" => "export a container's files",
        "Stats" => "see containers' resource usage",
        "Run" => "run a command in a container of its own",
        "Commit" => "make an image of a container",
        "Kept" => "see failed containers",
        _ => return None,
    })
}

fn volumes(method: &str) -> Option<&'static str> {
    Some(match method {
        "List" => "see volumes",
        "Create" => "create volumes",
        "Remove" => "remove volumes",
        "Export" => "read volumes",
        "Import" => "write to volumes",
        "Missing" => "see which paths nodes have",
        _ => return None,
    })
}

fn cluster(method: &str) -> Option<&'static str> {
    Some(match method {
        "Status" => "see the cluster's status",
        "Promote" | "Demote" => "promote or demote controllers",
        "RemoveController" => "remove controllers",
        "TransferLeadership" => "transfer leadership",
        "Configure" => "change the cluster's settings",
        "ReleaseBrake" => "release the brake",
        "CreateToken" => "create join tokens",
        "ListTokens" => "see join tokens",
        "RevokeToken" => "revoke join tokens",
        "AddUser" => "add users",
        "ListUsers" => "see users",
        "RemoveUser" => "remove users",
        "RotateAuthority" => "rotate the cluster's CA",
        "Backup" => "back the cluster up",
        _ => return None,
    })
}

fn local(method: &str) -> Option<&'static str> {
    Some(match method {
        "Init" => "initialise a cluster",
        "Join" => "have the controller join a cluster",
        "Leave" => "have the controller leave its cluster",
        "Restore" => "restore a cluster",
        "Recover" | "PlanRecovery" => "recover a cluster",
        _ => return None,
    })
}
