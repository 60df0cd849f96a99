//! Arguments of `cluster`, `token`, `user` and `context`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum, ValueHint};
use clap_complete::ArgValueCompleter;
use roster_client::context;
use roster_model::{subnet::Subnet, time::Timestamp};
use roster_tls::Token as JoinToken;

use super::{CheckCluster, Listing, Output, Up, Upgrade, duration, values::date};
use crate::complete;

/// The data directory of the packaged agent.
const AGENT_DATA: &str = "/var/lib/roster/agent";

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Install Roster on hosts over SSH, join them into a cluster, and check it
    #[command(after_help = "\
The hosts need systemd, Linux 5.12 or newer, and a user who may use sudo. rctl uses your ssh with its configuration, checks all \
hosts before it changes any, and saves the new cluster as the current context. Run it again to continue after an \
interruption; a host that is set up already only gets changed settings, and one of another cluster is refused.

Examples:
  rctl cluster up lab@vm1 lab@vm2 lab@vm3 lab@vm4      three controllers, an agent on each host
  rctl cluster up --dry-run lab@vm1 lab@vm2
  rctl cluster up --set HTTPS_PROXY=http://proxy.lan:3128 lab@vm1 lab@vm2
  rctl cluster up --name lab --package roster_0.8.0_amd64.deb root@10.0.0.1
  rctl cluster up --package ./release lab@vm1          each host gets its file of this release")]
    Up(Up),

    /// Verify the cluster from end to end, with short-lived containers
    #[command(after_help = "\
Checks containers, limits, DNS, volumes and configs on every host; packets, published ports, the image port and \
encryption between hosts; and clocks, disks, versions and firewalls. Each failure names the host, the cause and the \
fix. Services are not disturbed, and everything is removed afterwards, also after Ctrl-C.

Exit codes: 0 passed, 3 a check has failed, 1 an error.

Examples:
  rctl cluster check
  rctl cluster check -o wide          with the measurements
  rctl cluster check -o json | jq '.findings[] | select(.status == \"failed\")'
  rctl cluster check --skip published-ports")]
    Check(CheckCluster),

    /// Install a new package on the cluster's hosts over SSH, one after another
    #[command(after_help = "\
Takes a backup, then upgrades each host under maintenance: the controllers first, and of them the leader last. \
Containers keep running. It stops at the first failure, and ends with `rctl cluster check`. Run it again to continue.

A worker that is Down and unreachable over SSH is skipped: run the command again when it is on. If a controller is \
more than one release behind, nothing is changed: take a backup, and install the package on all hosts instead.

Examples:
  rctl cluster upgrade
  rctl cluster upgrade --dry-run --package roster_0.8.0_amd64.deb
  rctl cluster upgrade lab@vm1 lab@vm2 lab@vm3      a cluster that was set up manually")]
    Upgrade(Upgrade),

    /// Initialize a cluster with this host's controller, so that others can join
    #[command(after_help = "\
Run it as root on a controller's host. Running workloads are not interrupted. The agent on this host also joins, \
unless --no-agent is given. The two printed tokens let controllers and agents join for one day; use `rctl token \
create` to create more.

Examples:
  rctl cluster init
  rctl cluster init --advertise 10.0.0.1:7640 --name vm1")]
    Init(Init),

    /// Join this host's controller, or its agent, to a cluster
    #[command(after_help = "\
Run it as root on the joining host. The token identifies and authenticates the cluster.

A controller must be empty, or waiting for this command (`roster-controller --wait`). It catches up, then becomes a \
voter; with --spare it stands by to replace a voter that is permanently lost. A running agent needs no restart.

Examples:
  rctl cluster join roster-join-v1... --controller
  rctl cluster join roster-join-v1... --controller --spare --advertise 10.0.0.4:7640
  rctl cluster join roster-join-v1... --agent
  rctl cluster join roster-join-v1... --agent --node lab7
  rctl cluster join --token-file token.txt --agent
  rctl cluster join --at 10.0.0.21,10.0.0.22,10.0.0.23")]
    Join(Join),

    /// Remove this host's controller from its cluster, and delete its data
    #[command(after_help = "\
