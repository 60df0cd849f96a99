//! Arguments of `cluster`, `token`, `user` and `context`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use clap_complete::ArgValueCompleter;
use roster_tls::Token as JoinToken;

use super::{Listing, Output, duration};
use crate::{complete, context};

/// The data directory of the packaged agent.
const AGENT_DATA: &str = "/var/lib/roster/agent";

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Initialize a cluster with this host's controller, so that others can join
    #[command(after_help = "\
Run it as root on a controller's host. What the controller already runs keeps running. The agent on this host joins as \
well, unless --no-agent is given. The two tokens that are printed let controllers and agents join for a day; `rctl \
token create` makes others.

Examples:
  rctl cluster init
  rctl cluster init --advertise 10.0.0.1:7640 --name vm1")]
    Init(Init),

    /// Join this host's controller, or its agent, to a cluster
    #[command(after_help = "\
Run it as root on the host that joins. The token names the cluster and proves that it is the right one.

A controller must be empty, or wait for this command (`roster-controller --wait`). It first catches up, then votes; \
with --spare it stands by and replaces a voter that is gone for good. An agent that already runs needs no restart.

Examples:
  rctl cluster join roster-join-v1... --controller
  rctl cluster join roster-join-v1... --controller --spare --advertise 10.0.0.4:7640
  rctl cluster join roster-join-v1... --agent
  rctl cluster join roster-join-v1... --agent --node lab7")]
    Join(Join),

    /// Remove this host's controller from its cluster, and delete its data
    #[command(after_help = "\
Run it as root on the controller's host. A leader hands over first.

Examples:
  rctl cluster leave
  rctl cluster leave --force         even if no other controller answers")]
    Leave {
        /// Leave even if the other controllers are unreachable; run `rctl cluster remove` there afterwards
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sure: Sure,
    },

    /// Promote a spare or learner controller to voter
    #[command(after_help = "Returns once the new configuration is in force.\n\nExamples:\n  rctl cluster promote vm4")]
    Promote(Controller),

    /// Demote a voting controller to a spare
    #[command(after_help = "Returns once the new configuration is in force.\n\nExamples:\n  rctl cluster demote vm4")]
    Demote(Controller),

    /// Make another controller the leader
    #[command(after_help = "\
It must have a vote and keep up. Nothing stops meanwhile; returns once it leads.

Examples:
  rctl cluster transfer vm2")]
    Transfer(Controller),

    /// Remove a controller from the cluster, whether it is running or not
    #[command(after_help = "\
Its certificate is refused from then on. For a controller that is alive, rather run `rctl cluster leave` on its host.

Examples:
  rctl cluster remove vm3
  rctl cluster remove 9f3c51d2a7e80b44 --yes      one of several of the same name, by its id")]
    Remove {
        #[command(flatten)]
        controller: Controller,
        #[command(flatten)]
        sure: Sure,
    },

    /// Show the controllers, the leader, and replication lag
    #[command(after_help = "\
LAG is how many entries of the log a controller has not confirmed yet; - is unknown. Any controller answers, even \
without a leader: it then shows which of the others it reaches.

Examples:
  rctl cluster status
  rctl cluster status -o wide
  rctl cluster status -o json | jq '.controllers[] | select(.reachable | not)'")]
    Status(Output),

    /// Change the cluster's settings
    #[command(after_help = "\
Settings:
  replace-controller-after   a spare replaces a voter that was unreachable this long, or never [2m]
  brake-for                  the brake releases itself after this time; never: only by hand [10m]
  certificate-lifetime       how long new certificates are valid [90d]
  overlay-port               the UDP port by which containers on different hosts reach each other [7640]
  overlay-encryption         on: encrypt that, where every host's kernel has WireGuard; off: never [on]
  rebalance                  on: replicas move to nodes that join or return, for an even spread; off: never [on]

Examples:
  rctl cluster set replace-controller-after=2m
  rctl cluster set brake-for=never certificate-lifetime=90d")]
    Set {
        /// Settings, as listed below
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = setting)]
        settings: Vec<Setting>,
    },

    /// Release the brake (rescheduling pause), so that tasks of lost nodes can move again
    #[command(after_help = "\
