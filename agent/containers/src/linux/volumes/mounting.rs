//! Mounts other file systems with mount(8), which runs the helpers that NFS and CIFS need.

use std::{net::IpAddr, path::Path, process::Stdio, time::Duration};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use roster_model::{
    id::{NodeId, VolumeName},
    spec::FileSystem,
};
use roster_shim::external_runtime::PATH;
use tokio::process::Command;

use super::VolumeError;

/// Timeout, so that an unresponsive server does not block the container forever.
const DEADLINE: Duration = Duration::from_secs(30);
/// File system types that need a mount helper, and the package that provides it.
const HELPERS: [(&str, &str); 4] =
    [("nfs", "nfs-common"), ("nfs4", "nfs-common"), ("cifs", "cifs-utils"), ("smb3", "cifs-utils")];

/// Hints for the user, by a substring of the error output.
const ADVICE: [(&str, &str); 5] = [
    ("Resource temporarily unavailable", "this node may be unable to resolve the server's name: try its address"),
    ("access denied by server", "the server has no such directory, or does not export it to this node"),
    ("mount error(13)", "check `username` and `password` in the volume's options"),
    ("mount error(2)", "the server has no such share or directory"),
    ("mount error(22)", "one of the volume's options is unknown, or has a wrong value"),
];

/// The arguments of mount(8), without the mount point.
#[derive(Debug, Default, PartialEq, Eq)]
struct Call {
    arguments: Vec<String>,
    /// Passed to mount.cifs(8) in its environment, because arguments are visible to all users.
    password: Option<String>,
}

impl Call {
    fn of(file_system: &FileSystem) -> Self {
        let FileSystem { kind, options, device } = file_system;
        let is_cifs = matches!(kind.as_str(), "cifs" | "smb3");
        let mut options: Vec<&str> = options.split(',').collect();
        let password = if is_cifs { take_password(&mut options) } else { None };
        options.retain(|option| !option.is_empty());
        // Support the `addr=` option as it is written for Docker, which does not use mount(8).
        let address = options.iter().position(|option| option.starts_with("addr="));
        let address = address.filter(|_| is_cifs || kind.starts_with("nfs")).map(|at| (at, &options[at][5..]));
        let mut device = device.clone();
        if let Some((at, address)) = address
            // mount.cifs(8) accepts an IP address itself, and the name in the device may matter to the server.
            && (!is_cifs || address.parse::<IpAddr>().is_err())
            && let Some(from) = if is_cifs { on_host(&device, address) } else { exported_by(&device, address) }
        {
            device = from;
            options.remove(at);
        }
        let mut arguments = Vec::new();
        if !kind.is_empty() {
            arguments.extend(["-t".to_owned(), kind.clone()]);
        }
        if !options.is_empty() {
            arguments.extend(["-o".to_owned(), options.join(",")]);
        }
        // Keep a device name that starts with a hyphen from being parsed as an option.
        arguments.push("--".to_owned());
        arguments.push(if device.is_empty() { "none".to_owned() } else { device });
        Self { arguments, password }
    }
}

/// Extracts the password option with the kernel's syntax, on which Docker relies: two commas stand for a literal comma.
fn take_password(options: &mut Vec<&str>) -> Option<String> {
    let value =
        |option: &str| option.strip_prefix("password=").or_else(|| option.strip_prefix("pass=")).map(str::to_owned);
    let (at, mut password) = options.iter().enumerate().find_map(|(at, option)| Some((at, value(option)?)))?;
    options.remove(at);
    while at + 1 < options.len() && options[at].is_empty() {
        options.remove(at);
        password.push(',');
        password.push_str(options.remove(at));
    }
    Some(password)
}

/// Rewrites an NFS device, `:/srv` or `NAME:/srv`, to use the server at `address`.
fn exported_by(device: &str, address: &str) -> Option<String> {
    let path = if device.starts_with(':') { device } else { &device[device.find(":/")?..] };
    Some(if address.contains(':') { format!("[{address}]{path}") } else { format!("{address}{path}") })
}

/// Rewrites a CIFS device, `//NAME/share`, to use the server `name`.
fn on_host(device: &str, name: &str) -> Option<String> {
    let (_, share) = device.strip_prefix("//")?.split_once('/')?;
    Some(format!("//{name}/{share}"))
}

