//! Explains why a cgroup controller is unavailable, if the cause is known.

use std::fs;

/// A kernel booted with `cgroup_disable=memory`, as on Raspberry Pi OS, lacks that controller entirely. `otherwise` is
/// the advice for a controller that is missing for any other reason.
pub(super) fn reason(controller: &str, otherwise: String) -> String {
    // Without /proc the cause cannot be determined.
    let parameters = fs::read_to_string("/proc/cmdline").unwrap_or_default();
    if !is_disabled(controller, &parameters) {
        return otherwise;
    }
    format!(
        "the kernel was started with cgroup_disable={controller}: remove that from its command line (on a Raspberry Pi: \
         add cgroup_enable={controller} to the line in /boot/firmware/cmdline.txt) and restart the host, or set no limit \
         that needs it"
    )
}

/// The last matching kernel parameter wins.
fn is_disabled(controller: &str, parameters: &str) -> bool {
    let about = |parameter: &str| {
        let (name, controllers) = parameter.split_once('=')?;
        let disables = match name {
            "cgroup_disable" => true,
            "cgroup_enable" => false,
            _ => return None,
        };
        controllers.split(',').any(|named| named == controller).then_some(disables)
    };
    parameters.split_ascii_whitespace().filter_map(about).next_back().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_parameters_say_what_is_disabled() {
        let pi = "coherent_pool=1M cgroup_disable=memory console=tty1 root=PARTUUID=1-02 rootwait";
        assert!(is_disabled("memory", pi) && !is_disabled("cpu", pi));
        assert!(!is_disabled("memory", &format!("{pi} cgroup_enable=memory")));
        assert!(is_disabled("memory", "cgroup_disable=pids,memory"));
        assert!(!is_disabled("memory", "quiet splash"));
    }
}
