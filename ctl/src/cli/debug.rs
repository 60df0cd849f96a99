//! Arguments of `debug`, which inspects containers with the node's programs.

use clap::Args;
use clap_complete::ArgValueCompleter;

use super::{Inside, Output};
use crate::complete;

pub(super) const HELP: &str = "\
Uses the programs installed on the container's node (sh, ls, ps, strace, ip and so on), so the image needs none. /usr, \
/bin, /sbin and /lib* come from the node, read-only. Everything else is the container's; its whole root, with its own \
/usr, is at /container. User, limits, network and security settings are the container's, as with `rctl exec`. Without \
COMMAND you get a shell.

The last failed container of each replica is kept with its files and log until the next one fails, or the replica or \
its service is removed. --failed opens that container, as does a TARGET that is not running. It has no network, bind \
mounts are read-only, and only one session can be open at a time. --failed also works with `diff`, `export`, `cp` and \
`logs`. --info shows how the container exited and its resource usage.

Exit codes: the same as those of `rctl exec`.

Examples:
  rctl debug web.2
  rctl debug --failed web.2 cat /var/log/app.log
  rctl debug -u root web.2 -- strace -p 1
  rctl debug --info web.2";

#[derive(Debug, Args)]
pub struct Debug {
    #[command(flatten)]
    pub inside: Inside,
    /// Open the last failed container instead of the running one
    #[arg(long)]
    pub failed: bool,
    /// Only show how the last failed container exited, and its resource usage
    #[arg(long, conflicts_with_all = ["interactive", "tty", "user", "workdir", "env", "privileged", "command"])]
    pub info: bool,
    #[command(flatten)]
    pub output: Output,
    /// A service, a replica, or a task id or id prefix
    #[arg(add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// The program and its arguments [default: a shell]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}
