//! A container's sysctls. Only those of its own namespaces are allowed.
//!
//! Most of `/proc/sys` is global to the host. For the rest, the kernel uses the namespace of the writing process. So
//! sysctls are written through the host's procfs, while the process is in the container's namespaces but still has the
//! host's root: the container's own `/proc` cannot be trusted ([`procfs`]), and is read-only later.

use std::{io, path::Path};

use oci_spec::runtime::{Linux, LinuxNamespace, LinuxNamespaceType, Spec};

use crate::{
    error::{StartError, Step},
    process::procfs,
    sys::is_ours,
};

/// The sysctls in `/proc/sys/kernel` that are per IPC namespace: ipc_namespaces(7).
const IPC: [&str; 8] = ["msgmax", "msgmnb", "msgmni", "sem", "shm_rmid_forced", "shmall", "shmmax", "shmmni"];

/// A sysctl that was verified to affect only the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The path relative to `/proc/sys`.
    path: String,
    value: String,
}

/// Validates `linux.sysctl` and returns the settings sorted by path. Call this before entering any namespace, because
/// one that is joined by path could be the runtime's own.
pub fn settings(spec: &Spec) -> Result<Vec<Setting>, StartError> {
    spec.linux().as_ref().map_or_else(|| Ok(Vec::new()), |linux| plan(linux, is_ours))
}

/// The process must be in the container's namespaces and still have the host's root.
pub fn apply(settings: &[Setting]) -> Result<(), StartError> {
    for Setting { path, value } in settings {
        procfs::write(&format!("sys/{path}"), value).step(|| format!("set the sysctl {path} to {value:?}"))?;
    }
    Ok(())
}

/// `is_ours` returns whether a path refers to the runtime's own namespace of this type.
fn plan(
    linux: &Linux,
    is_ours: impl Fn(LinuxNamespaceType, &Path) -> io::Result<bool>,
) -> Result<Vec<Setting>, StartError> {
    let mut settings = Vec::new();
    for (key, value) in linux.sysctl().iter().flatten() {
        let impossible = |reason: String| StartError::impossible(format!("setting the sysctl {key}"), reason);
        let path = path_of(key).ok_or_else(|| impossible("it is not the name of a sysctl".to_owned()))?;
        let kind = namespace_of(&path).map_err(|reason| impossible(reason.to_owned()))?;
        let without = |which: &str| {
            let reason = format!("it belongs to the {kind} namespace, and {which}: setting it would change the host");
            Err(impossible(reason))
        };
        match namespace(linux, kind).map(LinuxNamespace::path) {
            None => return without("the container has none of its own in linux.namespaces"),
            Some(None) => {}
            Some(Some(joined)) => {
                if is_ours(kind, joined).step(|| format!("inspect the namespace {}", joined.display()))? {
                    return without(&format!("{} is the runtime's own", joined.display()));
                }
            }
        }
        settings.push(Setting { path, value: value.clone() });
    }
    settings.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    Ok(settings)
}

fn namespace(linux: &Linux, kind: LinuxNamespaceType) -> Option<&LinuxNamespace> {
    linux.namespaces().iter().flatten().find(|namespace| namespace.typ() == kind)
}

/// Converts a name as sysctl.d(5) does: the first separator decides which one is used; if it is a dot, a slash stands
/// for a literal dot (`net.ipv4.conf.eth0/1.forwarding`).
fn path_of(key: &str) -> Option<String> {
    let path: String = match key.find(['.', '/']).map(|at| key.as_bytes()[at]) {
        Some(b'.') => key
            .chars()
            .map(|c| {
                if c == '.' {
                    '/'
                } else if c == '/' {
                    '.'
                } else {
                    c
                }
            })
            .collect(),
        _ => key.to_owned(),
    };
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    path.split('/').all(is_name).then_some(path)
}