Run it as root on the controller's host. A leader transfers leadership first. The daily backups stay in `backups` in \
the controller's data directory, and contain the cluster's keys.

Examples:
  rctl cluster leave
  rctl cluster leave --force         even if no other controller responds")]
    Leave {
        /// Leave even if the other controllers are unreachable; run `rctl cluster remove` there afterwards
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sure: Confirm,
    },

    /// Promote a spare or learner controller to voter
    #[command(after_help = "Returns once the new configuration is in effect.\n\nExamples:\n  rctl cluster promote vm4")]
    Promote(Controller),

    /// Demote a voting controller to a spare
    #[command(after_help = "Returns once the new configuration is in effect.\n\nExamples:\n  rctl cluster demote vm4")]
    Demote(Controller),

    /// Make another controller the leader
    #[command(after_help = "\
It must be a voter and up to date. There is no downtime. Returns once it is the leader.

Examples:
  rctl cluster transfer vm2")]
    Transfer(Controller),

    /// Remove a controller from the cluster, whether it is running or not
    #[command(after_help = "\
Its certificate is rejected from then on. For a running controller, prefer `rctl cluster leave` on its host.

Examples:
  rctl cluster remove vm3
  rctl cluster remove 9f3c51d2a7e80b44 --yes      by id, if several have the same name")]
    #[command(alias = "rm")]
    Remove {
        #[command(flatten)]
        controller: Controller,
        #[command(flatten)]
        sure: Confirm,
    },

    /// Show the controllers, the leader, and replication lag
    #[command(after_help = "\
LAG is the number of log entries that a controller has not acknowledged yet; - means unknown. Any controller responds, \
even without a leader: it then shows which of the others it can reach.

Examples:
  rctl cluster status
  rctl cluster status -o wide
  rctl cluster status -o json | jq '.controllers[] | select(.reachable | not)'")]
    Status(Output),

    /// Change the cluster's settings
    #[command(after_help = "\
Settings:
  replace-controller-after   a spare replaces a voter that is unreachable for this long, or never [2m]
  brake-for                  the brake (rescheduling pause) expires after this time, or never [10m]
  certificate-lifetime       how long new certificates are valid [90d]
  renew-expired-for          how long after its expiry a node may renew its certificate, or 0 [365d]
  overlay-port               the UDP port for container traffic between hosts [7640]
  overlay-encryption         on: encrypt that traffic, and refuse hosts without WireGuard; or off [on]
  rebalance                  on: replicas move to nodes that join or return, for an even spread; off: never [on]
  subnet-pool                the range from which each new network gets a /20 subnet [10.192.0.0/10]
  acme-directory             the URL of the CA that issues routes' certificates [Let's Encrypt]
  trusted-proxies            subnets whose X-Forwarded headers are kept, separated by commas [none]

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
If more than half of the nodes are lost within a minute, the network is the more likely cause. Rescheduling then \
pauses until you run this command, the pause expires (`rctl cluster set brake-for=10m`), or the nodes return.

Examples:
  rctl cluster release")]
    Release,

    /// Back up the controllers' state to a file, without downtime
    #[command(after_help = "\
The file contains the cluster's CA key and the key to all secrets: protect it like a password.

It includes services, networks, secrets, configs, users and history, but not images or volume data: back those up with \
`rctl image save` and `rctl backup`.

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
Run it as root on the host of a controller that is empty or waiting for this command (`roster-controller --wait`). It \
becomes the only controller; the others must join again. Agents and users keep their certificates. Agents find the \
controller at a previous controller address, or learn its address from `rctl cluster join --agent`.

Without a backup, start a new cluster. As root on a remaining host:
  systemctl stop roster-agent
  roster-agent clean --purge      keeps volumes and snapshots, but deletes images and logs
  systemctl start roster-controller roster-agent
  rctl cluster init
Purge and join the other hosts too, and then run `rctl apply` for each stack. It uses the volumes that the nodes have, and \
names their snapshots of the others.

Examples:
  rctl cluster restore roster.backup
  rctl cluster restore roster.backup --force      overwrite this controller's current state")]
    Restore(Restore),

    /// Recover the cluster from this host's controller after quorum is permanently lost
    #[command(after_help = "\
