//! Seccomp profiles in Docker's format: a superset of runtime-spec's `linux.seccomp`, in which an entry may depend on
//! the container's capabilities and on the node. This module is pure; the node that runs the container decides which
//! entries apply.

use serde::Deserialize;

/// Maximum bytes of a profile. Docker's default has 15 KiB without whitespace. The Raft log holds one copy per spec
/// version.
pub const MAX_PROFILE: usize = 64 * 1024;

/// The actions of runtime-spec, except SCMP_ACT_NOTIFY, which needs a listener.
const ACTIONS: [&str; 8] = [
    "SCMP_ACT_KILL",
    "SCMP_ACT_KILL_PROCESS",
    "SCMP_ACT_KILL_THREAD",
    "SCMP_ACT_TRAP",
    "SCMP_ACT_ERRNO",
    "SCMP_ACT_TRACE",
    "SCMP_ACT_ALLOW",
    "SCMP_ACT_LOG",
];
const OPERATORS: [&str; 7] =
    ["SCMP_CMP_NE", "SCMP_CMP_LT", "SCMP_CMP_LE", "SCMP_CMP_EQ", "SCMP_CMP_GE", "SCMP_CMP_GT", "SCMP_CMP_MASKED_EQ"];
const LAST_ARGUMENT: u64 = 5;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Profile {
    pub default_action: String,
    pub default_errno_ret: Option<u32>,
    /// Only in the old format.
    #[serde(default, deserialize_with = "or_null")]
    pub architectures: Vec<String>,
    #[serde(default, deserialize_with = "or_null")]
    pub arch_map: Vec<Architecture>,
    #[serde(default)]
    pub flags: Vec<String>,
    pub listener_path: Option<String>,
    #[serde(default)]
    pub syscalls: Vec<Syscalls>,
}

/// A node of this architecture also runs programs of the sub-architectures.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Architecture {
    #[serde(default)]
    pub architecture: String,
    #[serde(default, deserialize_with = "or_null")]
    pub sub_architectures: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Syscalls {
    #[serde(default)]
    pub names: Vec<String>,
    /// Only in the old format.
    #[serde(default)]
    pub name: String,
    pub action: String,
    pub errno_ret: Option<u32>,
    #[serde(default, deserialize_with = "or_null")]
    pub args: Vec<Argument>,
    #[serde(default)]
    pub includes: Condition,
    #[serde(default)]
    pub excludes: Condition,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Argument {
    pub index: u64,
    pub value: u64,
    #[serde(default)]
    pub value_two: u64,
    pub op: String,
}

/// Matches if all of `caps`, `min_kernel` and one of `arches` match.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    #[serde(deserialize_with = "or_null")]
    pub caps: Vec<String>,
    /// Go's architecture names, such as `amd64`.
    #[serde(deserialize_with = "or_null")]
    pub arches: Vec<String>,
    pub min_kernel: Option<String>,
}

fn or_null<'de, T: Deserialize<'de>, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    Ok(Option::<Vec<T>>::deserialize(from)?.unwrap_or_default())
}

impl Profile {
    /// # Errors
    /// A message that explains why the profile is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_PROFILE {
            return Err(format!("it has {} bytes; {MAX_PROFILE} are allowed", text.len()));
        }
        let profile: Self =
            serde_json::from_str(text).map_err(|error| format!("it is not a seccomp profile: {error}"))?;
        if profile.listener_path.as_ref().is_some_and(|path| !path.is_empty()) {
            return Err("a seccomp listener (listenerPath, SCMP_ACT_NOTIFY) is not supported".to_owned());
        }
        profile.check_words()?;
        Ok(profile)
    }

    /// Rejects the actions, operators and argument indexes that every node would reject.
    fn check_words(&self) -> Result<(), String> {
        let actions = self.syscalls.iter().map(|calls| &calls.action).chain([&self.default_action]);
        let args = || self.syscalls.iter().flat_map(|calls| &calls.args);
        for (field, word, known) in actions
            .map(|action| ("action", action, ACTIONS.as_slice()))
            .chain(args().map(|arg| ("op", &arg.op, OPERATORS.as_slice())))
        {
            if !known.contains(&word.as_str()) {
                return Err(format!("there is no {field} {word:?}: use one of {}", known.join(", ")));
            }
        }
        match args().find(|arg| arg.index > LAST_ARGUMENT) {
            Some(arg) => Err(format!("system calls have no argument {}, only 0 to {LAST_ARGUMENT}", arg.index)),
            None => Ok(()),
        }
    }

    /// Removes the whitespace from a profile, to store it in the spec. The size limit applies to the result.
    ///
    /// # Errors
    /// See [`Self::parse`].
    pub fn compact(text: &str) -> Result<String, String> {
        let value: serde_json::Value =
            serde_json::from_str(text).map_err(|error| format!("it is not valid JSON: {error}"))?;
        let text = value.to_string();
        Self::parse(&text).map(|_| text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_of_both_formats_are_read_and_others_are_refused() {
        let new = r#"{"defaultAction": "SCMP_ACT_ERRNO", "archMap": [{"architecture": "SCMP_ARCH_X86_64"}],
            "syscalls": [{"names": ["read"], "action": "SCMP_ACT_ALLOW", "args": null, "comment": "",
                          "includes": {"caps": ["CAP_SYS_ADMIN"], "minKernel": "4.8"}, "excludes": {}}]}"#;
        let old = r#"{"defaultAction": "SCMP_ACT_ALLOW",
            "syscalls": [{"name": "clone", "action": "SCMP_ACT_ERRNO",
                          "args": [{"index": 0, "value": 1, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]}]}"#;
        assert_eq!(Profile::parse(new).unwrap().syscalls[0].includes.min_kernel.as_deref(), Some("4.8"));
        assert_eq!(Profile::parse(old).unwrap().syscalls[0].name, "clone");
        assert!(!Profile::compact(new).unwrap().contains('\n'));
        let argument = |index: u8, op: &str| {
            format!(
                r#"{{"defaultAction": "SCMP_ACT_LOG", "syscalls": [{{"name": "clone", "action": "SCMP_ACT_ALLOW",
                    "args": [{{"index": {index}, "value": 1, "op": "{op}"}}]}}]}}"#
            )
        };
        for (bad, why) in [
            ("[]", "not a seccomp profile"),
            ("{}", "missing field `defaultAction`"),
            (r#"{"defaultAction": "x", "listenerPath": "/l"}"#, "listener"),
            (r#"{"defaultAction": "SCMP_ACT_FOO"}"#, "no action \"SCMP_ACT_FOO\": use one of SCMP_ACT_KILL, "),
            (r#"{"defaultAction": "SCMP_ACT_LOG", "syscalls": [{"action": "allow"}]}"#, "no action \"allow\""),
            (&argument(0, "EQ"), "no op \"EQ\""),
            (&argument(6, "SCMP_CMP_EQ"), "no argument 6, only 0 to 5"),
            (&format!("\"{}\"", "x".repeat(MAX_PROFILE)), "are allowed"),
        ] {
            let error = Profile::parse(bad).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