When more than half of the nodes vanish within a minute, the cause is more likely the network than the nodes. Nothing \
is moved then until somebody runs this, a timer runs out (`rctl cluster set brake-for=10m`), or the nodes come back.

Examples:
  rctl cluster release")]
    Release,

    /// Back up the controllers' state to a file, without downtime
    #[command(after_help = "\
The file contains the key of the cluster's authority, and the key to all secrets: keep it as safe as a password.

It has services, networks, secrets, configs, users and history, but neither images nor the data of volumes: save those \
with `rctl image save` and `rctl volume export`.

Examples:
  rctl cluster backup roster.backup
  rctl cluster backup - | gpg -e -r ops > roster.backup.gpg")]
    Backup {
        /// The file; - writes to standard output
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },

    /// Start a cluster from a backup, on this host's controller
    #[command(after_help = "\
Run it as root on the host of a controller that is empty or waits for this command (`roster-controller --wait`). It \
becomes the only controller; the others join it again. Agents and people keep their certificates: agents find the \
controller at an address that a controller had before, or learn it from `rctl cluster join --agent`.

Examples:
  rctl cluster restore roster.backup
  rctl cluster restore roster.backup --force      replace what this controller holds, which is lost")]
    Restore(Restore),

    /// Recover the cluster from this host's controller after quorum is permanently lost
    #[command(after_help = "\
Run it as root on a controller that is left. Name all controllers that are lost; others that answer stay, spares too. \
Changes that only the lost ones had are lost. A lost one that comes back is refused: run `rctl cluster leave` on its \
host to empty it, then it can join again.

Examples:
  rctl cluster recover --lost vm2 --lost vm3")]
    Recover {
        /// A permanently lost controller, by name or id; repeat it for each
        #[arg(long, required = true, value_name = "NAME")]
        lost: Vec<String>,
        #[command(flatten)]
        sure: Sure,
    },

    /// Replace the CA that signs the cluster's certificates
    #[command(after_help = "\
Machines renew their certificates by themselves, people with `rctl context set NAME --refresh`. Both authorities are \
trusted until all have renewed. Nothing stops meanwhile.

Examples:
  rctl cluster rotate-ca
  rctl cluster status          who has yet to renew
  rctl cluster status -o wide  the authorities that are trusted, the signing one first")]
    RotateCa,
}

#[derive(Debug, Args)]
pub struct Init {
    /// The address that others use to reach this controller [default: this host's address and the listening port]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// The controller's name [default: the host's name]
    #[arg(long)]
    pub name: Option<String>,
    /// Do not add the agent on this host
    #[arg(long)]
    pub no_agent: bool,
    #[command(flatten)]
    pub agent: AgentDir,
}

#[derive(Debug, Args)]
pub struct AgentDir {
    /// The agent's data directory
    #[arg(long, value_name = "DIR", env = "ROSTER_DATA_DIR", default_value = AGENT_DATA, value_hint = ValueHint::DirPath)]
    pub agent_data_dir: PathBuf,
    /// The node's name [default: the host's name]
    #[arg(long, value_name = "NAME", env = "ROSTER_NODE")]
    pub node: Option<String>,
}

#[derive(Debug, Args)]
#[group(id = "what", required = true, multiple = false)]
pub struct What {
    /// Join this host's controller
    #[arg(long)]
    pub controller: bool,
    /// Join this host's agent
    #[arg(long)]
    pub agent: bool,
}

