//! Definition of the command line and its help text.

mod aliases;
mod backup;
mod build;
mod cluster;
mod command_start;
mod compose;
mod containers;
mod debug;
mod experiment;
pub(crate) mod fault;
mod grammar;
mod history;
mod image;
mod live;
mod network;
mod node;
mod placement;
mod plain;
mod registry;
mod rollout;
mod secret;
mod serve;
mod settings;
mod setup;
mod show;
mod spec;
mod timeline;
mod values;
mod volume;

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use roster_client::{ConnectOptions, Variables};
use roster_model::report::ServicePlan;

pub use self::backup::{BackupStack, Excluded, RestoreStack};
pub use self::build::{Build, StepNetwork};
pub use self::cluster::{
    AgentDir, Cluster, Confirm, Context, Init, Join, MachineRole, Restore, Setting, Token, User, UserRole, What,
};
pub use self::compose::{DownStack, Project, Pull, RemovedImages, UpStack};
pub use self::containers::{Commit, Diff, Export, Kill, Pause, Restart, Stats, Top, Unpause};
pub use self::debug::Debug;
pub use self::experiment::{Experiment, ReportExperiments, RunExperiment};
pub use self::fault::{Cut, Daemon, EndFaults, Fault, FaultDuration, KillFault, Slow, Squeeze};
pub use self::grammar::{command, parse};
pub use self::history::{History, Rollback, Why};
pub use self::image::{Image, Nodes};
pub use self::live::{Attach, Cp, DetachOptions, Exec, Inside, Place, Process, Run};
pub use self::network::{CreateNetwork, Network};
pub use self::node::{Drain, Label, LabelChange, Maintain, Node, Nodes as NamedNodes, RemoveNodes};
pub use self::placement::{Rebalance, Simulate};
pub use self::plain::{Container, Create, DockerApi, Force, Rename, Start, Stop, System, Wait};
pub use self::registry::{Login, Logout, Push, Search};
pub use self::rollout::{ChangeRollout, Rollout, RolloutStatus, RolloutTarget};
pub use self::secret::{CreateKept, Kept};
pub use self::serve::{PortForward, Ui};
pub use self::settings::Settings;
pub use self::setup::{AddNodes, CheckCluster, Remote, Skip, Up, Upgrade};
pub use self::show::{Inspect, Kind, Listing, Logs, Output, Ps, Services, Shape};
pub use self::spec::{ComposeOptions, Config, Document, Fetch, Files, PullPolicy, SpecFile};
pub use self::timeline::{Events, Incidents};
pub use self::values::{Moment, Revisions, Since, Tail};
use self::values::{duration, replicas};
pub use self::volume::{
    CreateVolume, ExportVolume, ImportVolume, MoveLimits, MoveVolume, RemoveVolumes, RevertVolume, SnapshotVolume,
    Volume,
};
use crate::{complete, render::Format};

const EXAMPLES: &str = "\
Cluster selection (the first of these that is set applies):
  --endpoint           that controller, with the credentials of --credentials or --context
  --context            that context's controllers
  --credentials        the controllers listed in the file
  ROSTER_ENDPOINT      like --endpoint; warns if it overrides the current context
  ROSTER_CREDENTIALS   like --credentials, with the same warning
  ROSTER_CONTEXT       like --context
  rctl context use     that context's controllers
  none of them         this host's controller, at /run/roster/controller.sock

Examples:
  rctl plan                      preview an apply of compose.yaml
  rctl apply                     apply, and wait until it is done
  rctl ps                        every replica, and why it is not running
  rctl logs -f web               follow the logs of all replicas of web
  rctl exec -it web.2 sh         a shell in one of them
  rctl run -p 8080:80 nginx      a single container, as with Docker
  rctl run --rm web ./migrate    another command with the same image and settings
  rctl cp web.2:/var/log .       copy files out of a container
  rctl scale web=5               run five replicas
  rctl rm hello                  remove the whole stack

