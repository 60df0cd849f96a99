//! Sets the AppArmor profile and SELinux label for the next exec.
//!
//! Call this in the process that will execute the program, or in the one that forks it, while the root is still the
//! host's: the image could provide a fake `/proc` ([`procfs`]). The kernel preserves the setting across fork and clears
//! it on the first exec; a hook that runs in between applies its own inherited copy. The setting needs no privileges
//! beyond the security module's policy, so it can be made this early.

use std::{fs, io, path::Path};

use oci_spec::runtime::Process;

use super::procfs;
use crate::error::{StartError, Step};

/// The agent's default profile. It restricts nothing, so a process runs without it if it is unavailable: the
/// healthchecks of a running container must not fail because the profile was unloaded.
pub const DEFAULT_APPARMOR_PROFILE: &str = "roster-default";

const APPARMOR_ENABLED: &str = "/sys/module/apparmor/parameters/enabled";
/// The kernel creates this directory only if SELinux is enabled.
const SELINUX: &str = "/sys/fs/selinux";

/// Fails if the host lacks the requested security module, because the process would run unconfined.
pub fn set_exec_labels(process: &Process) -> Result<(), StartError> {
    if let Some(label) = asked(process.selinux_label()) {
        if !Path::new(SELINUX).exists() {
            return Err(absent("SELinux label", label, SELINUX));
        }
        procfs::write_own("attr/exec", label).step(|| format!("apply the SELinux label {label}"))?;
    }
    if let Some(profile) = asked(process.apparmor_profile()) {
        match fs::read_to_string(APPARMOR_ENABLED) {
            Ok(enabled) if enabled.starts_with('Y') => apply_apparmor_profile(profile)?,
            _ if profile == "unconfined" || profile == DEFAULT_APPARMOR_PROFILE => {}
            _ => return Err(absent("AppArmor profile", profile, APPARMOR_ENABLED)),
        }
    }
    Ok(())
}

fn asked(label: &Option<String>) -> Option<&str> {
    label.as_deref().filter(|label| !label.is_empty())
}

fn absent(what: &str, label: &str, place: &str) -> StartError {
    let module = what.split(' ').next().unwrap_or(what);
    let reason = format!("{module} is not enabled on this host ({place}): remove it from the configuration");
    StartError::impossible(format!("running under the {what} {label}"), reason)
}

/// AppArmor has its own file since Linux 5.8; older kernels have one shared by all security modules.
fn apply_apparmor_profile(profile: &str) -> Result<(), StartError> {
    let wish = format!("exec {profile}");
    let what = || format!("apply the AppArmor profile {profile}");
    match procfs::write_own("attr/apparmor/exec", &wish) {
        // A profile that is not loaded also gives ENOENT; the second file then reports it again.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => return result.step(what),
    }
    match procfs::write_own("attr/exec", &wish) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && profile == DEFAULT_APPARMOR_PROFILE => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(StartError::impossible(what(), "it is not loaded on this host: see apparmor_parser(8)"))
        }
        result => result.step(what),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::in_child::{failure, in_child};

    fn process(field: &str, label: &str) -> Process {
        let mut process = serde_json::json!({"user": {}, "cwd": "/"});
        process[field] = label.into();
        serde_json::from_value(process).unwrap()
    }

    #[test]
    fn nothing_is_asked_for_by_an_empty_label() {
        for field in ["apparmorProfile", "selinuxLabel"] {
            assert_eq!(in_child(|| failure(set_exec_labels(&process(field, "")))), "");
        }
        assert_eq!(in_child(|| failure(set_exec_labels(&process("apparmorProfile", "unconfined")))), "");
    }

    #[test]
    fn the_default_profile_is_optional() {
        assert_eq!(in_child(|| failure(set_exec_labels(&process("apparmorProfile", DEFAULT_APPARMOR_PROFILE)))), "");
    }

    #[test]
    fn a_label_that_the_host_cannot_give_is_refused() {
        let apparmor = in_child(|| failure(set_exec_labels(&process("apparmorProfile", "no such profile"))));
        assert!(apparmor.contains("AppArmor is not enabled") || apparmor.contains("it is not loaded"), "{apparmor}");
        let selinux = in_child(|| failure(set_exec_labels(&process("selinuxLabel", "no such label"))));
        assert!(selinux.contains("SELinux is not enabled") || selinux.contains("apply the SELinux"), "{selinux}");
    }
}
