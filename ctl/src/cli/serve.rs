//! Commands that serve on this machine: `ui` and `port-forward`.

use std::{net::IpAddr, path::PathBuf, str::FromStr};

use clap::{Args, ValueHint};
use clap_complete::ArgValueCompleter;

use crate::complete;

#[derive(Debug, Args)]
#[command(after_help = "\
The page is served on loopback until Ctrl-C, with the rights of your role. Each printed address
works once; the browser then stays signed in for as long as this command runs.

Examples:
  rctl ui
  rctl --context lab ui --write --experiments results/")]
pub struct Ui {
    /// Allow actions and shells [default: read-only]
    #[arg(long)]
    pub write: bool,
    /// Only print the address; do not open a browser
    #[arg(long)]
    pub no_open: bool,
    /// The port on 127.0.0.1 [default: 7680, or a free one if that is in use]
    #[arg(long)]
    pub port: Option<u16>,
    /// Show the reports of the experiments in this directory
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    pub experiments: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The ports need not be published. Each connection goes to the service's first running replica, through a controller.

Examples:
  rctl port-forward db 5432
  rctl port-forward shop/web.2 8080:80 :9090")]
pub struct PortForward {
    /// A service, a replica or a container
    #[arg(add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// TCP ports; with an empty LOCAL, a free one is chosen
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    pub ports: Vec<ForwardedPort>,
    /// The address to listen on. Anyone who reaches it reaches the container
    #[arg(long, default_value = "127.0.0.1")]
    pub address: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedPort {
    /// 0: any free port.
    pub local: u16,
    pub remote: u16,
}

impl FromStr for ForwardedPort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
        let ports = local.zip(remote.parse().ok().filter(|port| *port != 0));
        ports.map(|(local, remote)| Self { local, remote }).ok_or("write PORT or LOCAL:PORT, such as 5432 or 8080:80")
    }
}