pub(super) async fn mount(
    name: &VolumeName,
    file_system: &FileSystem,
    at: &Path,
    node: &NodeId,
) -> Result<(), VolumeError> {
    let impossible = |reason: String| VolumeError::Impossible { what: format!("mounting volume {name}"), reason };
    let FileSystem { kind, options, device } = file_system;
    let binds = options.split(',').any(|option| matches!(option, "bind" | "rbind"));
    if binds && !Path::new(device).exists() {
        return Err(impossible(format!("its directory {device} does not exist on node {node}: create it there")));
    }
    if let Some((_, package)) = HELPERS.iter().find(|(known, _)| known == kind)
        && !PATH.split(':').any(|dir| Path::new(dir).join(format!("mount.{kind}")).exists())
    {
        return Err(impossible(format!("node {node} has no mount.{kind}: install {package} there")));
    }
    let call = Call::of(file_system);
    let mut command = Command::new("mount");
    if kind.starts_with("nfs") {
        // Otherwise mount.nfs retries for two minutes before it reports the error. The volume's own options come later
        // and override this.
        command.args(["-o", "retry=0"]);
    }
    command.args(&call.arguments).arg(at).env_clear().env("PATH", PATH).env("LC_ALL", "C").current_dir("/");
    command.envs(call.password.map(|password| ("PASSWD", password)));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).process_group(0);
    let step = format!("mount volume {name} ({kind} {device}) on node {node}");
    let failed = |source| VolumeError::Failed { step: step.clone(), source };
    let child = command.spawn().map_err(failed)?;
    let group = Group(child.id());
    match tokio::time::timeout(DEADLINE, child.wait_with_output()).await {
        Ok(output) => {
            // Do not kill the group: any remaining process, such as a FUSE daemon, serves the mount.
            std::mem::forget(group);
            let output = output.map_err(failed)?;
            if output.status.success() {
                return Ok(());
            }
            Err(failed(std::io::Error::other(reason(&String::from_utf8_lossy(&output.stderr), at))))
        }
        Err(_) => Err(failed(std::io::Error::other(format!("it timed out after {} s", DEADLINE.as_secs())))),
    }
}

/// The process group of mount(8), killed on drop, because its helper would otherwise keep retrying.
struct Group(Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0.and_then(|id| i32::try_from(id).ok()) {
            // Ignore errors: the processes may already have exited.
            _ = killpg(Pid::from_raw(leader), Signal::SIGKILL);
        }
    }
}

/// Turns the error output of mount(8) into a message for the user.
fn reason(output: &str, at: &Path) -> String {
    // Remove the temporary mount point and the reference to the manual, which do not help the user.
    let output = output.replace(&format!("{}: ", at.display()), "");
    let lines = output.lines().filter(|line| !line.starts_with("Refer to the "));
    let output = lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
    match ADVICE.iter().find(|(sign, _)| output.contains(sign)) {
        Some((_, advice)) => format!("{output}: {advice}"),
        None => output,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(kind: &str, options: &str, device: &str) -> (String, Option<String>) {
        let file_system = FileSystem { kind: kind.into(), options: options.into(), device: device.into() };
        let call = Call::of(&file_system);
        (call.arguments.join(" "), call.password)
    }

    #[test]
    fn what_is_written_for_docker_is_understood() {
        let plain = |text: &str| (text.to_owned(), None);
        assert_eq!(call("nfs", "addr=10.0.0.5,nolock,rw", ":/srv"), plain("-t nfs -o nolock,rw -- 10.0.0.5:/srv"));
        assert_eq!(call("nfs4", "rw,addr=fd00::5", ":/srv"), plain("-t nfs4 -o rw -- [fd00::5]:/srv"));
        assert_eq!(call("nfs", "rw", "files:/srv"), plain("-t nfs -o rw -- files:/srv"));
        assert_eq!(call("none", "bind", "/srv/data"), plain("-t none -o bind -- /srv/data"));
        assert_eq!(call("tmpfs", "size=1m", "tmpfs"), plain("-t tmpfs -o size=1m -- tmpfs"));
        assert_eq!(call("", "", ""), plain("-- none"));
    }

    #[test]
    fn a_password_is_no_argument() {
        let (arguments, password) = call("cifs", "username=shop,password=geheim,uid=1", "//files/shop");
        assert_eq!(arguments, "-t cifs -o username=shop,uid=1 -- //files/shop");
        assert_eq!(password.as_deref(), Some("geheim"));
    }

    #[test]
    fn the_address_counts_whatever_the_device_calls_its_server() {
        let arguments = |kind: &str, options: &str, device: &str| call(kind, options, device).0;
        assert_eq!(arguments("nfs", "addr=10.0.0.5,rw", "files:/srv"), "-t nfs -o rw -- 10.0.0.5:/srv");
        assert_eq!(arguments("nfs", "addr=nas.lan", "[fd00::5]:/srv"), "-t nfs -- nas.lan:/srv");
        let cifs = |options| arguments("cifs", options, "//files/shop/a b");
        assert_eq!(cifs("addr=10.0.0.5,guest"), "-t cifs -o addr=10.0.0.5,guest -- //files/shop/a b");
        assert_eq!(cifs("addr=nas.lan,guest"), "-t cifs -o guest -- //nas.lan/shop/a b");
    }

    #[test]
    fn two_commas_in_a_password_are_a_literal_comma() {
        for (written, meant) in
            [("password=a b,,c\"=d", "a b,c\"=d"), ("pass=", ""), ("password=a,,,,b", "a,,b"), ("password=a,,", "a,")]
        {
            let (arguments, password) = call("cifs", &format!("username=shop,{written},uid=1"), "//files/shop");
            assert_eq!(arguments, "-t cifs -o username=shop,uid=1 -- //files/shop", "{written}");
            assert_eq!(password.as_deref(), Some(meant), "{written}");
        }
    }

    #[test]
    fn mount_errors_come_with_advice() {
        let output =
            "mount error(13): Permission denied\nRefer to the mount.cifs(8) manual page (e.g. man mount.cifs)\n";
        let reported = "mount error(13): Permission denied: check `username` and `password` in the volume's options";
        assert_eq!(reason(output, Path::new("/run/1")), reported);
        assert_eq!(
            reason("mount: /run/1: unknown filesystem type 'x'.\n", Path::new("/run/1")),
            "mount: unknown filesystem type 'x'."
        );
    }
}
