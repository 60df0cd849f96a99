//! Validation of single spec values. It is shared by `rctl`, which reports errors with their position in the file, and
//! the controller, which other clients may call too.

use std::{fmt, path::Path};

use super::{IpcMode, NetworkMode, Ulimit};

/// The names in linux/capability.h, without `CAP_`.
pub const CAPABILITIES: [&str; 41] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "AUDIT_WRITE",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "IPC_OWNER",
    "KILL",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "MKNOD",
    "NET_ADMIN",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_RAW",
    "PERFMON",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_CHROOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];
pub const ALL_CAPABILITIES: &str = "ALL";

/// The names in setrlimit(2), in lower case and without `RLIMIT_`.
pub const ULIMITS: [&str; 16] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// The sysctls under `/proc/sys/kernel` that are per IPC namespace, see ipc_namespaces(7).
const IPC_SYSCTLS: [&str; 8] = ["msgmax", "msgmnb", "msgmni", "sem", "shm_rmid_forced", "shmall", "shmmax", "shmmni"];
/// Maximum length of a sysctl name or value, a device rule, a cpuset and similar values.
const MAX_WORD: usize = 512;
/// Highest CPU number in a cpuset: more than any machine has.
const MAX_CPU: u32 = 8191;
pub const WEIGHTS: std::ops::RangeInclusive<u16> = 10..=1000;
pub const OOM_SCORES: std::ops::RangeInclusive<i32> = -1000..=1000;
/// Microseconds. The kernel rejects other values.
pub const CPU_PERIODS: std::ops::RangeInclusive<u64> = 1_000..=1_000_000;
pub const MIN_CPU_QUOTA: u64 = 1_000;
/// The kernel clamps other values.
pub const CPU_SHARES: std::ops::RangeInclusive<u64> = 2..=262_144;
/// A smaller size would not hold even one page.
pub const MIN_SHM: u64 = 4096;
/// Allowed disk limits in bytes: a file system has some overhead, and a larger one takes longer to create.
const DISKS: std::ops::RangeInclusive<u64> = 8 << 20..=1 << 40;

/// Why a value is invalid, and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {help}")]
pub struct RuleError {
    pub what: String,
    pub help: String,
}

impl RuleError {
    pub fn new(what: impl fmt::Display, help: impl fmt::Display) -> Self {
        Self { what: what.to_string(), help: help.to_string() }
    }
}

/// Truncates and quotes user input for an error message.
pub(super) fn shown(text: &str) -> String {
    format!("{:?}", text.chars().take(60).collect::<String>())
}

/// Normalizes a capability to its form in the spec: upper case, without `CAP_`.
pub fn capability(text: &str) -> Result<String, RuleError> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
    if name == ALL_CAPABILITIES || CAPABILITIES.contains(&name) {
        return Ok(name.to_owned());
    }
    Err(RuleError::new(
        format_args!("{} is not a capability", shown(text)),
        "write a name of capabilities(7), like NET_ADMIN, or ALL",
    ))
}

/// Validates a container's disk limit.
pub fn disk(bytes: u64) -> Result<(), RuleError> {
    if DISKS.contains(&bytes) {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("a container cannot be limited to {bytes} bytes of disk"),
        "write a size from 8m to 1t",
    ))
}

/// Validates a group name or GID.
pub fn group(text: &str) -> Result<(), RuleError> {
    let bad = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | ':' | ',');
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // The kernel interprets the highest ID as "unchanged".
    let out_of_range = is_number && text.parse::<u32>().map_or(true, |id| id == u32::MAX);
    if text.is_empty() || text.len() > MAX_WORD || text.contains(bad) || out_of_range {
        return Err(RuleError::new(
            format_args!("{} is not a group", shown(text)),
            "write a name of the container's /etc/group, or a number below 4294967295",
        ));
    }
    Ok(())
}

