//! The controller's startup configuration: flags, each with an environment variable. Read once and passed down.

use std::{net::SocketAddr, ops::RangeInclusive, path::PathBuf, str::FromStr, time::Duration};

use clap::{Args, Parser, ValueEnum};
use roster_controller_core::protocol::PROTOCOLS;
use roster_model::units;

use crate::host::data_dir::{DataDirectory, Step};

/// A node is Down after this many heartbeat periods without a message.
pub const MISSED_HEARTBEATS: u32 = 3;

const LONG_ABOUT: &str = "\
Roster's controller. It stores what the cluster should run, decides which node runs what, and serves rctl and the \
agents.

It keeps its state in --data-dir and listens on a unix socket that only root and its own user may use. Containers keep \
running while it is stopped, except those of x-singleton services if no other controller leads. When it starts again, \
it continues where it was.";

const EXAMPLES: &str = "\
Examples:
  Start with the defaults, as root:
      roster-controller

  Start a second controller on the same host, for testing:
      roster-controller --data-dir /tmp/trial --socket /tmp/trial/controller.sock --metrics none

  Log more about agents' sessions, as JSON for a log collector:
      roster-controller --log info,roster_controller::dispatch=debug --log-format json

Signals:
  SIGTERM, SIGINT   shut down gracefully: end sessions and calls, close the log

Exit codes:
  0  stopped on request
  1  could not start or could not continue; the last line on stderr says why and what to do
  2  the command line is wrong

Files:
  /var/lib/roster/controller           the replicated log and its snapshots
  /run/roster/controller.sock          where rctl and local agents connect";

#[derive(Clone, Debug, Parser)]
#[command(name = "roster-controller", version, about = "Roster's controller", long_about = LONG_ABOUT, after_long_help = EXAMPLES)]
pub struct Config {
    /// Directory of the replicated log and its snapshots
    ///
    /// Created if it is missing. Only one controller at a time may use it.
    #[arg(long, value_name = "DIR", env = "ROSTER_CONTROLLER_DATA_DIR", default_value = "/var/lib/roster/controller")]
    pub data_dir: PathBuf,

    /// Unix socket for rctl and local agents
    ///
    /// Created with mode 0600; the peer's credentials are checked as well. A stale socket left by a killed controller
    /// is replaced; one that still accepts connections is not.
    #[arg(long, value_name = "PATH", env = "ROSTER_CONTROLLER_SOCKET", default_value = "/run/roster/controller.sock")]
    pub socket: PathBuf,

    /// Also listen on this TCP address, for the other controllers, agents and users
    ///
    /// In a cluster it uses TLS and requires a certificate of this cluster. Before `rctl cluster init` or `join` it
    /// answers only on loopback and requires no certificate, so every local user who can connect has full control over
    /// it. Calls to any other address are refused then. The port is usually 7640.
    #[arg(long, value_name = "ADDR:PORT", env = "ROSTER_CONTROLLER_LISTEN", value_parser = socket_address)]
    pub listen: Option<SocketAddr>,

    /// The address at which others reach this controller, if it differs from --listen
    ///
    /// It is announced to the other controllers and the agents, also when it changes. Without it, a controller
    /// that listens on all addresses follows its host to a new one.
    #[arg(long, value_name = "HOST:PORT", env = "ROSTER_CONTROLLER_ADVERTISE", value_parser = host_and_port)]
    pub advertise: Option<String>,

    /// Whether to send and answer UDP queries for controllers whose addresses have changed
    ///
    /// A member that has lost contact queries the other members, and then broadcasts on the cluster's link. Answers are
    /// only addresses to try. Host names are tried in either case.
    #[arg(long, env = "ROSTER_DISCOVERY", value_name = "on|off", default_value = "on", action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub discovery: bool,

    /// With an empty --data-dir, wait for `rctl cluster init`, `join` or `restore`
    ///
    /// Until then it serves nothing else. Without this option, a controller without data starts alone at once.
    #[arg(long, env = "ROSTER_CONTROLLER_WAIT")]
    pub wait: bool,

    /// Where to serve Prometheus metrics over HTTP, or `none`; loopback only
    #[arg(long, value_name = "ADDR:PORT", env = "ROSTER_CONTROLLER_METRICS", default_value = "127.0.0.1:9640")]
    pub metrics: MetricsListen,

    /// How often agents send a heartbeat (10ms to 60s)
    ///
    /// A node that misses three heartbeats counts as Down, and its tasks are replaced on other nodes.
    #[arg(long, value_name = "DURATION", env = "ROSTER_CONTROLLER_HEARTBEAT", default_value = "1s", value_parser = heartbeat_period)]
    pub heartbeat: Duration,

    /// This is the controller's first start since the host booted, and it has kept its role. Not a flag.
    #[arg(skip)]
    pub is_after_boot: bool,

    /// Only the daemon sets this, so that a controller in a test's process contacts no CA. Not a flag.
    #[arg(skip)]
    pub orders_certificates: bool,

    /// How often to replicate and garbage-collect the nodes' images (1s to 24h)
    ///
    /// An image that a user loaded or built is copied to another node if two consecutive checks find it on only one
    /// node. If more than 85 % of a node's disk is used, images that have been unused for an hour are removed, oldest
    /// first.
    #[arg(long, value_name = "DURATION", env = "ROSTER_CONTROLLER_IMAGE_CARE", default_value = "10m", value_parser = interval)]
    pub image_care: Duration,

    /// How often volumes without `x-snapshots` are copied to another node (1s to 24h)
    ///
    /// A new volume gets its first copy after a twelfth of this time. A volume for which a pause of 1 s is too short is
    /// copied at 24 times this interval.
    #[arg(long, value_name = "DURATION", env = "ROSTER_CONTROLLER_COPY_INTERVAL", default_value = "1h", value_parser = interval)]
    pub copy_interval: Duration,