Exit codes:
  0    success
  1    an error, which is printed
  2    `plan`, or --dry-run of `apply` or of a command that uses SSH: there are changes to apply
  3    applied, but not seen to come up, or `cluster check` failed; the cause is printed
  130  Ctrl-C stopped the wait, not the change
`exec` and `run` exit with the code of the program they ran; see their --help.";

#[derive(Debug, Parser)]
#[command(name = "rctl", version, about = "Run containers from a Compose file on one host or many", after_help = EXAMPLES)]
#[command(max_term_width = 100, disable_help_subcommand = true, arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    pub connection: Connection,

    /// Use colours: on a terminal only (auto), always or never. NO_COLOR is respected
    #[arg(long, alias = "ansi", global = true, value_enum, default_value_t = Color::Auto, value_name = "WHEN")]
    pub color: Color,

    #[command(flatten)]
    pub project: Project,

    #[command(subcommand)]
    pub command: Command,
}

/// clap does not read the environment variables, so that precedence is decided in one place, [`ConnectOptions`].
#[derive(Clone, Debug, Args)]
pub struct Connection {
    /// A controller, as HOST:PORT or unix:///PATH; several separated by commas [env: ROSTER_ENDPOINT]
    #[arg(long, global = true, value_name = "ENDPOINT", value_delimiter = ',')]
    pub endpoint: Vec<String>,

    /// The cluster to use, by its name in `rctl context ls` [env: ROSTER_CONTEXT]
    #[arg(long, global = true, value_name = "NAME", add = ArgValueCompleter::new(complete::contexts))]
    pub context: Option<String>,

    /// Authenticate with this file from `rctl user add` [env: ROSTER_CREDENTIALS]
    #[arg(long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub credentials: Option<PathBuf>,

    /// Read from a single controller, without a leader; may be out of date
    #[arg(long, global = true)]
    pub stale: bool,

    /// How long to retry when no controller is available
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration, default_value = "10s")]
    pub request_timeout: Duration,

    /// Do not ask for confirmation. A script needs this to change another user's or project's stack
    #[arg(short, long, global = true)]
    pub yes: bool,
}

