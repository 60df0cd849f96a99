//! The address of a controller, and how to connect to it.

use std::{error::Error as _, fmt, io, path::Path, str::FromStr, sync::Arc, time::Duration};

use roster_util::error::chain;
use rustls::ClientConfig;
use tonic::transport::{self, Channel};

use crate::ssh::Login;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// If an endpoint has not connected after this long, the next one is tried in parallel.
const STAGGER: Duration = Duration::from_millis(200);
/// Replaces [`STAGGER`] for an SSH login, which takes longer.
const SSH_STAGGER: Duration = Duration::from_secs(2);

/// The controllers' default port.
const DEFAULT_PORT: u16 = 7640;
const LOOPBACK: &str = "127.0.0.1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// On this host: unix:///PATH.
    Unix(String),
    /// A controller that has no identity yet: http://127.0.0.1:PORT.
    Plain(String),
    /// HOST:PORT, with mutual TLS.
    Tls(String),
    /// Mutual TLS through SSH: `ssh://[USER@]HOST[:PORT]/ADDRESS`. The default address is that host's own controller.
    Ssh { login: String, address: String },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoint {
    #[error("endpoint {0:?} is not valid: write HOST:PORT, or unix:///PATH for a controller on this host")]
    Unreadable(String),
    #[error("endpoint {0:?} is not valid: write ssh://[USER@]HOST[:PORT], and for a jump host add /CONTROLLER[:PORT]")]
    Ssh(String),
    #[error(
        "endpoint {0:?} would go over the network without encryption: write HOST:PORT, and use a context that has \
         credentials (`rctl context ls`)"
    )]
    Plain(String),
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let unreadable = || InvalidEndpoint::Unreadable(text.to_owned());
        if let Some(path) = text.strip_prefix("unix:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            return if path.starts_with('/') { Ok(Self::Unix(path.to_owned())) } else { Err(unreadable()) };
        }
        if let Some(route) = text.strip_prefix("ssh://") {
            return parse_ssh(route).ok_or_else(|| InvalidEndpoint::Ssh(text.to_owned()));
        }
        if let Some(address) = text.strip_prefix("http://") {
            let (host, port) = host_and_port(address.trim_end_matches('/')).ok_or_else(unreadable)?;
            let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
            return match host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback()) {
                true => Ok(Self::Plain(format!("{host}:{port}"))),
                false => Err(InvalidEndpoint::Plain(text.to_owned())),
            };
        }
        let address = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
        let (host, port) = host_and_port(address).ok_or_else(unreadable)?;
        Ok(Self::Tls(format!("{host}:{port}")))
    }
}

/// Parses what follows `ssh://`.
fn parse_ssh(route: &str) -> Option<Endpoint> {
    let (login, address) = route.split_once('/').unwrap_or((route, ""));
    let (host, port) = host_and_port(if address.is_empty() { LOOPBACK } else { address })?;
    let is_visible = |c: char| !c.is_whitespace() && !c.is_control();
    let is_valid_login = !login.is_empty() && !login.starts_with('-') && login.chars().all(is_visible);
    is_valid_login.then(|| Endpoint::Ssh { login: login.to_owned(), address: format!("{host}:{port}") })
}

/// Parses `HOST[:PORT]`. An IPv6 address must be in brackets.
fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, DEFAULT_PORT),
    };
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_ipv6 = |host: &str| host.trim_matches(['[', ']']).parse::<std::net::Ipv6Addr>().is_ok();
    let is_valid = if is_bracketed { is_ipv6(host) } else { !host.is_empty() && host.chars().all(is_name_char) };
    is_valid.then_some((host, port))
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{path}"),
            Self::Plain(address) => write!(f, "http://{address}"),
            Self::Tls(address) => f.write_str(address),
            Self::Ssh { login, address } if *address == format!("{LOOPBACK}:{DEFAULT_PORT}") => {
                write!(f, "ssh://{login}")
            }
            Self::Ssh { login, address } => write!(f, "ssh://{login}/{address}"),
        }
    }
}

/// Why connecting to one endpoint failed.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) endpoint: Endpoint,
    /// The socket exists, but this user has no permission to open it.
    pub(super) not_root: bool,
    /// The failure is transient: it goes away once a controller starts.
    pub(super) passes: bool,
    pub(super) reason: String,
}