/// The type of namespace that this sysctl belongs to.
fn namespace_of(path: &str) -> Result<LinuxNamespaceType, &'static str> {
    let parts: Vec<&str> = path.split('/').collect();
    match parts[..] {
        ["net", _, ..] => Ok(LinuxNamespaceType::Network),
        ["fs", "mqueue", _] => Ok(LinuxNamespaceType::Ipc),
        ["kernel", name] if IPC.contains(&name) => Ok(LinuxNamespaceType::Ipc),
        ["kernel", "domainname"] => Ok(LinuxNamespaceType::Uts),
        ["kernel", "hostname"] => Err("the container's name is set by `hostname`"),
        ["user", _] => Ok(LinuxNamespaceType::User),
        _ => Err("it is not namespaced: setting it would change the host"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::process::in_child::{failure, in_child};

    fn linux(namespaces: serde_json::Value, sysctl: &[(&str, &str)]) -> Linux {
        let sysctl: serde_json::Map<_, _> =
            sysctl.iter().map(|(key, value)| ((*key).to_owned(), (*value).into())).collect();
        serde_json::from_value(serde_json::json!({"namespaces": namespaces, "sysctl": sysctl})).unwrap()
    }

    fn all_new() -> serde_json::Value {
        serde_json::json!([{"type": "network"}, {"type": "ipc"}, {"type": "uts"}, {"type": "user"}])
    }

    fn refused(namespaces: serde_json::Value, key: &str) -> String {
        failure(plan(&linux(namespaces, &[(key, "1")]), |_, _| Ok(false)))
    }

    #[test]
    fn namespaced_sysctls_may_be_set() {
        let keys = [
            ("net.ipv4.ip_forward", "net/ipv4/ip_forward"),
            ("net.ipv4.conf.eth0/1.forwarding", "net/ipv4/conf/eth0.1/forwarding"),
            ("net/ipv4/conf/eth0.1/forwarding", "net/ipv4/conf/eth0.1/forwarding"),
            ("kernel.shmmax", "kernel/shmmax"),
            ("fs/mqueue/msg_max", "fs/mqueue/msg_max"),
            ("kernel.domainname", "kernel/domainname"),
            ("user.max_user_namespaces", "user/max_user_namespaces"),
        ];
        for (key, path) in keys {
            let settings = plan(&linux(all_new(), &[(key, "1")]), |_, _| Ok(false)).unwrap();
            assert_eq!(settings, [Setting { path: path.to_owned(), value: "1".to_owned() }]);
            assert!(refused(serde_json::json!([{"type": "mount"}]), key).contains("none of its own"), "{key}");
        }
    }

    #[test]
    fn global_sysctls_are_refused() {
        for key in ["kernel.panic", "vm.swappiness", "fs.file-max", "fs.mqueue.a.b", "kernel.shmmax.x", "net", "user"] {
            assert!(refused(all_new(), key).contains("it is not namespaced"), "{key}");
        }
        assert!(refused(all_new(), "kernel.hostname").contains("`hostname`"));
    }

    #[test]
    fn invalid_names_are_refused() {
        for key in ["", "net..x", "net/../kernel/panic", "net.//.kernel.panic", "/net/x", "net/", "net/./x", "net/a\0"]
        {
            assert!(refused(all_new(), key).contains("not the name of a sysctl"), "{key:?}");
        }
    }

    #[test]
    fn a_joined_namespace_must_not_be_the_runtimes_own() {
        let with = |path: &str| {
            let namespaces = serde_json::json!([{"type": "network", "path": path}]);
            plan(&linux(namespaces, &[("net.ipv4.ip_forward", "1")]), is_ours)
        };
        assert!(failure(with("/proc/self/ns/net")).contains("is the runtime's own"));
        assert!(failure(with("/nowhere")).contains("inspect the namespace /nowhere"));
        // For this check any other file is a different namespace; entering it fails later.
        assert_eq!(with("/proc/self/ns/ipc").unwrap().len(), 1);
    }

    #[test]
    #[ignore = "needs root"]
    fn settings_are_the_containers_and_leave_the_hosts_alone() {
        let wanted = linux(
            all_new(),
            &[
                ("kernel.shmmni", "77"),
                ("net/ipv4/ip_forward", "1"),
                ("kernel.domainname", "test"),
                ("net.ipv4.ping_group_range", "0 5"),
            ],
        );
        let read = || {
            ["kernel/domainname", "kernel/shmmni", "net/ipv4/ip_forward", "net/ipv4/ping_group_range"]
                .map(|path| fs::read_to_string(format!("/proc/sys/{path}")).unwrap().trim().replace('\t', " "))
                .join("|")
        };
        let before = read();
        let seen = in_child(|| {
            unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS).unwrap();
            apply(&plan(&wanted, is_ours).unwrap()).unwrap();
            read()
        });
        assert_eq!(seen, "test|77|1|0 5");
        assert_eq!(read(), before);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_setting_that_the_kernel_refuses_is_named() {
        let seen = in_child(|| {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let wrong = plan(&linux(all_new(), &[("net.ipv4.no_such", "1")]), |_, _| Ok(false)).unwrap();
            failure(apply(&wrong))
        });
        assert!(seen.starts_with("set the sysctl net/ipv4/no_such to \"1\": No such file"), "{seen}");
    }
}