pub fn ulimit(name: &str, limit: Ulimit) -> Result<(), RuleError> {
    if !ULIMITS.contains(&name) {
        let help = format!("write one of {}", ULIMITS.join(", "));
        return Err(RuleError::new(format_args!("{} is not a ulimit", shown(name)), help));
    }
    let most = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
    if most(limit.soft) > most(limit.hard) {
        let what = format!("the ulimit {name} has a soft limit above its hard one");
        return Err(RuleError::new(what, "write a soft limit of at most the hard one"));
    }
    Ok(())
}

/// Validates a sysctl. Only sysctls of the container's own namespaces are allowed.
pub fn sysctl(name: &str, value: &str, network: &NetworkMode, ipc: &IpcMode) -> Result<(), RuleError> {
    let shown_name = shown(name);
    let refused = |why: &str, help: &str| Err(RuleError::new(format_args!("the sysctl {shown_name} {why}"), help));
    // As in sysctl.d(5), the first separator in the name determines which one is used.
    let separator = name.chars().find(|c| matches!(c, '.' | '/')).unwrap_or('.');
    let parts: Vec<&str> = name.split(separator).collect();
    let is_name = |part: &&str| {
        !matches!(*part, "" | "." | "..") && !part.contains(|c: char| c.is_whitespace() || c.is_control())
    };
    if name.len() > MAX_WORD || parts.len() < 2 || !parts.iter().all(is_name) {
        return refused("has no valid name", "write a name below /proc/sys with dots, like net.core.somaxconn");
    }
    if value.len() > MAX_WORD || value.contains(|c: char| c.is_control() && c != '\t') {
        return refused("has an invalid value", "write one line of at most 512 characters");
    }
    match parts[..] {
        ["net", _, ..] => match network {
            NetworkMode::Bridge | NetworkMode::None => Ok(()),
            NetworkMode::Host => refused(
                "belongs to the network, which with `network_mode: host` is the host's",
                "remove it and set it on the host, or give the service a network of its own",
            ),
            NetworkMode::Service(other) => refused(
                &format!("belongs to the network, which with `network_mode: service:{other}` is that service's"),
                &format!("set it for the service {other}"),
            ),
        },
        ["kernel", key] if IPC_SYSCTLS.contains(&key) => ipc_sysctl(&shown_name, ipc),
        ["fs", "mqueue", _] => ipc_sysctl(&shown_name, ipc),
        ["kernel", "domainname"] => Ok(()),
        ["kernel", "hostname"] => refused("is the container's name", "set `hostname`"),
        _ => refused(
            "is not namespaced, so it would change the host",
            "remove it and set it on the host; net.*, kernel.shm*, kernel.msg*, kernel.sem and fs.mqueue.* can be set",
        ),
    }
}

fn ipc_sysctl(shown_name: &str, ipc: &IpcMode) -> Result<(), RuleError> {
    match ipc {
        IpcMode::Host => Err(RuleError::new(
            format_args!("the sysctl {shown_name} belongs to the IPC namespace, which with `ipc: host` is the host's"),
            "remove it and set it on the host, or remove `ipc: host`",
        )),
        IpcMode::Service(service) => Err(RuleError::new(
            format_args!(
                "the sysctl {shown_name} belongs to the IPC namespace, which with `ipc: service:{service}` is that service's"
            ),
            format_args!("move it to the service {service}"),
        )),
        IpcMode::Private | IpcMode::None => Ok(()),
    }
}

/// Validates the part after the last colon of a `devices` entry.
pub fn device_access(text: &str) -> Result<(), RuleError> {
    let once = ['r', 'w', 'm'].iter().all(|letter| text.matches(*letter).count() <= 1);
    if (1..=3).contains(&text.len()) && text.chars().all(|c| matches!(c, 'r' | 'w' | 'm')) && once {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not a device access mode", shown(text)),
        "write any of r (read), w (write) and m (mknod), like rwm",
    ))
}