#[derive(Debug, Args)]
pub struct Join {
    /// The token from `rctl cluster init` or `rctl token create`
    #[arg(value_name = "TOKEN")]
    pub token: JoinToken,
    #[command(flatten)]
    pub what: What,
    /// Join as a non-voting spare that replaces a permanently lost controller
    #[arg(long, conflicts_with = "agent")]
    pub spare: bool,
    /// The address that others use to reach this controller [default: the address from which this host reaches the
    /// cluster]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "agent")]
    pub advertise: Option<String>,
    /// The controller's name [default: the host's name]
    #[arg(long, conflicts_with = "agent")]
    pub name: Option<String>,
    #[command(flatten)]
    pub agent: AgentDir,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// A file from `rctl cluster backup`; - reads standard input
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Overwrite this controller's current state; rejected while its cluster has other controllers
    #[arg(long)]
    pub force: bool,
    /// The address that others use to reach this controller [default: this host's address and the listening port]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// The controller's name [default: the host's name]
    #[arg(long)]
    pub name: Option<String>,
}

#[derive(Debug, Args)]
pub struct Controller {
    /// The controller's name or id, as shown by `rctl cluster status`
    #[arg(value_name = "CONTROLLER", add = ArgValueCompleter::new(complete::controllers))]
    pub controller: String,
}

#[derive(Debug, Args)]
pub struct Sure {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Zero means never, here and in `BrakeFor`.
    ReplaceControllerAfter(Duration),
    BrakeFor(Duration),
    CertificateLifetime(Duration),
    OverlayPort(u16),
    OverlayEncryption(bool),
    Rebalance(bool),
}

fn setting(text: &str) -> Result<Setting, String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, as in brake-for=10m")?;
    let or_never = |value| if value == "never" { Ok(Duration::ZERO) } else { long_duration(value) };
    match key {
        "replace-controller-after" => or_never(value).map(Setting::ReplaceControllerAfter),
        "brake-for" => or_never(value).map(Setting::BrakeFor),
        "certificate-lifetime" => long_duration(value).map(Setting::CertificateLifetime),
        "overlay-port" => match value.parse() {
            Ok(port @ 1..) => Ok(Setting::OverlayPort(port)),
            _ => Err(format!("{value:?} is no port: use 1 to 65535")),
        },
        "overlay-encryption" => on_or_off(value).map(Setting::OverlayEncryption),
        "rebalance" => on_or_off(value).map(Setting::Rebalance),
        _ => Err(format!("{key:?} is no setting: `rctl cluster set --help` lists them")),
    }
}

fn on_or_off(value: &str) -> Result<bool, String> {
    match value {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(format!("{value:?} is neither on nor off")),
    }
}

