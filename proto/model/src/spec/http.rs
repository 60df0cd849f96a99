//! `x-balance` and `x-route`: the traffic of a service that passes through the nodes' HTTP proxies.

mod validation;

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::{FileId, FileKind, Protocol, ServiceSpec, TaskSpec};
use crate::{collect::CollectBTree, id::FileName};

/// The host ports on which every node serves routes.
pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;

/// `x-balance: requests`: each HTTP request is load-balanced, instead of each connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestBalancing {
    /// The container ports that speak HTTP. Empty: all TCP ports.
    pub ports: BTreeSet<u16>,
}

/// One URL of `x-route`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// Port 80 then redirects to port 443.
    pub https: bool,
    /// In lower case, without a final dot.
    pub host: String,
    /// A prefix of whole segments, without a final slash. Empty: all paths.
    pub path: String,
    /// The container port. `None`: the one on which each replica is found to listen.
    pub port: Option<u16>,
    /// The secret with the certificate chain and its key, in PEM. `None`: the cluster orders a certificate.
    pub certificate: Option<FileName>,
}

impl RequestBalancing {
    pub fn covers(&self, port: u16) -> bool {
        self.ports.is_empty() || self.ports.contains(&port)
    }
}

impl fmt::Display for RequestBalancing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Vec::from_iter(self.ports.iter().map(u16::to_string)).join(", ") {
            ports if ports.is_empty() => f.write_str("requests"),
            ports => write!(f, "requests on port {ports}"),
        }
    }
}

impl Route {
    /// The URL, with the port and the certificate if it names them.
    pub fn describe(&self) -> String {
        let port = self.port.map(|port| format!(" to port {port}")).unwrap_or_default();
        let certificate = self.certificate.as_ref().map(|secret| format!(" with the certificate {secret}"));
        format!("{self}{port}{}", certificate.unwrap_or_default())
    }

    pub fn certificate_file(&self) -> Option<FileId> {
        Some(FileId { kind: FileKind::Secret, name: self.certificate.clone()? })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.https { "https" } else { "http" }, self.host, self.path)
    }
}

impl ServiceSpec {
    /// The secrets and configs that it mounts, and the certificates of its routes. May repeat one.
    pub fn used_files(&self) -> impl Iterator<Item = FileId> {
        self.task.files.iter().map(|mount| mount.file.clone()).chain(self.certificate_files())
    }

    /// The secrets that supply the certificates of its routes.
    pub fn certificate_files(&self) -> impl Iterator<Item = FileId> {
        self.routes.iter().filter_map(Route::certificate_file)
    }

    /// Whether a route names no container port.
    pub fn detects_route_port(&self) -> bool {
        self.routes.iter().any(|route| route.port.is_none())
    }

    /// The container ports that `x-route` and `x-balance` name.
    pub fn named_http_ports(&self) -> BTreeSet<u16> {
        let balanced = self.balance.iter().flat_map(|balance| &balance.ports).copied();
        self.routes.iter().filter_map(|route| route.port).chain(balanced).collect_set()
    }

    /// The TCP ports of its `expose`, and those that one of its task specs publishes.
    pub fn declared_tcp_ports(&self, task: &TaskSpec) -> BTreeSet<u16> {
        let exposed = self.expose.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port);
        let published = task.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        exposed.chain(published).collect_set()
    }

    /// Whether it publishes a port, has a route or names a balanced port, as only a server does.
    pub fn expects_clients(&self) -> bool {
        !self.task.ports.is_empty() || !self.routes.is_empty() || !self.named_http_ports().is_empty()
    }

    pub fn uses_proxy(&self) -> bool {
        self.balance.is_some() || !self.routes.is_empty()
    }
}