impl Endpoint {
    pub(super) async fn dial(
        self,
        tls: Option<Arc<ClientConfig>>,
        ssh_config: Option<&Path>,
    ) -> Result<Channel, Failure> {
        let fail = |reason: String| Failure { endpoint: self.clone(), not_root: false, passes: false, reason };
        match (&self, tls) {
            (Self::Tls(address), Some(tls)) => {
                let connected = roster_tls::connect(std::slice::from_ref(address), tls).await;
                connected.map_err(|error| Failure { passes: error.passes(), ..fail(chain(&error)) })
            }
            // No failure counts as transient, because repeated failed logins get a client banned.
            (Self::Ssh { login, address }, Some(tls)) => {
                let login = Login::new(&ssh_destination(login), ssh_config).await;
                let connected = async { login?.tunnel(address, tls).await };
                connected.await.map_err(|error| fail(error.to_string()))
            }
            (Self::Tls(_) | Self::Ssh { .. }, None) => {
                Err(fail("there are no credentials for this endpoint".to_owned()))
            }
            (Self::Unix(_) | Self::Plain(_), _) => transport::Endpoint::from_shared(self.to_string())
                .map_err(|error| fail(chain(&error)))?
                .connect_timeout(CONNECT_TIMEOUT)
                .max_frame_size(roster_tls::MAX_FRAME_BYTES)
                .connect()
                .await
                .map_err(|error| self.local_failure(&error)),
        }
    }

    /// Classifies the failure to connect to a unix socket or a loopback address.
    fn local_failure(&self, error: &transport::Error) -> Failure {
        let not_root = io_kind(error) == Some(io::ErrorKind::PermissionDenied);
        let is_transient = !not_root && self.may_be_installed();
        Failure { endpoint: self.clone(), not_root, passes: is_transient, reason: root_cause(error) }
    }
}

/// ssh reads a port only in a URI, and an IPv6 address without brackets only outside one.
fn ssh_destination(login: &str) -> String {
    let is_uri = login.matches(':').count() == 1 || login.contains('[');
    if is_uri { format!("ssh://{login}") } else { login.to_owned() }
}

impl Endpoint {
    /// The controller on the host that ssh calls `destination`.
    pub fn on_ssh_host(destination: &str, port: u16) -> Self {
        let login = destination.strip_prefix("ssh://").unwrap_or(destination).to_owned();
        Self::Ssh { login, address: format!("{LOOPBACK}:{port}") }
    }

    /// How long a connection attempt runs alone, before the next endpoint is tried too.
    pub(super) fn stagger(&self) -> Duration {
        if matches!(self, Self::Ssh { .. }) { SSH_STAGGER } else { STAGGER }
    }

    /// Whether the endpoint uses mutual authentication.
    pub fn is_authenticated(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::Ssh { .. })
    }

    /// The socket's directory is created when a controller or agent first starts, so without it none was ever set up.
    fn may_be_installed(&self) -> bool {
        match self {
            Self::Unix(path) => Path::new(path).parent().is_some_and(Path::is_dir),
            Self::Plain(_) | Self::Tls(_) | Self::Ssh { .. } => true,
        }
    }
}

fn io_kind(error: &transport::Error) -> Option<io::ErrorKind> {
    let mut next = error.source();
    while let Some(source) = next {
        if let Some(error) = source.downcast_ref::<io::Error>() {
            return Some(error.kind());
        }
        next = source.source();
    }
    None
}

/// The end of an error's chain: "No such file or directory" rather than "transport error".
fn root_cause(error: &transport::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(source) = next {
        text = source.to_string();
        next = source.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_endpoints_keep_the_login_and_the_address_apart() {
        for (text, destination, controller) in [
            ("ssh://vm1", "vm1", "127.0.0.1:7640"),
            ("ssh://lab@vm1:2222", "ssh://lab@vm1:2222", "127.0.0.1:7640"),
            ("ssh://lab@fd00::1/127.0.0.1:7000", "lab@fd00::1", "127.0.0.1:7000"),
            ("ssh://ann@gateway/10.0.0.1:7640", "ann@gateway", "10.0.0.1:7640"),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!(endpoint.to_string(), text);
            let Endpoint::Ssh { login, address } = endpoint else { panic!("{text}") };
            assert_eq!((ssh_destination(&login).as_str(), address.as_str()), (destination, controller));
        }
        for text in ["ssh://", "ssh://-oProxyCommand=x", "ssh://a b", "ssh://vm1/-x y", "ssh://vm1/a:b"] {
            assert_eq!(text.parse::<Endpoint>(), Err(InvalidEndpoint::Ssh(text.to_owned())));
        }
    }
}
