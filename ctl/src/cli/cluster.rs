//! The grammar of what is about the cluster itself: its controllers, who may join and who may speak, and contexts.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use clap_complete::ArgValueCompleter;
use roster_tls::Token as JoinToken;

use super::{Listing, Output, duration};
use crate::{complete, context};

/// Where the agent's package keeps its state.
const AGENT_DATA: &str = "/var/lib/roster/agent";

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Make this host's controller the first of a cluster that others can join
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

    /// Take this host's controller out of its cluster, and delete its data
    #[command(after_help = "\
Run it as root on the controller's host. A leader hands over first.

Examples:
  rctl cluster leave
  rctl cluster leave --force         even if no other controller answers")]
    Leave {
        /// Even if the others cannot be asked; run `rctl cluster remove` there afterwards
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sure: Sure,
    },

    /// Give a spare or learning controller a vote
    #[command(after_help = "Returns once the new configuration is in force.\n\nExamples:\n  rctl cluster promote vm4")]
    Promote(Controller),

    /// Take a controller's vote away; it stays as a spare
    #[command(after_help = "Returns once the new configuration is in force.\n\nExamples:\n  rctl cluster demote vm4")]
    Demote(Controller),

    /// Make another controller the leader
    #[command(after_help = "\
It must have a vote and keep up. Nothing stops meanwhile; returns once it leads.

Examples:
  rctl cluster transfer vm2")]
    Transfer(Controller),

    /// Take a controller out of the cluster, dead or alive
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

    /// Show the controllers, which one leads, and whether each keeps up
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

    /// Release the brake: allow tasks of vanished nodes to move again
    #[command(after_help = "\
When more than half of the nodes vanish within a minute, the cause is more likely the network than the nodes. Nothing \
is moved then until somebody runs this, a timer runs out (`rctl cluster set brake-for=10m`), or the nodes come back.

Examples:
  rctl cluster release")]
    Release,

    /// Write the controllers' state to a file, without stopping anything
    #[command(after_help = "\
The file contains the key of the cluster's authority, and the key to all secrets: keep it as safe as a password.

It has services, networks, secrets, configs, users and history, but neither images nor the data of volumes: save those \
with `rctl image save` and `rctl volume export`.

Examples:
  rctl cluster backup roster.backup
  rctl cluster backup - | gpg -e -r ops > roster.backup.gpg")]
    Backup {
        /// The file; - writes standard output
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

    /// Continue with this host's controller, after the majority is lost for good
    #[command(after_help = "\
Run it as root on a controller that is left. Name all controllers that are lost; others that answer stay, spares too. \
Changes that only the lost ones had are lost. A lost one that comes back is refused: run `rctl cluster leave` on its \
host to empty it, then it can join again.

Examples:
  rctl cluster recover --lost vm2 --lost vm3")]
    Recover {
        /// A controller that is lost for good, by name or id; repeat it for each
        #[arg(long, required = true, value_name = "NAME")]
        lost: Vec<String>,
        #[command(flatten)]
        sure: Sure,
    },

    /// Replace the authority that signs the cluster's certificates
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
    /// Where the others reach this controller [default: this host's address and the port the controller listens on]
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
    /// This host's controller joins
    #[arg(long)]
    pub controller: bool,
    /// This host's agent joins
    #[arg(long)]
    pub agent: bool,
}

#[derive(Debug, Args)]
pub struct Join {
    /// What `rctl cluster init` or `rctl token create` printed
    #[arg(value_name = "TOKEN")]
    pub token: JoinToken,
    #[command(flatten)]
    pub what: What,
    /// Join without a vote, and replace a controller that is gone for good
    #[arg(long, conflicts_with = "agent")]
    pub spare: bool,
    /// Where the others reach this controller [default: the address from which this host reaches the cluster]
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
    /// What `rctl cluster backup` wrote; - reads standard input
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    /// Replace what this controller holds, which is lost; refused while others are in its cluster
    #[arg(long)]
    pub force: bool,
    /// Where the others reach this controller [default: this host's address and the port the controller listens on]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// The controller's name [default: the host's name]
    #[arg(long)]
    pub name: Option<String>,
}

