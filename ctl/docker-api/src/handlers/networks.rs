//! Networks. Each spans the cluster, whichever driver the client asks for.

use std::collections::BTreeMap;

use http::StatusCode;
use roster_model::{
    id::NetworkName,
    report::NetworkInfo,
    spec::{NetworkSpec, TaskSpec},
    subnet6::Subnet6,
};
use roster_proto::wire::{self, update_container_request::Change};
use serde_json::{Map, Value, json};

use super::lifecycle::removed_services;
use crate::{
    error::{Error, Result},
    inventory::{Snapshot, digest},
    objects::{
        ATTACHABLE_LABEL, BUILTIN_NETWORKS, DRIVER_LABEL, ENCRYPTED_LABEL, SCOPE_LABEL, network_id, network_labels,
        network_scope,
    },
    parse::{Fields, container},
    request::{self, Request},
    response::{self, Response},
    show::swarm,
};

fn is_on(spec: &TaskSpec, network: &NetworkName) -> bool {
    spec.networks.iter().any(|connection| connection.network == *network)
}

fn is_used(snapshot: &Snapshot, network: &NetworkInfo) -> bool {
    snapshot.services.values().any(|service| !service.view.removing && is_on(&service.view.spec.task, &network.name))
}

pub(crate) fn list(request: &Request) -> Result<Response> {
    let filters = request.query.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let is_named = filters.pattern("name")?;
    let own =
        request.snapshot.networks.values().map(|it| (swarm::network(it), "custom", !is_used(&request.snapshot, it)));
    let is_wanted = |(network, kind, is_unused): &(Value, &str, bool)| {
        let text = |key: &str| network[key].as_str().unwrap_or_default();
        is_named(text("Name"))
            && filters.prefix("id", text("Id"))
            && filters.equal("driver", text("Driver"))
            && filters.equal("scope", text("Scope"))
            && filters.equal("type", kind)
            && filters.flag("dangling", *is_unused)
            && filters.labels(&serde_json::from_value(network["Labels"].clone()).unwrap_or_default())
    };
    let all = own.chain(BUILTIN_NETWORKS.map(|name| (swarm::builtin_network(name), "builtin", false)));
    response::json(all.filter(is_wanted).map(|(network, ..)| network).collect::<Vec<_>>())
}

pub(crate) fn inspect(name: &str, request: &Request) -> Result<Response> {
    // These are in every scope: Docker's CLI looks for a service's `host` in `swarm`.
    if let Some(builtin) = request.snapshot.builtin_network(name) {
        return response::json(swarm::builtin_network(builtin));
    }
    let network = request.snapshot.network(name)?;
    if request.query.get("scope").is_some_and(|scope| scope != network_scope(network)) {
        return Err(Error::not_found(format!("network {name} not found")));
    }
    let members = request.containers().filter(|container| container.state().is_running()).filter_map(|container| {
        let address = container.task()?.addresses.get(&network.name)?;
        let member = json!({
            "Name": container.name(), "EndpointID": digest(&format!("{} {}", container.id(), network.name)), "MacAddress": "",
            "IPv4Address": format!("{address}/{}", network.subnet.prefix()), "IPv6Address": "",
        });
        Some((container.id().to_owned(), member))
    });
    let mut shown = swarm::network(network);
    shown["Containers"] = members.collect::<Map<_, _>>().into();
    response::json(shown)
}

pub(crate) async fn create(mut request: Request) -> Result<Response> {
    let (name, spec) = Fields::new(request.json().await?)?.read(spec)?;
    if BUILTIN_NETWORKS.contains(&name.as_str()) {
        return Err(Error::new(
            StatusCode::FORBIDDEN,
            format!("{name} is a pre-defined network and cannot be created"),
        ));
    }
    let create = wire::CreateNetworkRequest { name: name.clone(), spec: Some(spec.into()) };
    let created = request.api.networks().create(create).await.map_err(|status| match status.code() {
        tonic::Code::AlreadyExists => Error::conflict(format!("network with name {name} already exists")),
        _ => status.into(),
    })?;
    let snapshot = request.api.inventory.at(created.into_inner().version).await?;
    response::created(&json!({"Id": network_id(snapshot.network(&name)?), "Warning": ""}))
}

