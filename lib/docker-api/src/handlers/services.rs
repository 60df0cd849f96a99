//! Swarm's services.

use http::StatusCode;
use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, ServiceId},
    spec::{Connection, DEFAULT_NETWORK, Mode, NetworkMode, ServiceSpec},
};
use roster_proto::wire::{self, change_rollout_request::Action};
use serde_json::{Value, json};

use super::{files, images::familiar};
use crate::{
    error::{Error, Result},
    inventory::Snapshot,
    objects::{NAMESPACE, service_id, service_name, service_named, with_namespace},
    parse::{
        Fields,
        service::{self, FORCE_UPDATE, Service},
    },
    request::Request,
    response::{self, Response},
    show::swarm,
};

/// Attempts to store a service while other changes to the cluster keep overtaking it.
const MAX_ATTEMPTS: usize = 10;

pub(crate) async fn list(request: Request) -> Result<Response> {
    let filters = request.query.filters(&["id", "label", "mode", "name", "runtime"])?;
    let (snapshot, files) = (&request.snapshot, files::in_use(&request).await?);
    let mut shown = Vec::new();
    for service in snapshot.swarm_services() {
        let view = &service.view;
        let mode = if view.spec.mode == Mode::Global { "global" } else { "replicated" };
        if filters.prefix("id", &service_id(view))
            && filters.prefix("name", &service_name(&view.id))
            && filters.equal("mode", &format!("{mode}{}", if view.spec.is_job() { "-job" } else { "" }))
            && filters.labels(&with_namespace(&view.spec.labels, Some(&view.id.stack)))
        {
            let mut service = swarm::service(snapshot, service, &files);
            if request.query.flag("status") {
                service["ServiceStatus"] = swarm::service_status(view);
            }
            shown.push(service);
        }
    }
    response::json(shown)
}

pub(crate) async fn inspect(name: &str, request: Request) -> Result<Response> {
    response::json(swarm::service(&request.snapshot, request.snapshot.service(name)?, &files::in_use(&request).await?))
}

fn parse(snapshot: &Snapshot, body: Value) -> Result<Service> {
    Fields::new(body)?.read(|fields| service::service(fields, &|name| Ok(snapshot.network(name)?.name.clone())))
}

pub(crate) async fn create(mut request: Request) -> Result<Response> {
    let body = request.json().await?;
    let mut service = parse(&request.snapshot, body)?;
    if service.name.is_empty() {
        service.name = format!("service-{}", hex::encode(rand::random::<[u8; 3]>()));
    }
    let id = service_named(&service.name, service.spec.labels.get(NAMESPACE))?;
    let version = put(&request, &id, service, None).await?;
    let snapshot = request.api.inventory.at(version).await?;
    response::created(&json!({"ID": snapshot.services.get(&id).map(|service| service_id(&service.view))}))
}

pub(crate) async fn update(name: &str, mut request: Request) -> Result<Response> {
    let (body, view) = (request.json().await?, request.snapshot.service(name)?.view.clone());
    if request.query.number("version")? != Some(view.version.0) {
        return Err(Error::conflict("update out of sequence: the service has changed; read it again"));
    }
    if request.query.get("rollback") == Some("previous") {
        let undo = wire::ChangeRolloutRequest { target: view.id.to_string(), action: Action::Undo.into() };
        request.api.control().change_rollout(undo).await?;
        return response::json(json!({"Warnings": []}));
    }
    let mut sent = parse(&request.snapshot, body)?;
    if sent.name != service_name(&view.id) {
        return Err(Error::unsupported("renaming a service", "create another"));
    }
    let shown = parse(&request.snapshot, swarm::service_spec(&request.snapshot, &view, &[]))?;
    // Docker's CLI normalises the name of the image, which must not replace the tasks.
    let plain = |image: &str| familiar(image).replace(":latest@", "@").trim_end_matches(":latest").to_owned();
    if plain(&sent.spec.task.image) == plain(&shown.spec.task.image) {
        sent.spec.task.image.clone_from(&shown.spec.task.image);
    }
    let mut spec = service::merge(&view.spec, &shown.spec, &sent.spec).map_err(Error::internal)?;
    connect_to_default(&view.id, &mut spec)?;
    if view.stopped && sent.spec.mode != shown.spec.mode || spec != view.spec {
        let is_forced = spec.task == view.spec.task
            && spec.extensions.contains_key(FORCE_UPDATE)
            && spec.extensions.get(FORCE_UPDATE) != view.spec.extensions.get(FORCE_UPDATE);
        put(&request, &view.id, Service { spec, ..sent }, Some(view.version.0)).await?;
        if is_forced {
            request.api.containers().restart(wire::RestartRequest { targets: vec![view.id.to_string()] }).await?;
        }
    }
    response::json(json!({"Warnings": []}))
}

/// A port is published on all nodes only for a service that is on a network. Swarm has its ingress network for that.
fn connect_to_default(id: &ServiceId, spec: &mut ServiceSpec) -> Result<()> {
    let task = &mut spec.task;
    if task.network == NetworkMode::Bridge && task.networks.is_empty() && task.ports.iter().any(|port| !port.host_mode)
    {
        let network = NetworkName::of_stack(&id.stack, DEFAULT_NETWORK)?;
        task.networks.push(Connection { network, aliases: Default::default(), address: None, gateway_priority: 0 });
    }
    Ok(())
}

/// Returns the version of the change.
async fn put(request: &Request, id: &ServiceId, mut service: Service, version: Option<u64>) -> Result<u64> {
    connect_to_default(id, &mut service.spec)?;
    let mut control = request.api.control();
    if version.is_none()
        || request.snapshot.services.get(id).is_some_and(|it| it.view.spec.task.image != service.spec.task.image)
    {
        pin_image(request, id, &mut service.spec).await?;
    }
    let put = wire::PutServiceRequest {
        service: id.to_string(),
        spec: Some(service.spec.into()),
        version,
        volumes: service.volumes.into_iter().map(|(name, spec)| (name.into(), spec.into())).collect_map(),
    };
    for _ in 1..MAX_ATTEMPTS {
        match control.put_service(put.clone()).await {
            Err(status) if status.code() == tonic::Code::Aborted => {}
            stored => return Ok(stored?.into_inner().version),
        }
    }
    Ok(control.put_service(put).await?.into_inner().version)
}

/// Has the cluster pull a private image with the client's login, which is not stored.
async fn pin_image(request: &Request, id: &ServiceId, spec: &mut ServiceSpec) -> Result<()> {
    let Some(login) = request.registry_login() else { return Ok(()) };
    let (mut control, image) = (request.api.control(), spec.task.image.clone());
    let resolve = wire::ResolveImagesRequest {
        stack: id.stack.to_string(),
        images: [(id.name.to_string(), image.clone())].into_iter().collect_map(),
        settled: Vec::new(),
        logins: [(image, login.clone())].into_iter().collect_map(),
    };
    for wire::PrivateImage { pinned, nodes, .. } in control.resolve_images(resolve).await?.into_inner().private {
        control
            .pull_image(wire::PullImageRequest { reference: pinned.clone(), nodes, credentials: Some(login.clone()) })
            .await?;
        spec.task.image = pinned;
    }
    Ok(())
}

pub(crate) async fn remove(name: &str, request: Request) -> Result<Response> {
    let service = request.snapshot.service(name)?.view.id.to_string();
    request.api.control().remove_service(wire::RemoveServiceRequest { service }).await?;
    response::empty(StatusCode::OK)
}