Run it as root on a surviving controller. List all lost controllers; those that still respond stay, including spares. \
Changes that only the lost controllers had are lost. A lost controller that returns is rejected: run `rctl cluster \
leave` on its host to delete its data, then it can join again.

Examples:
  rctl cluster recover --lost vm2 --lost vm3")]
    Recover {
        /// A permanently lost controller, by name or id; repeat it for each
        #[arg(long, required = true, value_name = "NAME")]
        lost: Vec<String>,
        #[command(flatten)]
        sure: Confirm,
    },

    /// Replace the CA that signs the cluster's certificates
    #[command(after_help = "\
Machines renew their certificates automatically; users run `rctl context set NAME --refresh`. Both CAs are trusted \
until all certificates are renewed. There is no downtime.

Examples:
  rctl cluster rotate-ca
  rctl cluster status          certificates that still need renewal
  rctl cluster status -o wide  the trusted CAs, the signing one first")]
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
    /// The node's name [default: a member's current name, or the host's name]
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
    /// On a member: look for the controllers at these addresses. Needs no token and no quorum
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = controller_address, conflicts_with_all = ["token", "token_file", "spare", "advertise", "name"])]
    pub at: Vec<String>,
}

fn controller_address(text: &str) -> Result<String, &'static str> {
    match text.trim().parse() {
        Ok(roster_client::Endpoint::Tls(address)) => Ok(address),
        _ => Err("write HOST or HOST:PORT, such as 10.0.0.1:7640"),
    }
}

#[derive(Debug, Args)]
pub struct Join {
    /// The token from `rctl cluster init` or `rctl token create`
    #[arg(value_name = "TOKEN", required_unless_present_any = ["token_file", "at"])]
    pub token: Option<JoinToken>,
    /// Read the token from this file, so that it is in no process list; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token", value_hint = ValueHint::FilePath)]
    pub token_file: Option<PathBuf>,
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
pub struct Confirm {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    /// Zero means never, here and in `BrakeFor`.
    ReplaceControllerAfter(Duration),
    BrakeFor(Duration),
    CertificateLifetime(Duration),
    RenewExpiredFor(Duration),
    OverlayPort(u16),
    OverlayEncryption(bool),
    Rebalance(bool),
    SubnetPool(Subnet),
    /// The controller validates this and `TrustedProxies`.
    AcmeDirectory(String),
    TrustedProxies(String),
}

fn setting(text: &str) -> Result<Setting, String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, as in brake-for=10m")?;
    let or_never = |value| if value == "never" { Ok(Duration::ZERO) } else { duration(value) };
    match key {
        "replace-controller-after" => or_never(value).map(Setting::ReplaceControllerAfter),
        "brake-for" => or_never(value).map(Setting::BrakeFor),
        "certificate-lifetime" => duration(value).map(Setting::CertificateLifetime),
        "renew-expired-for" if value == "0" => Ok(Setting::RenewExpiredFor(Duration::ZERO)),
        "renew-expired-for" => or_never(value).map(Setting::RenewExpiredFor),
        "overlay-port" => match value.parse() {
            Ok(port @ 1..) => Ok(Setting::OverlayPort(port)),
            _ => Err(format!("{value:?} is not a valid port: use 1 to 65535")),
        },
        "overlay-encryption" => on_or_off(value).map(Setting::OverlayEncryption),
        "rebalance" => on_or_off(value).map(Setting::Rebalance),
        "subnet-pool" => value.parse::<Subnet>().map(Setting::SubnetPool).map_err(|error| error.to_string()),
        "acme-directory" => Ok(Setting::AcmeDirectory(value.to_owned())),
        "trusted-proxies" if value == "none" => Ok(Setting::TrustedProxies(String::new())),
        "trusted-proxies" => Ok(Setting::TrustedProxies(value.to_owned())),
        _ => Err(format!("{key:?} is not a setting: `rctl cluster set --help` lists them")),
    }
}