impl Connection {
    pub fn options(self) -> ConnectOptions {
        let Self { endpoint, context, credentials, stale, request_timeout, yes } = self;
        ConnectOptions {
            endpoints: endpoint,
            context,
            credentials,
            variables: Variables::read(),
            stale,
            request_timeout,
            on_notice: Some(roster_ctl_common::notice::print),
            task: None,
            assume_yes: yes,
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Color {
    Auto,
    Always,
    Never,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make the cluster match a Compose file
    #[command(after_help = "\
Shows the plan, applies it (planning again if the stack changed in between), then waits until every replica is up. \
Services of the stack that are missing from the file are listed, and removed only with --prune. A terminal shows \
only what changes; `rctl plan` lists every service.

If only other users have applied the stack, or you applied it from another project, rctl asks for confirmation on a \
terminal. It also asks before an empty volume replaces a service's data, and before new constraints stop every \
replica. A script needs --yes instead, except to take over a stack from the same Git repository. Set \
COMPOSE_PROJECT_NAME to get a stack of your own.

Examples:
  rctl apply
  rctl apply web                 only this service, with its edited sources
  rctl apply --prune --rollback-on-failure
  rctl apply -f compose.yaml -f compose.prod.yaml
  TAG=1.4 rctl apply -p shop compose.yaml
  generate-spec | rctl apply -p lab -")]
    Apply(Apply),

    /// Apply a Compose file and wait, like `docker compose up -d --wait`
    #[command(after_help = "\
This is `rctl apply`, except that it also waits with -d. Without -d, it then prints the output of each named SERVICE \
that has finished. `rctl logs -f` follows the others.

Examples:
  rctl up -d --build
  rctl -f compose.dev.yaml --profile tools up
  rctl up --remove-orphans --wait-timeout 60")]
    Up(UpStack),

    /// Remove the project's stack, like `docker compose down`
    #[command(after_help = "\
Volumes are kept unless you pass -v. It succeeds if nothing is deployed.

Examples:
  rctl down
  rctl down -v -p staging")]
    Down(DownStack),

    /// Show what an apply would do, without doing it
    #[command(after_help = "\
Exit codes: 0 nothing to do, 2 there are changes, 1 an error.

Examples:
  rctl plan spec.yaml
  rctl plan spec.yaml; test $? -ne 1 && echo the file is valid
  rctl plan -o json spec.yaml")]
    Plan(Plan),

    /// Bring the files that containers wrote into the checkout
    #[command(after_help = spec::FETCH)]
    Fetch(Fetch),

    /// Show how the replicas of a Compose file would be placed on simulated nodes
    #[command(after_help = placement::SIMULATE)]
    Simulate(Simulate),

    /// Validate and merge Compose files, or manage the configs stored in the cluster
    #[command(after_help = "\
Merges all files, resolves variables, `include`, `extends` and profiles, and makes all paths absolute. Applying the \
output is equivalent to applying the files. Secrets that the files define inline as `content` are printed too. No \
controller is contacted.

Examples:
  rctl config
  rctl config -q compose.yaml && echo valid
  rctl config -f compose.yaml -f compose.prod.yaml --profile debug
  rctl config --images -f compose.yaml
  rctl config ls                 the configs stored in the cluster")]
    Config(Config),

    /// List the revisions of stacks, and what each one changed
    #[command(after_help = history::HISTORY)]
    History(History),

    /// Apply an earlier revision of a stack again
    #[command(after_help = history::ROLLBACK)]
    Rollback(Rollback),

    /// Save all data of a stack as a tar archive, while it runs
    #[command(after_help = backup::BACKUP)]
    Backup(BackupStack),

    /// Replace the data of a stack with that of a backup, on any cluster
    #[command(after_help = backup::RESTORE)]
    Restore(RestoreStack),

    /// Follow, pause, resume or undo updates
    #[command(subcommand, arg_required_else_help = true)]
    Rollout(Rollout),

    /// List tasks: where each replica runs, or why it does not
    #[command(after_help = "\
If -f, -p or --project-directory precedes the command, it lists only that project, and -q omits the tasks that have \
ended, as in Docker Compose.

Examples:
  rctl ps                              all stacks
  rctl ps hello                        one stack
  rctl ps web                          one service
  rctl ps -a web                       also tasks that exited and were replaced
  rctl ps -o wide                      also PIDs, addresses and published ports
  rctl ps --filter state=running -q    only the ids of running tasks
  rctl ps -o json                      for scripts")]
    Ps(Ps),

    /// Explain why replicas are running or not
    #[command(after_help = history::WHY)]
    Why(Why),

    /// List services
    #[command(after_help = "\
Examples:
  rctl services
  rctl services hello -o yaml
  rctl services --filter name=web --format '{{.Name}} {{.Up}}/{{.Wanted}}'")]
    Services(Services),

    /// Show details of a service, a task or a node
    #[command(after_help = "\
TARGET is a service (web, hello/web), a replica (web.2), a task id or id prefix, or a node.

Examples:
  rctl inspect web
  rctl inspect web.2                       with the earlier tasks of this replica
  rctl inspect --compose hello             the whole stack as a Compose file for `rctl apply`
  rctl inspect -o json vm1
  rctl inspect --format '{{.Pid}}' web.2")]
    Inspect(Inspect),

    /// Show container logs
    #[command(after_help = "\
TARGET is a service or a whole stack (all replicas, each line prefixed), a replica (web.2) or a task id. The output \
includes every earlier container whose log the nodes have retained, and a note says what is missing. Following a \
service includes replicas that start later. When redirected to a file or a pipe, the container's bytes are unchanged. \
A service of the project that is not deployed is skipped.

--failed-requests shows the requests that got a status of 500 or more, or an incomplete response, without their query \
strings. Each node's proxy keeps a service's last 1,000 in memory. Beyond ten with the same cause in 10 s, it only \
counts them. --tail then applies to all lines together.

Examples:
  rctl logs web
  rctl logs -f --tail 10 web db
  rctl logs --since 2h --until 1h -t web.2
  rctl logs --since 12h --grep 'error|panic' -i shop
  rctl logs --previous web.2               before its last restart
  rctl logs --first-failure web            how a crash loop began
  rctl logs --failed-requests -f web       why clients get 502
  rctl logs k3f9x2 --since 2026-01-31T12:00:00Z")]
    Logs(Logs),

    /// Run an image in a new container, or another command with a service's settings
    #[command(after_help = live::RUN)]
    Run(Box<Run>),
    /// Create a container from an image, without starting it
    Create(Box<Create>),
    /// Start stopped containers, services or stacks
    Start(Start),
    /// Stop containers, services or stacks until they are started again
    Stop(Stop),
    /// Wait until containers have exited, and print their exit codes
    Wait(Wait),
    /// Rename a container
    Rename(Rename),
    /// Remove containers that `run` or `create` made
    #[command(subcommand, arg_required_else_help = true)]
    Container(Container),
    /// Show disk usage, or remove what is unused
    #[command(subcommand, arg_required_else_help = true)]
    System(System),
    /// Serve the Docker Engine API, for Docker's own tools
    DockerApi(DockerApi),
    /// Show the cluster in a browser
    Ui(Ui),
    /// Forward local ports to a container
    PortForward(PortForward),

    /// Run a program in a running container
    #[command(after_help = live::EXEC)]
    Exec(Exec),

    /// Attach to the input and output of a container's main process
    #[command(after_help = live::ATTACH)]
    Attach(Attach),

    /// Open a shell in a running or failed container, using the node's programs
    #[command(after_help = debug::HELP)]
    Debug(Debug),

    /// Copy files to or from containers
    #[command(after_help = live::CP)]
    Cp(Cp),

    /// Change the number of replicas of services
    #[command(after_help = "\
The change is atomic: if one service is rejected, none is scaled. Services with x-autoscale cannot be scaled manually.

Examples:
  rctl scale web=5
  rctl scale hello/web=5 hello/db=2 --detach")]
    Scale(Scale),

    /// Show the processes in containers
    Top(Top),

    /// Show container resource usage: CPU, memory, network, disk, pressure
    Stats(Stats),

    /// Show a container's file changes, or the changes between revisions of a stack
    Diff(Diff),

    /// Export a container's filesystem as a tar archive
    Export(Export),

    /// Create an image from a container's files
    Commit(Commit),

    /// Send a signal to the main process of containers
    Kill(Kill),

    /// Pause containers
    Pause(Pause),

    /// Resume paused containers
    Unpause(Unpause),

    /// Restart containers, or replace replicas with new ones of the same spec
    Restart(Restart),

    /// Spread replicas evenly over the nodes
    #[command(after_help = placement::REBALANCE)]
    Rebalance(Rebalance),

    /// Remove stacks, services or containers
    #[command(after_help = "\
Volumes are kept, and a later apply reuses their data. Even -v keeps a project directory that a container wrote to.

Examples:
  rctl rm hello          the whole stack
  rctl rm -v hello       with its volumes and all data in them
  rctl rm hello/web      one service
  rctl rm -sv web        with its anonymous volumes; named ones are kept
  rctl rm -f db          a container, even if it is running
  rctl rm $(rctl ps -aq -f status=exited)")]
    #[command(alias = "remove")]
    Rm(Rm),

    /// Manage the hosts that run containers
    #[command(subcommand, arg_required_else_help = true)]
    Node(Node),

    /// Manage the networks that containers share
    #[command(subcommand, arg_required_else_help = true)]
    Network(Network),

    /// Inject temporary faults into nodes and replicas to test how services cope
    #[command(subcommand, arg_required_else_help = true)]
    Fault(Fault),

    /// Show recent events, or follow new ones with -f
    #[command(after_help = timeline::EVENTS)]
    Events(Events),

    /// Show how long it took to replace replicas that failed
    #[command(after_help = timeline::INCIDENTS)]
    Incidents(Incidents),

    /// Measure the throughput of services, for example with increasing replica counts
    #[command(subcommand, arg_required_else_help = true)]
    Experiment(Experiment),

    /// Build an image from a Dockerfile
    #[command(after_help = build::HELP)]
    Build(Box<Build>),

    /// Pull the images of the project's services, like `docker compose pull`
    #[command(after_help = "\
A name that is no service of the project means an image; `rctl image pull` always takes one. If a service with `build` \
has no image in a registry, that is only a warning.

Examples:
  rctl pull
  rctl pull web worker
  rctl pull redis:7")]
    Pull(Pull),

    /// Push an image to its registry
    #[command(after_help = registry::PUSH)]
    Push(Push),

    /// Search a registry for images
    #[command(after_help = registry::SEARCH)]
    Search(Search),

    /// Log in to a registry
    #[command(after_help = registry::LOGIN)]
    Login(Login),

    /// Log out of a registry
    #[command(after_help = "Examples:\n  rctl logout ghcr.io")]
    Logout(Logout),

    /// Manage the images on the nodes
    #[command(subcommand, arg_required_else_help = true)]
    Image(Image),

    /// Manage volumes for persistent data
    #[command(subcommand, arg_required_else_help = true)]
    Volume(Volume),

    /// Manage the secrets stored in the cluster
    #[command(subcommand, arg_required_else_help = true)]
    Secret(Kept),

    /// Manage the controllers: status, membership, backup, recovery
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(Cluster),

    /// Manage the tokens that let machines join the cluster
    #[command(subcommand, arg_required_else_help = true)]
    Token(Token),

    /// Manage the cluster's users
    #[command(subcommand, arg_required_else_help = true)]
    User(User),

    /// Choose which cluster rctl connects to
    #[command(subcommand, arg_required_else_help = true)]
    Context(Context),

    /// Show the versions of rctl and of the controllers
    #[command(after_help = "Examples:\n  rctl version\n  rctl version --client\n  rctl version -o json")]
    Version(Version),

    /// Print the completion script for a shell
    #[command(after_help = "\
The script calls rctl as you type, so it also completes services, replicas, nodes and contexts.

Examples:
  rctl completion bash > /etc/bash_completion.d/rctl
  rctl completion zsh > \"${fpath[1]}/_rctl\"
  rctl completion fish > ~/.config/fish/completions/rctl.fish")]
    Completion {
        /// The shell
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },

    /// Write the manual pages of all commands to a directory
    #[command(after_help = "Examples:\n  rctl man /usr/local/share/man/man1")]
    Man {
        /// The directory; created if it does not exist
        #[arg(value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
        folder: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Waiting {
    /// Return once the change is stored, without waiting for it to take effect
    #[arg(short, long)]
    pub detach: bool,

    /// How long to wait for the change to take effect, such as 90s or 5m; 0 waits forever [default: 5m after the
    /// last progress; on a terminal, only until a failure keeps repeating]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub timeout: Option<Duration>,

    /// How long a replica without a healthcheck must run to count as up, unless an automatic rollback is still
    /// possible [default: its service's update_config.monitor, 5s; no wait if it listens and its version has been stable]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub settle: Option<Duration>,
    /// A failure that keeps repeating ends the default wait, even without a terminal.
    #[arg(skip)]
    pub stops_at_stall: bool,
}

impl Waiting {
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(roster_client::converge::DEFAULT_TIMEOUT)
    }
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Reveal {
    /// Also print the values of variables, commands and probe headers
    #[arg(long)]
    pub show_secrets: bool,
}

impl Reveal {
    /// Prepares changes for being printed, because the output of a CI job is often public.
    pub fn redact(self, services: &mut [ServicePlan]) {
        if !self.show_secrets {
            services.iter_mut().for_each(ServicePlan::hide_values);
        }
    }
}

#[derive(Clone, Copy, Debug, Args)]
pub struct ForceUpdate {
    /// Stop replicas even while others or their dependencies are down. Replacements still wait for dependencies
    #[arg(long, conflicts_with = "detach")]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct Apply {
    #[command(flatten)]
    pub spec: SpecFile,
    #[command(flatten)]
    pub waiting: Waiting,
    /// Accept a version that does not listen where the earlier one did, and stop replicas even while others or their
    /// dependencies are down. Replacements still wait for dependencies
    #[arg(long, conflicts_with = "detach")]
    pub force: bool,
    /// If the stack does not come up, return to the last revision that did. The exit code is still 3
    #[arg(long, conflicts_with = "detach")]
    pub rollback_on_failure: bool,
    /// Take no snapshot of the volumes with `x-snapshots` first
    #[arg(long)]
    pub no_snapshot: bool,
    #[command(flatten)]
    pub sure: Confirm,
    /// Also replace the replicas that have not changed
    #[arg(long, conflicts_with = "dry_run")]
    pub force_recreate: bool,
    /// Leave a service as it is deployed if the file would replace its replicas. --scale still applies to it
    #[arg(long, conflicts_with_all = ["dry_run", "force_recreate", "prune"])]
    pub no_recreate: bool,
    /// Ignored: images are always built
    #[arg(long, hide = true, conflicts_with = "no_build")]
    build: bool,
    /// Has no effect: an anonymous volume is always renewed from a changed image, unless it was written to
    #[arg(short = 'V', long)]
    pub renew_anon_volumes: bool,
    /// As in Compose, wait even with --detach
    #[arg(long, hide = true)]
    pub wait: bool,
    /// Print neither the plan nor progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Only show the plan, as `rctl plan` does; exit with 2 if there are changes
    #[arg(long, conflicts_with = "quiet")]
    pub dry_run: bool,
    /// The output format of --dry-run
    #[arg(short, long, value_enum, requires = "dry_run", value_name = "FORMAT")]
    pub output: Option<Format>,
    /// Print the output of the named services that have finished.
    #[arg(skip)]
    pub prints_finished: bool,
}

impl Apply {
    pub fn into_plan(self) -> Plan {
        Plan { spec: self.spec, output: Output { output: self.output.unwrap_or(Format::Table) } }
    }
}

#[derive(Debug, Args)]
pub struct Plan {
    #[command(flatten)]
    pub spec: SpecFile,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Args)]
pub struct Scale {
    /// A service and how many replicas it should have
    #[arg(required = true, value_name = "SERVICE=N", value_parser = replicas)]
    #[arg(add = ArgValueCompleter::new(complete::services_to_scale))]
    pub replicas: Vec<(String, u32)>,
    #[command(flatten)]
    pub waiting: Waiting,
    /// Print nothing but errors
    #[arg(short, long)]
    pub quiet: bool,
}

#[derive(Debug, Args)]
pub struct Rm {
    /// Stacks, services, or containers by name or ID [default: the project's stopped services]
    #[arg(add = ArgValueCompleter::new(complete::removable))]
    pub targets: Vec<String>,
    /// Also remove running services without a target, or with -v
    #[arg(short, long)]
    pub stop: bool,
    /// Also remove the stacks' volumes, and the anonymous volumes of services and containers, with all their data
    #[arg(short, long, conflicts_with = "detach")]
    pub volumes: bool,
    /// Kill containers that are running. Stacks and services are always stopped first
    #[arg(short, long)]
    pub force: bool,
    #[command(flatten)]
    pub waiting: Waiting,
}

#[derive(Debug, Args)]
pub struct Version {
    /// Show only rctl's version, without contacting a controller
    #[arg(long)]
    pub client: bool,
    /// Print only the version of Docker Compose that rctl follows, for scripts that check it
    #[arg(long, conflicts_with_all = ["client", "output", "format"])]
    pub short: bool,
    #[command(flatten)]
    pub output: Output,
    #[command(flatten)]
    pub shape: Shape,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_grammar_is_sound() {
        Cli::command().debug_assert();
        command().debug_assert();
    }
}