fn spec(fields: &mut Fields) -> Result<(String, NetworkSpec)> {
    fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(fields: &mut Fields, key: &str) -> Result<Option<T>> {
        fields.set::<String>(key)?.map(|text| text.parse().map_err(|error| fields.wrong(key, error))).transpose()
    }
    let name: String = fields.get("Name")?;
    let mut spec =
        NetworkSpec { internal: fields.get("Internal")?, labels: fields.get("Labels")?, ..NetworkSpec::default() };
    spec.ipv6 = fields.get::<bool>("EnableIPv6")?.then(|| Subnet6::named(&name));
    // `overlay` and `swarm` are what a network without these labels reports.
    match fields.get::<String>("Driver")?.as_str() {
        "" | "bridge" => _ = spec.labels.insert(DRIVER_LABEL.to_owned(), "bridge".to_owned()),
        "overlay" => {}
        other => {
            return Err(fields.wrong("Driver", format!("Roster does not support {other:?}: use bridge or overlay")));
        }
    }
    if fields.get::<String>("Scope")? == "local" {
        spec.labels.insert(SCOPE_LABEL.to_owned(), "local".to_owned());
    }
    if fields.optional("Attachable")? == Some(false) {
        spec.labels.insert(ATTACHABLE_LABEL.to_owned(), false.to_string());
    }
    fields.ignore(&["CheckDuplicate", "EnableIPv4"]);
    spec.mtu = fields.object("Options", |options| {
        if let Some(value) = options.optional::<Value>("encrypted")? {
            spec.encrypted = value != "false" && value != false;
            spec.labels
                .insert(ENCRYPTED_LABEL.to_owned(), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        // Only these options' defaults.
        options.allow("com.docker.network.bridge.enable_icc", &["true"])?;
        options.allow("com.docker.network.bridge.enable_ip_masquerade", &["true"])?;
        options.allow("com.docker.network.bridge.host_binding_ipv4", &["0.0.0.0"])?;
        parsed(options, "com.docker.network.driver.mtu")
    })?;
    fields.object("IPAM", |ipam| {
        ipam.allow("Driver", &["default"])?;
        ipam.list("Config", |config| {
            match config.get::<String>("Subnet")? {
                subnet if subnet.contains(':') => {
                    spec.ipv6 = Some(subnet.parse().map_err(|error| config.wrong("Subnet", error))?)
                }
                subnet => {
                    spec.subnet = (!subnet.is_empty())
                        .then(|| subnet.parse())
                        .transpose()
                        .map_err(|error| config.wrong("Subnet", error))?;
                    (spec.gateway, spec.ip_range) = (parsed(config, "Gateway")?, parsed(config, "IPRange")?);
                    spec.reserved = config.get::<BTreeMap<_, _>>("AuxiliaryAddresses")?;
                }
            }
            Ok(())
        })
    })?;
    Ok((name, spec))
}

pub(crate) async fn remove(name: &str, request: Request) -> Result<Response> {
    if let Some(name) = request.snapshot.builtin_network(name) {
        let message = format!("{name} is a pre-defined network and cannot be removed");
        return Err(Error::new(StatusCode::FORBIDDEN, message));
    }
    let network = request.snapshot.network(name)?;
    removed_services(&request.api, |spec| is_on(spec, &network.name)).await;
    // A network that a Compose file declares is removed with its last service.
    if network.stack.is_none() || is_used(&request.snapshot, network) {
        request.api.networks().remove(wire::RemoveNetworkRequest { name: network.name.to_string() }).await?;
    }
    response::no_content()
}

pub(crate) async fn prune(request: Request) -> Result<Response> {
    let filters = request.query.filters(&["label", "label!", "until"])?;
    let (until, mut deleted) = (request::until(&filters)?, Vec::new());
    for network in request.snapshot.networks.values().filter(|it| until.is_none_or(|until| it.created < until)) {
        if network.stack.is_none() && !is_used(&request.snapshot, network) && filters.labels(&network_labels(network)) {
            match request.api.networks().remove(wire::RemoveNetworkRequest { name: network.name.to_string() }).await {
                Ok(_) => deleted.push(&network.name),
                // It is in use after all, or already gone.
                Err(status) if matches!(status.code(), tonic::Code::FailedPrecondition | tonic::Code::NotFound) => {}
                Err(status) => return Err(status.into()),
            }
        }
    }
    response::json(json!({"NetworksDeleted": deleted}))
}

pub(crate) async fn connect(name: &str, mut request: Request) -> Result<Response> {
    let (body, network) = (request.json().await?, request.snapshot.network(name)?.name.clone());
    let read = |it: &mut Fields| {
        Ok((it.get::<String>("Container")?, it.object("EndpointConfig", |it| container::endpoint(network, it))?))
    };
    let (container, connection) = Fields::new(body)?.read(read)?;
    change(&request, &container, Change::Connect(connection.into())).await
}

pub(crate) async fn disconnect(name: &str, mut request: Request) -> Result<Response> {
    let (container, _) = Fields::new(request.json().await?)?
        .read(|it| Ok((it.get::<String>("Container")?, it.get::<bool>("Force")?)))?;
    change(&request, &container, Change::Disconnect(request.snapshot.network(name)?.name.to_string())).await
}

async fn change(request: &Request, container: &str, change: Change) -> Result<Response> {
    let container = request.snapshot.container(container)?;
    if container.state().is_running() {
        return Err(Error::unsupported("changing the networks of a running container", "stop it first"));
    }
    request
        .api
        .containers()
        .update(wire::UpdateContainerRequest { container: container.target(), change: Some(change) })
        .await?;
    response::empty(StatusCode::OK)
}