fn on_or_off(value: &str) -> Result<bool, String> {
    match value {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(format!("{value:?} is neither on nor off")),
    }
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
The token is shown only once; the cluster stores only its digest.

Examples:
  rctl token create --role agent
  rctl token create --role agent --ttl 1h --uses 20
  rctl token create --role controller")]
    Create {
        /// The role of the machines that join with the token
        #[arg(long, value_enum)]
        role: MachineRole,
        /// How long the token is valid [default: 24h]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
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
    #[command(alias = "rm", alias = "remove")]
    Revoke {
        /// The token's id in `rctl token ls`
        #[arg(required = true, add = ArgValueCompleter::new(complete::tokens))]
        id: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UserRole {
    Admin,
    Operator,
    Viewer,
}

#[derive(Debug, Subcommand)]
pub enum User {
    /// Add a user to the cluster
    #[command(after_help = "\
An admin can do everything. An operator can change stacks, containers and images, and drain, pause and label nodes, \
but not remove them. A viewer has read-only access.

Writes a key and a certificate to a file, for use with `rctl context set NAME --from FILE` or --credentials. Anyone \
who has the file can act as that user. Adding the same user again revokes all earlier certificates.

Examples:
  rctl user add ann --role operator --out ann.json
  rctl user add ann --role operator --until 2030-07-01
  rctl user add ben --role admin --save-as lab        for yourself, as the context lab")]
    Add {
        /// The user's name, in lower case like a node name
        name: String,
        /// The user's role, as explained below
        #[arg(long, value_enum)]
        role: UserRole,
        /// Write the credentials to this file [default: NAME.json]
        #[arg(long, value_name = "FILE", conflicts_with = "save_as")]
        out: Option<PathBuf>,
        /// Save the credentials on this machine, as a context with this name
        #[arg(long, value_name = "NAME", value_parser = context::valid_name)]
        save_as: Option<String>,
        /// How long each certificate is valid. The user can renew it before it expires [default: 365d]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        ttl: Option<Duration>,
        /// End the access at this time, or at the start of this day. Renewals cannot extend it [default: the user's
        /// current end, if any]
        #[arg(long, value_name = "DATE", value_parser = date)]
        until: Option<Timestamp>,
    },
    /// List the cluster's users
    #[command(after_help = "Examples:\n  rctl user ls\n  rctl user ls -o json")]
    Ls(Listing),
    /// Remove users and revoke their certificates
    #[command(after_help = "Examples:\n  rctl user rm ann")]
    #[command(alias = "remove")]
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
ROSTER_ENDPOINT, ROSTER_CREDENTIALS and ROSTER_CONTEXT take precedence; rctl warns if one overrides the context.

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
The credentials are copied to the directory of the configuration file (~/.config/roster/config.yaml, or \
ROSTER_CONFIG). They contain the controllers' addresses; --at overrides those.

Examples:
  rctl context set lab --from ann.json --use
  rctl context set lab --at 10.0.0.1,10.0.0.2,10.0.0.3
  rctl context set lab --at ssh://lab@vm1,ssh://lab@vm2     log in to the controllers' hosts
  rctl context set lab --at ssh://ann@gateway/10.0.0.1      through a jump host
  rctl context set lab --refresh         fetch the current addresses and a new certificate")]
    Set {
        /// The context's name: letters, digits, dots, dashes and underscores
        #[arg(value_parser = context::valid_name, add = ArgValueCompleter::new(complete::contexts))]
        name: String,
        /// The controllers' addresses, as HOST:PORT, ssh://USER@HOST or unix:///PATH, separated by commas
        #[arg(long, value_name = "ENDPOINT", value_delimiter = ',')]
        at: Vec<String>,
        /// The credentials file from `rctl user add`
        #[arg(long = "from", value_name = "FILE", value_hint = ValueHint::FilePath)]
        from: Option<PathBuf>,
        /// Have ssh read this file instead of ~/.ssh/config
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        ssh_config: Option<PathBuf>,
        /// Fetch the controllers' current addresses and a new certificate
        #[arg(long)]
        refresh: bool,
        /// Make it the current context
        #[arg(long = "use")]
        select: bool,
    },
    /// Delete a context and its credentials from this machine
    #[command(after_help = "Examples:\n  rctl context rm lab")]
    #[command(alias = "remove")]
    Rm {
        /// The context's name in `rctl context ls`
        #[arg(add = ArgValueCompleter::new(complete::contexts))]
        name: String,
    },
}
