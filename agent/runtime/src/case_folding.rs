//! Case-insensitive matching of config keys, such as `"Limit"`.
//!
//! Runtimes written in Go accept such keys. Without correction they would be unknown keys, and the container would run
//! without the limit or other setting.

use std::mem;

use serde_json::{Map, Value};

/// The keys of `linux.resources` and everything below it, sorted.
pub(crate) const RESOURCES: &[&str] = &[
    "access",
    "allow",
    "blockIO",
    "burst",
    "checkBeforeUpdate",
    "classID",
    "cpu",
    "cpus",
    "devices",
    "disableOOMKiller",
    "hcaHandles",
    "hcaObjects",
    "hugepageLimits",
    "idle",
    "kernel",
    "kernelTCP",
    "leafWeight",
    "limit",
    "major",
    "memory",
    "mems",
    "minor",
    "name",
    "network",
    "pageSize",
    "period",
    "pids",
    "priorities",
    "priority",
    "quota",
    "rate",
    "rdma",
    "realtimePeriod",
    "realtimeRuntime",
    "reservation",
    "shares",
    "swap",
    "swappiness",
    "throttleReadBpsDevice",
    "throttleReadIOPSDevice",
    "throttleWriteBpsDevice",
    "throttleWriteIOPSDevice",
    "type",
    "unified",
    "useHierarchy",
    "weight",
    "weightDevice",
];

/// The other keys of config.json, sorted, without those that occur only in other platforms' sections.
const OTHERS: &[&str] = &[
    "action",
    "additionalGids",
    "ambient",
    "annotations",
    "apparmorProfile",
    "architectures",
    "args",
    "bounding",
    "capabilities",
    "cgroupsPath",
    "class",
    "commandLine",
    "consoleSize",
    "containerID",
    "createContainer",
    "createRuntime",
    "cwd",
    "deadline",
    "defaultAction",
    "defaultErrnoRet",
    "destination",
    "domain",
    "domainname",
    "effective",
    "env",
    "errnoRet",
    "execCPUAffinity",
    "fileMode",
    "final",
    "flags",
    "gid",
    "gidMappings",
    "hard",
    "height",
    "hooks",
    "hostID",
    "hostname",
    "index",
    "inheritable",
    "initial",
    "intelRdt",
    "ioPriority",
    "linux",
    "listenerMetadata",
    "listenerPath",
    "maskedPaths",
    "memoryPolicy",
    "mountLabel",
    "mounts",
    "names",
    "namespaces",
    "nanosecs",
    "netDevices",
    "nice",
    "noNewPrivileges",
    "ociVersion",
    "oomScoreAdj",
    "op",
    "options",
    "path",
    "permitted",
    "personality",
    "policy",
    "poststart",
    "poststop",
    "prestart",
    "process",
    "readonly",
    "readonlyPaths",
    "resources",
    "rlimits",
    "root",
    "rootfsPropagation",
    "runtime",
    "scheduler",
    "seccomp",
    "secs",
    "selinuxLabel",
    "size",
    "soft",
    "solaris",
    "source",
    "startContainer",
    "syscalls",
    "sysctl",
    "terminal",
    "timeOffsets",
    "timeout",
    "uid",
    "uidMappings",
    "umask",
    "user",
    "username",
    "value",
    "valueTwo",
    "vm",
    "width",
    "windows",
    "zos",
];

/// Maps whose keys are chosen by the user or the kernel, and are therefore left unchanged.
const NAMED: [&str; 6] = ["annotations", "netDevices", "rdma", "sysctl", "timeOffsets", "unified"];

/// Corrects the key case of a config.json or part of one; `None` if it is already correct, as nearly all are.
pub(crate) fn corrected(json: &[u8]) -> serde_json::Result<Option<Value>> {
    if !may_differ(json) {
        return Ok(None);
    }
    Ok(Some(correct(serde_json::from_slice(json)?, &[RESOURCES, OTHERS], &mut |_| {})))
}

/// Calls `unknown` for each key that matches no known key, ignoring case.
pub(crate) fn correct(value: Value, known: &[&[&'static str]], unknown: &mut dyn FnMut(&str)) -> Value {
    match value {
        Value::Object(map) => {
            let mut corrected = Map::new();
            for (key, value) in map {
                let Some(standard) = standard(&key, known) else {
                    unknown(&key);
                    corrected.insert(key, value);
                    continue;
                };
                let value = match value {
                    Value::Object(named) if NAMED.contains(&standard) => {
                        named.into_iter().map(|(name, value)| (name, correct(value, known, unknown))).collect()
                    }
                    value => correct(value, known, unknown),
                };
                corrected.insert(standard.to_owned(), value);
            }
            Value::Object(corrected)
        }
        Value::Array(all) => all.into_iter().map(|value| correct(value, known, unknown)).collect(),
        other => other,
    }
}

fn standard(key: &str, known: &[&[&'static str]]) -> Option<&'static str> {
    let exact = known.iter().find_map(|keys| keys.binary_search(&key).ok().map(|index| keys[index]));
    exact.or_else(|| known.iter().copied().flatten().copied().find(|standard| standard.eq_ignore_ascii_case(key)))
}

/// A quick check of the quoted strings before colons, without parsing the JSON.
fn may_differ(json: &[u8]) -> bool {
    let mut last: &[u8] = &[];
    json.split(|byte| *byte == b'"').any(|piece| {
        let key = mem::replace(&mut last, piece);
        let key = if piece.trim_ascii_start().starts_with(b":") { str::from_utf8(key).ok() } else { None };
        key.is_some_and(|key| standard(key, &[RESOURCES, OTHERS]).is_some_and(|standard| standard != key))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_sorted_and_unambiguous() {
        let mut all: Vec<_> = [RESOURCES, OTHERS].concat().iter().map(|key| key.to_lowercase()).collect();
        all.sort();
        assert!(RESOURCES.is_sorted() && OTHERS.is_sorted() && all.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn user_chosen_keys_are_unchanged() {
        let json =
            br#"{ "Annotations": { "Path": "PATH" }, "linux": { "sysctl": { "kernel.Name": "1", "Name": "" } } }"#;
        let corrected = corrected(json).expect("JSON").expect("another spelling").to_string();
        assert_eq!(corrected, r#"{"annotations":{"Path":"PATH"},"linux":{"sysctl":{"Name":"","kernel.Name":"1"}}}"#);
    }

    #[test]
    fn a_file_as_the_standard_wants_it_stays_as_it_is() {
        let json =
            r#"{ "process": { "args": ["Limit", "x"], "env": ["A=\"Limit\": 1"] }, "later": { "Unknown" : 1 } }"#;
        assert_eq!(corrected(json.as_bytes()).expect("JSON"), None);
    }
}
