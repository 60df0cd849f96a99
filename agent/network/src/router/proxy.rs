//! Keeps the HTTP proxy running with the current backends, and the router's redirects consistent with it.
//!
//! Connections are redirected only while the proxy takes them. Otherwise the kernel balances them, and the node warns.

use std::{collections::BTreeSet, net::Ipv4Addr};

use roster_model::{collect::CollectBTree, id::TaskId};
use roster_proxy::{Listening, ProxyError, Table};
use roster_util::error::Chain;
use tracing::info;

use super::{OpenRouter, Router, Routing};
use crate::{
    NetworkError, backends,
    connections::ProxyClients,
    directory::{Directory, HttpExposure},
    http::{self, Redirects},
};

#[derive(Debug, Default)]
pub(super) struct ProxyState {
    /// The last table, whether or not the proxy has taken it.
    table: Table,
    has_failed: bool,
    takes_redirects: bool,
    /// Those that the kernel's rules have.
    pub(super) redirects: Redirects,
    /// The other hosts with backends. They are always probed, because requests on pooled connections open no new ones.
    pub(super) hosts: BTreeSet<Ipv4Addr>,
    warnings: Vec<String>,
}

impl ProxyState {
    fn record(&mut self, result: Result<Listening, ProxyError>) {
        self.has_failed = result.is_err();
        (self.takes_redirects, self.warnings) = match result {
            Ok(listening) => (listening.redirects, listening.warnings),
            Err(error) => {
                let effect = "so this host serves no x-route, and balances connections instead of requests";
                (false, vec![format!("the HTTP proxy does not work, {effect}: {}", Chain(&error))])
            }
        };
    }
}

impl Routing {
    /// `directory` is this one's, without the unresponsive backends of its virtual addresses.
    pub(super) fn plan_proxy(&self, directory: &Directory, router: Option<&OpenRouter>) -> (Table, Redirects) {
        let unresponsive = self.unresponsive_addresses();
        let (mut table, redirects) = http::plan(directory, &unresponsive, router.map(|router| router.address));
        if !table.is_empty() {
            table.failed = &self.addresses_on(self.liveness.failed()) - &backend_addresses(&table);
        }
        (table, redirects)
    }
}

impl Router {
    /// Gives the proxy its table, and returns whether connections may be redirected to it.
    pub(super) async fn apply_table(&self, routing: &mut Routing, table: Table, router: Option<&OpenRouter>) -> bool {
        let applied = self.proxy.lock().await.apply(&table, router.map(|router| &router.netns.file)).await;
        let container_routes = &routing.directory.remote_hosts.container_routes;
        routing.proxy.hosts =
            backend_addresses(&table).iter().filter_map(|address| container_routes.get(address)).copied().collect_set();
        routing.proxy.table = table;
        routing.proxy.record(applied);
        routing.proxy.takes_redirects
    }

    /// Updates the table when nothing changes for the kernel's rules.
    pub(super) async fn update_table(&self, routing: &mut Routing) {
        let router = routing.router.take();
        let directory = backends::filter_directory(&routing.directory, &routing.unresponsive_addresses());
        let (table, _) = routing.plan_proxy(&directory, router.as_ref());
        self.apply_table(routing, table, router.as_ref()).await;
        routing.router = router;
    }

    /// Restarts or upgrades the proxy if necessary. Returns whether the redirects must be turned on or off.
    pub(crate) async fn repair_proxy(&self) -> bool {
        let routing = &mut *self.routing.lock().await;
        if routing.proxy.table.is_empty() && !routing.proxy.has_failed {
            return false;
        }
        let netns = routing.router.as_ref().map(|router| &router.netns.file);
        let mut supervisor = self.proxy.lock().await;
        let repaired = match routing.proxy.has_failed {
            true => supervisor.apply(&routing.proxy.table, netns).await,
            false => supervisor.repair(netns).await.map(|(listening, has_started)| {
                if has_started {
                    info!("a new process of the HTTP proxy has taken over");
                }
                listening
            }),
        };
        routing.proxy.record(repaired);
        let is_redirecting = routing.proxy.redirects != Redirects::default();
        is_redirecting != (routing.proxy.takes_redirects && !routing.proxy.table.destinations.is_empty())
    }

    pub(crate) async fn proxy_warnings(&self) -> Vec<String> {
        self.routing.lock().await.proxy.warnings.clone()
    }

    pub(crate) async fn redirects(&self) -> Redirects {
        self.routing.lock().await.proxy.redirects.clone()
    }

    /// Forgets the redirects of the published ports that `next` does not have. Returns whether there were any.
    pub(crate) async fn release_ports(&self, next: &HttpExposure) -> bool {
        let ports = &mut self.routing.lock().await.proxy.redirects.ports;
        let before = ports.len();
        ports.retain(|port, _| next.ports.contains_key(port));
        ports.len() < before
    }

    /// How to recognise the connections of all hosts' proxies to a task on this host.
    pub(crate) async fn proxy_clients(&self, task: &TaskId) -> ProxyClients {
        let directory = &self.routing.lock().await.directory;
        let Some(ports) = directory.http.tasks.get(task).cloned() else { return ProxyClients::default() };
        let other_hosts = directory.remote_hosts.hosts.keys().copied();
        ProxyClients { addresses: other_hosts.chain([self.config.subnet.gateway()]).collect_set(), ports }
    }

    pub(super) async fn remove_proxy(&self, routing: &mut Routing) -> Result<(), NetworkError> {
        routing.proxy = ProxyState::default();
        Ok(self.proxy.lock().await.remove().await?)
    }
}

fn backend_addresses(table: &Table) -> BTreeSet<Ipv4Addr> {
    table.pools.values().flat_map(|pool| &pool.backends).map(|backend| backend.address).collect_set()
}