/// Validates a CDI device name, such as `nvidia.com/gpu=0`.
pub fn cdi_device(name: &str) -> Result<(), RuleError> {
    // A colon selects a partition of a device: `nvidia.com/gpu=0:1`.
    let plain = |part: &str, more: &str| {
        let ends = |c: char| c.is_ascii_alphanumeric();
        part.starts_with(ends) && part.ends_with(ends) && part.chars().all(|c| ends(c) || more.contains(c))
    };
    let parts = name.split_once('=').and_then(|(kind, device)| Some((kind.split_once('/')?, device)));
    let fits = parts
        .is_some_and(|((vendor, class), device)| plain(vendor, "-_.") && plain(class, "-_.") && plain(device, "-_.:"));
    if fits && name.len() <= MAX_WORD {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not the name of a device", shown(name)),
        "write VENDOR/CLASS=NAME, like nvidia.com/gpu=all",
    ))
}

/// Validates a device cgroup rule, such as `c 189:* rmw`.
pub fn device_rule(text: &str) -> Result<(), RuleError> {
    let number = |text: &str| text == "*" || text.parse::<u32>().is_ok();
    let fits = match text.split(' ').collect::<Vec<_>>()[..] {
        [kind, numbers, access] => {
            matches!(kind, "a" | "b" | "c")
                && numbers.split_once(':').is_some_and(|(major, minor)| number(major) && number(minor))
                && device_access(access).is_ok()
        }
        _ => false,
    };
    if fits {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not a device cgroup rule", shown(text)),
        "write TYPE MAJOR:MINOR ACCESS, like \"c 189:* rwm\"",
    ))
}

/// Validates a CPU list in the format of cpuset(7).
pub fn cpuset(text: &str) -> Result<(), RuleError> {
    let number = |text: &str| text.parse::<u32>().ok().filter(|number| *number <= MAX_CPU);
    let range = |part: &str| match part.split_once('-') {
        Some((first, last)) => number(first).zip(number(last)).is_some_and(|(first, last)| first <= last),
        None => number(part).is_some(),
    };
    if text.len() <= MAX_WORD && text.split(',').all(range) {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not a list of CPUs", shown(text)),
        "write numbers and ranges from 0, like 0-2,4",
    ))
}

/// Validates the path of a device on the node.
pub fn host_path(path: &Path) -> Result<(), RuleError> {
    let climbs = path.components().any(|part| part == std::path::Component::ParentDir);
    let text = path.to_string_lossy();
    if path.is_absolute() && !climbs && path.file_name().is_some() && text.len() <= 4096 && !text.contains('\0') {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not the path of a device", shown(&text)),
        "write an absolute path, like /dev/sda",
    ))
}

pub fn apparmor(profile: &str) -> Result<(), RuleError> {
    if !profile.is_empty()
        && profile.len() <= MAX_WORD
        && !profile.contains(|c: char| c.is_whitespace() || c.is_control())
    {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not the name of an AppArmor profile", shown(profile)),
        "write the name of one that the nodes have loaded, or unconfined",
    ))
}