    #[command(flatten)]
    pub log: LogConfig,

    /// The controller protocol versions that this release supports. Not a flag: tests set it to simulate other
    /// releases.
    #[arg(skip = PROTOCOLS)]
    pub protocols: RangeInclusive<u32>,

    /// The step at which a test makes the controller crash. Not a flag.
    #[arg(skip)]
    pub cut_off_at: Option<Step>,
}

#[derive(Clone, Debug, Args)]
pub struct LogConfig {
    /// What to log: error, warn, info, debug or trace, also per module
    ///
    /// Directives as in `info,roster_controller::leader=debug`.
    #[arg(long, value_name = "DIRECTIVES", env = "ROSTER_LOG", default_value = "info")]
    pub log: String,

    /// How to write the log to stderr
    #[arg(long, value_name = "FORMAT", env = "ROSTER_LOG_FORMAT", default_value = "human")]
    pub log_format: LogFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable lines
    Human,
    /// One JSON object per line
    Json,
}

/// An address that only this machine can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loopback(SocketAddr);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsListen {
    Off,
    At(Loopback),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("write it as ADDRESS:PORT, for example 127.0.0.1:7640")]
    Unreadable,
    #[error(
        "{0} can be reached from other machines, and this endpoint has no authentication: use 127.0.0.1:{port} or [::1]:{port}",
        port = .0.port()
    )]
    NotLoopback(SocketAddr),
}

impl Config {
    pub(crate) fn home(&self) -> DataDirectory {
        DataDirectory::new(self.data_dir.clone(), self.cut_off_at)
    }

    /// The HOST:PORT at which others should reach this controller; `None` if the flags do not determine it.
    pub(crate) fn advertised(&self) -> Option<String> {
        let listened = self.listen.filter(|addr| !addr.ip().is_unspecified() && addr.port() != 0);
        self.advertise.clone().or_else(|| listened.map(|addr| addr.to_string()))
    }
}

pub(crate) fn host_and_port(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0) => {
            Ok(text.to_owned())
        }
        _ => Err("write it as HOST:PORT, for example 10.0.0.1:7640".to_owned()),
    }
}

fn socket_address(text: &str) -> Result<SocketAddr, AddressError> {
    text.parse().map_err(|_| AddressError::Unreadable)
}

impl Loopback {
    pub fn addr(self) -> SocketAddr {
        self.0
    }
}

impl FromStr for Loopback {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let addr: SocketAddr = text.parse().map_err(|_| AddressError::Unreadable)?;
        if addr.ip().is_loopback() { Ok(Self(addr)) } else { Err(AddressError::NotLoopback(addr)) }
    }
}

impl FromStr for MetricsListen {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        if text == "none" { Ok(Self::Off) } else { text.parse().map(Self::At) }
    }
}

fn heartbeat_period(text: &str) -> Result<Duration, String> {
    const HINT: &str = "write a number with ms or s, from 10ms to 60s, for example 500ms";
    let period = units::duration(text).map_err(|_| HINT)?;
    let allowed = Duration::from_millis(10)..=Duration::from_secs(60);
    if allowed.contains(&period) { Ok(period) } else { Err(HINT.to_owned()) }
}

fn interval(text: &str) -> Result<Duration, String> {
    const HINT: &str = "write a number with s, m or h, from 1s to 24h, for example 10m";
    let allowed = Duration::from_secs(1)..=Duration::from_secs(24 * 3600);
    units::duration(text).ok().filter(|interval| allowed.contains(interval)).ok_or_else(|| HINT.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Config, String> {
        let args = std::iter::once("roster-controller").chain(args.iter().copied());
        Config::try_parse_from(args).map_err(|e| e.to_string())
    }

    #[test]
    fn unauthenticated_endpoints_are_loopback_only() {
        for address in ["0.0.0.0:7640", "192.0.2.7:7640", "[::]:7640"] {
            let error = parse(&["--metrics", address]).expect_err("must be refused");
            assert!(error.contains("this endpoint has no authentication: use 127.0.0.1:7640"), "{error}");
            parse(&["--listen", address]).expect("TLS guards it");
        }
        let config = parse(&["--listen", "[::1]:0", "--metrics", "none"]).expect("loopback is fine");
        assert_eq!(config.listen.map(|l| l.to_string()).as_deref(), Some("[::1]:0"));
        assert_eq!(config.metrics, MetricsListen::Off);
        assert!(parse(&["--listen", "localhost"]).expect_err("no port").contains("write it as ADDRESS:PORT"));
    }

    #[test]
    fn heartbeat_periods() {
        assert_eq!(heartbeat_period("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(heartbeat_period("2s"), Ok(Duration::from_secs(2)));
        for wrong in ["", "s", "1", "1h", "9ms", "61s", "-1s", "99999999999999999999s"] {
            assert!(heartbeat_period(wrong).is_err(), "{wrong:?} must be refused");
        }
    }

    #[test]
    fn an_interval_is_one_second_to_one_day() {
        assert_eq!(interval("10m"), Ok(Duration::from_secs(600)));
        assert_eq!(interval("1.5h"), Ok(Duration::from_secs(5400)));
        assert_eq!(interval("24h"), Ok(Duration::from_secs(24 * 3600)));
        for wrong in ["", "m", "10", "0s", "25h", "500ms", "99999999999999999999h"] {
            assert!(interval(wrong).is_err(), "{wrong:?} must be refused");
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        use clap::CommandFactory;
        Config::command().debug_assert();
    }
}