/// Parses a duration and also accepts days, the usual unit of certificate lifetimes.
fn long_duration(text: &str) -> Result<Duration, String> {
    const HINT: &str = "write a duration such as 90s, 10m, 24h or 90d";
    let days = text.strip_suffix('d').filter(|days| days.bytes().all(|b| b.is_ascii_digit()));
    let Some(days) = days else { return duration(text).map_err(|_| HINT.to_owned()) };
    let days: u64 = days.parse().map_err(|_| HINT.to_owned())?;
    days.checked_mul(24 * 60 * 60).map(Duration::from_secs).ok_or_else(|| HINT.to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MachineRole {
    Controller,
    Agent,
}

#[derive(Debug, Subcommand)]
pub enum Token {
    /// Create a join token for machines
    #[command(after_help = "\
It is shown only once; the cluster keeps only its digest.

Examples:
  rctl token create --role agent
  rctl token create --role agent --ttl 1h --uses 20
  rctl token create --role controller")]
    Create {
        /// The role of the machines that join with the token
        #[arg(long, value_enum)]
        role: MachineRole,
        /// How long the token is valid [default: 24h]
        #[arg(long, value_name = "DURATION", value_parser = long_duration)]
        ttl: Option<Duration>,
        /// How many machines can use it [default: 1 for controllers, 100 for agents]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        /// Print the token and nothing else
        #[arg(short, long)]
        quiet: bool,
    },
    /// List the valid tokens
    #[command(after_help = "Examples:\n  rctl token ls\n  rctl token ls -o json")]
    Ls(Listing),
    /// Revoke a token; machines that joined with it stay
    #[command(after_help = "Examples:\n  rctl token revoke k3f9x2ab")]
    Revoke {
        /// The token's id in `rctl token ls`
        #[arg(required = true, add = ArgValueCompleter::new(complete::tokens))]
        id: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PersonRole {
    Admin,
    Operator,
    Viewer,
}

#[derive(Debug, Subcommand)]
pub enum User {
    /// Add a user to the cluster
    #[command(after_help = "\
An admin may do everything. An operator may change stacks, containers and images, and drain, pause and label nodes, \
but not remove them. A viewer may only look.

Writes a key and a certificate to a file, which the person uses with `rctl context set NAME --from FILE` or with \
--credentials. Anybody who has the file can act as that person. Adding somebody again replaces the earlier certificate.

Examples:
  rctl user add ann --role operator --out ann.json
  rctl user add root --role admin --save-as lab       for yourself, as the context lab")]
    Add {
        /// The user's name, in lower case like a node name
        name: String,
        /// The user's role, as explained below
        #[arg(long, value_enum)]
        role: PersonRole,
        /// Write the credentials to this file [default: NAME.json]
        #[arg(long, value_name = "FILE", conflicts_with = "save_as")]
        out: Option<PathBuf>,
        /// Save the credentials on this machine, as a context with this name
        #[arg(long, value_name = "NAME", value_parser = context::valid_name)]
        save_as: Option<String>,
        /// How long the certificate is valid [default: 365d]
        #[arg(long, value_name = "DURATION", value_parser = long_duration)]
        ttl: Option<Duration>,
    },
    /// List the cluster's users
    #[command(after_help = "Examples:\n  rctl user ls\n  rctl user ls -o json")]
    Ls(Listing),
    /// Remove users and revoke their certificates
    #[command(after_help = "Examples:\n  rctl user rm ann")]
    Rm {
        /// The users' names
        #[arg(required = true, add = ArgValueCompleter::new(complete::users))]
        name: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum Context {
    /// List the contexts; * marks the current one
    #[command(after_help = "Examples:\n  rctl context ls\n  rctl context ls -o json")]
    Ls(Listing),
    /// Set the current context
    #[command(after_help = "\
The variables ROSTER_ENDPOINT, ROSTER_CREDENTIALS and ROSTER_CONTEXT win over it; rctl warns if one leads elsewhere.

Examples:
  rctl context use lab
  rctl context use local")]
    Use {
        /// The context's name in `rctl context ls`, or `local` for this host's controller
        #[arg(add = ArgValueCompleter::new(complete::contexts))]
        name: String,
    },
    /// Show details of a context
    #[command(after_help = "Examples:\n  rctl context show\n  rctl context show lab -o yaml")]
    Show {
        /// The context's name [default: the current context]
        #[arg(add = ArgValueCompleter::new(complete::contexts))]
        name: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Add a context, or change one
    #[command(after_help = "\
The credentials are copied to the folder of the configuration (~/.config/roster/config.yaml, or the file that \
ROSTER_CONFIG names). They contain the controllers' addresses; --at replaces those.

Examples:
  rctl context set lab --from ann.json --use
  rctl context set lab --at 10.0.0.1,10.0.0.2,10.0.0.3
  rctl context set lab --refresh         fetch the current addresses and a new certificate")]
    Set {
        /// The context's name: letters, digits, dots, dashes and underscores
        #[arg(value_parser = context::valid_name, add = ArgValueCompleter::new(complete::contexts))]
        name: String,
        /// The controllers' addresses, as HOST:PORT or unix:///PATH, separated by commas
        #[arg(long, value_name = "ENDPOINT", value_delimiter = ',')]
        at: Vec<String>,
        /// The credentials file from `rctl user add`
        #[arg(long = "from", value_name = "FILE", value_hint = ValueHint::FilePath)]
        from: Option<PathBuf>,
        /// Fetch the controllers' current addresses and a new certificate
        #[arg(long)]
        refresh: bool,
        /// Make it the current context
        #[arg(long = "use")]
        select: bool,
    },
    /// Delete a context and its credentials from this machine
    #[command(after_help = "Examples:\n  rctl context rm lab")]
    Rm {
        /// The context's name in `rctl context ls`
        #[arg(add = ArgValueCompleter::new(complete::contexts))]
        name: String,
    },
}
