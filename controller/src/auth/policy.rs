//! The access policy: the single table of which roles may call which method.

use roster_tls::Role;

/// The callers that may use a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Everyone, including anonymous callers.
    Everybody,
    /// These roles, and root on the controller's own host, which may call everything.
    Roles(&'static [Role]),
    /// Only root on the controller's own host.
    Local,
}

const CONTROLLERS: Access = Access::Roles(&[Role::Controller]);
const AGENTS: Access = Access::Roles(&[Role::Agent]);
const MEMBERS: Access = Access::Roles(&Role::ALL);
const VIEWERS: Access = Access::Roles(&[Role::Viewer, Role::Operator, Role::Admin]);
const OPERATORS: Access = Access::Roles(&[Role::Operator, Role::Admin]);
const ADMINS: Access = Access::Roles(&[Role::Admin]);

/// The policy for a method's path, such as `/roster.v1.Control/Apply`. Methods that are not listed are for local root
/// only.
pub(super) fn access(path: &str) -> Access {
    let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.split_once('/')) else {
        return Access::Local;
    };
    match service {
        "roster.v1.Control" => control(method),
        "roster.v1.Containers" => containers(method),
        "roster.v1.Volumes" => volumes(method),
        "roster.v1.Cluster" => cluster(method),
        // A user who may apply can read them inside a container anyway.
        "roster.v1.Networks" | "roster.v1.Files" => match method {
            "List" => VIEWERS,
            "Create" | "Remove" => OPERATORS,
            _ => Access::Local,
        },
        "roster.v1.Faults" => match method {
            "List" => VIEWERS,
            "Begin" | "End" => OPERATORS,
            _ => Access::Local,
        },
        "roster.v1.Scheduler" => match method {
            "PlanRebalance" | "Simulate" => VIEWERS,
            "Rebalance" => OPERATORS,
            _ => Access::Local,
        },
        "roster.v1.Live" => match method {
            "Open" => OPERATORS,
            _ => Access::Local,
        },
        "roster.v1.Builds" => match method {
            "Build" => OPERATORS,
            _ => Access::Local,
        },
        "roster.v1.Library" => match method {
            "Inspect" => VIEWERS,
            "Tag" | "Save" | "Push" | "Verify" | "Search" | "Prune" => OPERATORS,
            _ => Access::Local,
        },
        "roster.v1.Dispatch" => AGENTS,
        "roster.v1.Raft" => CONTROLLERS,
        "roster.v1.Enroll" => match method {
            "Enroll" => Access::Everybody,
            "Renew" => MEMBERS,
            _ => Access::Local,
        },
        "grpc.health.v1.Health" => Access::Everybody,
        "grpc.reflection.v1.ServerReflection" => VIEWERS,
        _ => Access::Local,
    }
}

fn control(method: &str) -> Access {
    match method {
        "Plan" | "Revisions" | "CompareRevisions" | "ListServices" | "ListTasks" | "Choices" | "ListNodes"
        | "Watch" | "Events" | "Incidents" | "Logs" | "ListImages" | "ResolveImages" | "Version" => VIEWERS,
        "Apply" | "RemoveStack" | "RemoveService" | "Scale" | "ChangeRollout" | "SetAvailability"
        | "BeginMaintenance" | "FenceNode" | "SetNodeLabels" | "LoadImage" | "ImportImage" | "PullImage"
        | "RemoveImage" => OPERATORS,
        // Removing a node revokes its certificate.
        "RemoveNode" => ADMINS,
        _ => Access::Local,
    }
}

fn containers(method: &str) -> Access {
    match method {
        "Top" | "Stats" | "Diff" | "Kept" => VIEWERS,
        // Files may hold secrets.
        "Kill" | "Restart" | "SetPaused" | "Export" | "Run" | "Commit" => OPERATORS,
        _ => Access::Local,
    }
}

fn volumes(method: &str) -> Access {
    match method {
        "List" => VIEWERS,
        // Files may hold secrets, and so may the names of a host's paths.
        "Create" | "Remove" | "Export" | "Import" | "Missing" => OPERATORS,
        _ => Access::Local,
    }
}

fn cluster(method: &str) -> Access {
    match method {
        "Status" => VIEWERS,
        "ReleaseBrake" => OPERATORS,
        "Promote" | "Demote" | "RemoveController" | "TransferLeadership" | "Configure" => ADMINS,
        "CreateToken" | "ListTokens" | "RevokeToken" | "AddUser" | "ListUsers" | "RemoveUser" => ADMINS,
        "RotateAuthority" | "Backup" => ADMINS,
        _ => Access::Local,
    }
}

impl Access {
    /// Describes the callers that are allowed, for a permission error.
    pub(super) fn words(self) -> String {
        match self {
            Access::Everybody => "anybody".to_owned(),
            Access::Local => "root on the controller's own host, through its socket".to_owned(),
            Access::Roles(roles) => {
                let names: Vec<&str> = roles.iter().map(|role| role.as_str()).collect();
                match &names[..] {
                    [] => "nobody".to_owned(),
                    [one] => format!("{} {one}", article(one)),
                    [first, .., last] => {
                        let but_last = names[..names.len() - 1].join(", ");
                        format!("{} {but_last} or {last}", article(first))
                    }
                }
            }
        }
    }
}

pub(super) fn article(noun: &str) -> &'static str {
    if noun.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::auth::actions::action;

    /// Forces a policy decision for every method that is added to the API.
    #[test]
    fn every_method_has_its_place() {
        let files = prost_types::FileDescriptorSet::decode(roster_proto::wire::DESCRIPTORS).expect("our own");
        let mut table = String::new();
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let open_to = access(&path);
                    assert_eq!(open_to == Access::Local, service.name() == "Local", "{path} is not in the table");
                    let (name, action) = (format!("{}.{}", service.name(), method.name()), action(&path));
                    assert!(service.name() == "Enroll" || !action.starts_with("call "), "{path} has no words");
                    table.push_str(&format!("{name} ({action}): {}\n", open_to.words()));
                }
            }
        }
        insta::assert_snapshot!(table);
    }

    #[test]
    fn unknown_methods_are_root_only() {
        for path in [
            "",
            "/",
            "x",
            "/roster.v1.Control",
            "/roster.v1.Control/",
            "/roster.v1.Control/apply",
            "/a/b",
            "//roster.v1.Enroll/Enroll",
            "/roster.v1.Enroll/Enroll/",
            "/roster.v2.Enroll/Enroll",
        ] {
            assert_eq!(access(path), Access::Local, "{path}");
        }
    }
}