/// Validates the name of an OCI runtime that is configured on agents.
pub fn runtime(name: &str) -> Result<(), RuleError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if (1..=63).contains(&name.len()) && name.chars().all(fits) && name.starts_with(|c: char| c.is_ascii_alphanumeric())
    {
        return Ok(());
    }
    Err(RuleError::new(
        format_args!("{} is not the name of a runtime", shown(name)),
        "write the name that the nodes' agents were given by --runtime NAME=PROGRAM",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all<T>(values: &[T], check: impl Fn(&T) -> bool) -> bool {
        values.iter().all(check)
    }

    #[test]
    fn capabilities_lose_their_prefix() {
        assert_eq!(capability("cap_net_admin").as_deref(), Ok("NET_ADMIN"));
        assert_eq!(capability("all").as_deref(), Ok("ALL"));
        assert!(all(&["", "CAP_", "NET", "CAP_CAP_CHOWN"], |text| capability(text).is_err()));
    }

    #[test]
    fn sysctls_are_the_containers_own() {
        let check = |name: &str, network, ipc: IpcMode| sysctl(name, "1", network, &ipc).map_err(|unfit| unfit.what);
        let bridge = |name: &str| check(name, &NetworkMode::Bridge, IpcMode::Private);
        let own = [
            "net.core.somaxconn",
            "net/ipv4/conf/eth0.1/forwarding",
            "kernel.shmmax",
            "fs.mqueue.msg_max",
            "kernel.sem",
        ];
        assert!(all(&own, |name| bridge(name).is_ok()));
        let hosts = ["kernel.panic", "vm.swappiness", "fs.file-max", "kernel.shmmax.x", "user.max_user_namespaces"];
        assert!(all(&hosts, |name| bridge(name).is_err_and(|what| what.contains("is not namespaced"))));
        let names =
            ["", "net", "net..x", "net/../kernel/panic", "net.a b", "x".repeat(600).as_str()].map(str::to_owned);
        assert!(all(&names, |name| bridge(name).is_err_and(|what| what.contains("no valid name"))));
        assert!(
            check("net.core.somaxconn", &NetworkMode::Host, IpcMode::Private).unwrap_err().contains("network_mode")
        );
        assert!(check("kernel.sem", &NetworkMode::Bridge, IpcMode::Host).unwrap_err().contains("ipc: host"));
        assert!(sysctl("kernel.sem", "1\n2", &NetworkMode::None, &IpcMode::Private).is_err());
    }

    #[test]
    fn short_values_are_validated() {
        assert!(all(&["r", "rw", "rwm", "mw"], |text| device_access(text).is_ok()));
        assert!(all(&["", "x", "rr", "rwmr", "r w"], |text| device_access(text).is_err()));
        assert!(all(&["c 1:3 r", "a *:* rwm", "b 8:* m"], |text| device_rule(text).is_ok()));
        assert!(
            all(&["", "c", "d 1:3 r", "c 1 r", "c 1:x r", "c 1:3 q", "c  1:3 r"], |text| device_rule(text).is_err())
        );
        assert!(all(&["nvidia.com/gpu=all", "v/c_1=0:1", "a.b-c/d=GPU-5f"], |text| cdi_device(text).is_ok()));
        assert!(all(&["", "gpu=0", "a/b", "a/b=", "a/b/c=0", "a/b=.", "a/b=x y"], |text| cdi_device(text).is_err()));
        assert!(all(&["0", "0-3", "0-1,3,5-6"], |text| cpuset(text).is_ok()));
        assert!(all(&["", "a", "3-1", "-1", "1-", "0,,1", "0;1", "99999"], |text| cpuset(text).is_err()));
        assert!(all(&["0", "adm", "docker-users"], |text| group(text).is_ok()));
        assert!(all(&["", "a:b", "a,b", "4294967295", "99999999999", "a b"], |text| group(text).is_err()));
        assert!(all(&["runsc", "io.x_1-2"], |text| runtime(text).is_ok()));
        assert!(all(&["", "-x", "a/b", "../x", "a b"], |text| runtime(text).is_err()));
        assert!(all(&["/dev/sda", "/dev/snd/"], |path| host_path(Path::new(path)).is_ok()));
        assert!(all(&["/", "dev/sda", "/dev/../x", ""], |path| host_path(Path::new(path)).is_err()));
    }

    #[test]
    fn a_soft_limit_is_at_most_the_hard_one() {
        let limit = |soft, hard| ulimit("nofile", Ulimit { soft, hard });
        assert!(limit(Some(1), Some(2)).is_ok() && limit(Some(1), None).is_ok() && limit(None, None).is_ok());
        assert!(limit(Some(2), Some(1)).is_err() && limit(None, Some(1)).is_err());
        assert!(ulimit("files", Ulimit { soft: None, hard: None }).is_err());
    }
}