#[derive(Debug, Args)]
pub struct Controller {
    /// Its name or id, as `rctl cluster status` shows them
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
    /// Zero is never, as for the next.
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

/// Also in days, which certificates last.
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
    /// Make a token that lets machines join
    #[command(after_help = "\
It is shown only once; the cluster keeps only its digest.

Examples:
  rctl token create --role agent
  rctl token create --role agent --ttl 1h --uses 20
  rctl token create --role controller")]
    Create {
        /// What joins with it
        #[arg(long, value_enum)]
        role: MachineRole,
        /// How long it can be used [default: 24h]
        #[arg(long, value_name = "DURATION", value_parser = long_duration)]
        ttl: Option<Duration>,
        /// How many machines can use it [default: 1 for controllers, 100 for agents]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        /// Print the token and nothing else
        #[arg(short, long)]
        quiet: bool,
    },
    /// List the tokens that can still be used
    #[command(after_help = "Examples:\n  rctl token ls\n  rctl token ls -o json")]
    Ls(Listing),
    /// Refuse a token from now on; machines that joined with it stay
    #[command(after_help = "Examples:\n  rctl token revoke k3f9x2ab")]
    Revoke {
        /// Its id in `rctl token ls`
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
    /// Let a person use the cluster
    #[command(after_help = "\
An admin may do everything. An operator may change stacks, containers and images, and drain, pause and label nodes, \
but not remove them. A viewer may only look.

Writes a key and a certificate to a file, which the person uses with `rctl context set NAME --from FILE` or with \
--credentials. Anybody who has the file can act as that person. Adding somebody again replaces the earlier certificate.

Examples:
  rctl user add ann --role operator --out ann.json
  rctl user add root --role admin --save-as lab       for yourself, as the context lab")]
    Add {
        /// The person's name, in lower case like a node's
        name: String,
        /// What the person may do, as explained below
        #[arg(long, value_enum)]
        role: PersonRole,
        /// Write the credentials to this file [default: NAME.json]
        #[arg(long, value_name = "FILE", conflicts_with = "save_as")]
        out: Option<PathBuf>,
        /// Keep the credentials on this machine, as a context with this name
        #[arg(long, value_name = "NAME", value_parser = context::valid_name)]
        save_as: Option<String>,
        /// How long the certificate is valid [default: 365d]
        #[arg(long, value_name = "DURATION", value_parser = long_duration)]
        ttl: Option<Duration>,
    },
    /// List the people who may use the cluster
    #[command(after_help = "Examples:\n  rctl user ls\n  rctl user ls -o json")]
    Ls(Listing),
    /// Refuse a person's certificates from now on
    #[command(after_help = "Examples:\n  rctl user rm ann")]
    Rm {
        /// Their names
        #[arg(required = true, add = ArgValueCompleter::new(complete::users))]
        name: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
pub enum Context {
    /// List the contexts; * marks the one in use
    #[command(after_help = "Examples:\n  rctl context ls\n  rctl context ls -o json")]
    Ls(Listing),
    /// Use a context from now on
    #[command(after_help = "\
The variables ROSTER_ENDPOINT, ROSTER_CREDENTIALS and ROSTER_CONTEXT win over it; rctl warns if one leads elsewhere.

Examples:
  rctl context use lab
  rctl context use local")]
    Use {
        /// Its name in `rctl context ls`, or `local` for this host's controller
        #[arg(add = ArgValueCompleter::new(complete::contexts))]
        name: String,
    },
    /// Show everything about a context
    #[command(after_help = "Examples:\n  rctl context show\n  rctl context show lab -o yaml")]
    Show {
        /// Its name [default: the context in use]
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
        /// Its name: letters, digits, dots, dashes and underscores
        #[arg(value_parser = context::valid_name, add = ArgValueCompleter::new(complete::contexts))]
        name: String,
        /// Where its controllers are, as HOST:PORT or unix:///PATH; several separated by commas
        #[arg(long, value_name = "ENDPOINT", value_delimiter = ',')]
        at: Vec<String>,
        /// The credentials, in a file that `rctl user add` wrote
        #[arg(long = "from", value_name = "FILE", value_hint = ValueHint::FilePath)]
        from: Option<PathBuf>,
        /// Fetch the controllers' current addresses and a new certificate
        #[arg(long)]
        refresh: bool,
        /// Use it from now on
        #[arg(long = "use")]
        select: bool,
    },
    /// Delete a context and its credentials from this machine
    #[command(after_help = "Examples:\n  rctl context rm lab")]
    Rm {
        /// Its name in `rctl context ls`
        #[arg(add = ArgValueCompleter::new(complete::contexts))]
        name: String,
    },
}
