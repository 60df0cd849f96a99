//! Arguments of the commands that act on running containers.

use std::path::PathBuf;

use clap::Args;
use clap_complete::ArgValueCompleter;

use super::{
    Output, Reveal, Revisions, Shape, Waiting,
    values::{Moment, moment},
};
use crate::complete;

#[derive(Debug, Args)]
#[command(after_help = "\
TARGET is a service or a whole stack (all running replicas), a replica (web.2), or a task id. If the container exits, \
its restart policy decides whether and when it is replaced. `rctl restart` always replaces it; `rctl scale` and `rctl \
rm` stop it permanently.

Examples:
  rctl kill web.2                 SIGKILL
  rctl kill -s HUP web            every replica reloads its configuration")]
pub struct Kill {
    /// The signal, such as SIGHUP, HUP, 1 or RTMIN+3
    #[arg(short, long, value_name = "SIGNAL", default_value = "SIGKILL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub signal: String,
    /// Services, stacks, replicas, or task ids or id prefixes
    #[arg(required = true, value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
TARGET is a service or a whole stack, whose replicas are replaced as in an update, with the parallelism, order and \
delay of `update_config`. For a replica (web.2) or a task id, only that task is stopped, and it is replaced \
immediately. Tasks that have exited or are waiting for a retry are restarted too.

If the tag of a service without `build` was loaded or built again, restarting the whole service takes the new image.

Waits until the new replicas are up; Ctrl-C only stops the wait.

Examples:
  rctl restart web
  rctl restart web.2
  rctl restart hello --detach")]
pub struct Restart {
    /// Services, stacks, replicas, or task ids or id prefixes [default: the project]
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
    #[command(flatten)]
    pub waiting: Waiting,
}

#[derive(Debug, Args)]
#[command(after_help = "\
PIDs and users are those inside the container. CPU is the average usage of one core over the process's lifetime, TIME \
its total CPU time, MEMORY its resident memory.

Examples:
  rctl top web.2
  rctl top web                    every replica
  rctl top -o json web.2")]
pub struct Top {
    /// A service, a stack, a replica, or a task id or id prefix [default: the project]
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Updated every second until Ctrl-C. CPU 100 % is one core. MEMORY excludes page cache that can be freed immediately; \
its limit is the container's, or else the host's. NETWORK (received / sent) and DISK (read / written) are totals since \
the container started. FILES is the size of its writable layer if that is limited (storage_opt). PRESSURE is the share \
of the last ten seconds in which some process waited for CPU / memory / disk, if the kernel measures it (cgroup v2).

Without a TARGET, a table of the nodes that are Ready follows. Its FILES is the file system of the agent's data directory.

--since prints past usage once. The nodes keep a sample per minute for a day. NETWORK and DISK are then mean rates. \
A spike or a whole container between two samples is missed.

Examples:
  rctl stats                      every container and node
  rctl stats web db
  rctl stats --nodes
  rctl stats --since 12h shop     even if it was removed
  rctl stats --no-stream -o json | jq -r '.[] | select(.cpu_percent > 90) | .name'")]
pub struct Stats {
    /// Services, stacks, replicas, or task ids or id prefixes [default: all running containers]
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
    /// Show nodes instead of containers; each TARGET is then a node
    #[arg(long, alias = "hosts")]
    pub nodes: bool,
    /// Show past usage since this time: 12h (ago), or 2026-01-31T12:00:00Z
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub since: Option<Moment>,
    /// Show past usage only up to this time
    #[arg(long, value_name = "WHEN", value_parser = moment, requires = "since")]
    pub until: Option<Moment>,
    /// Measure for one second, print the result and exit
    #[arg(long)]
    pub no_stream: bool,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub shape: Shape,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Freezes all processes of the container until `rctl unpause`; they keep their memory and connections. Meanwhile \
published ports route to the other replicas, and the healthcheck is suspended. The container can still be stopped, \
replaced and killed, and stays paused when Roster's daemons restart. Signals other than SIGKILL arrive when it resumes.

Examples:
  rctl pause web.2
  rctl pause web                  every running replica")]
pub struct Pause {
    /// Services, stacks, replicas, or task ids or id prefixes
    #[arg(required = true, value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  rctl unpause web.2\n  rctl unpause web")]
pub struct Unpause {
    /// Services, stacks, replicas, or task ids or id prefixes
    #[arg(required = true, value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub targets: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
For a container, each line is A (added), C (changed) or D (deleted) and a path; a directory is C if its owner, mode or \
contents changed. Mounts are excluded. Special characters in names are escaped as in C.

For a stack, shows what the later revision changed, service by service and field by field. `rctl history STACK` lists \
the revisions. For secrets, it shows only that they changed.

Examples:
  rctl diff web.2
  rctl diff --failed web.2        the last container that failed
  rctl diff -o json web.2
  rctl diff shop 3..5             two revisions of the stack shop
  rctl diff shop 3                everything since revision 3")]
pub struct Diff {
    /// A service with one replica, a replica, or a task id or id prefix; or a stack
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// For a stack: two revisions to compare, or one to compare with the latest
    #[arg(value_name = "REVISION[..REVISION]", conflicts_with = "failed")]
    #[arg(add = ArgValueCompleter::new(complete::revisions))]
    pub revisions: Option<Revisions>,
    #[command(flatten)]
    pub reveal: Reveal,
    /// Use the last failed container instead of the running one
    #[arg(long)]
    pub failed: bool,
    #[command(flatten)]
    pub output: Output,
}

impl Diff {
    /// No container name contains `..`, so such a target is a revision range whose stack name is missing.
    pub fn is_of_revisions(&self) -> bool {
        self.revisions.is_some() || self.target.contains("..")
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
The new image is the container's image plus one layer with the files that the container added, changed and removed, \
excluding mounts. The container's node and one other node store it; the rest fetch it on demand. The image keeps its \
configuration, as modified by --change; settings from the service's spec are not copied into it. The container is \
paused while its files are read.

Examples:
  rctl commit web.2 web:fixed
  rctl commit -m 'with the schema' -a ann db.1 db:seeded
  rctl commit -c 'CMD [\"serve\"]' -c 'ENV MODE=demo' -c 'EXPOSE 80' web.1 demo")]
pub struct Commit {
    /// A message for the image's history
    #[arg(short, long, value_name = "TEXT")]
    pub message: Option<String>,
    /// The author, for the image's history
    #[arg(short, long, value_name = "NAME")]
    pub author: Option<String>,
    /// Change the configuration with a Dockerfile instruction: CMD, ENTRYPOINT, ENV, LABEL, WORKDIR, USER, EXPOSE,
    /// VOLUME or STOPSIGNAL; can be repeated
    #[arg(short, long, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Do not pause the container; files that it is writing may be incomplete
    #[arg(long)]
    pub no_pause: bool,
    /// A container, a service with one replica, a replica, or a task id or id prefix
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// The new image's name [default: none, so that only its ID refers to it]
    #[arg(value_name = "IMAGE[:TAG]")]
    pub image: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Exports the files as the container sees them, excluding mounts. The container keeps running; use `rctl pause` first if \
you need a consistent snapshot.

Examples:
  rctl export web.2 -o web.tar
  rctl export web.2 | tar -x -C /mnt")]
pub struct Export {
    /// A service with one replica, a replica, or a task id or id prefix
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// Use the last failed container instead of the running one
    #[arg(long)]
    pub failed: bool,
    /// Write to this file, which appears once it is complete [default: standard output]
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub output: Option<PathBuf>,
}
