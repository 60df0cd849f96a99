//! Images. A cluster has one set of names, whichever nodes store an image.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, future::ready, stream};
use http::StatusCode;
use http_body_util::BodyExt;
use roster_model::collect::CollectBTree;
use roster_proto::wire::{self, image_pushed::Pushed, load_image_request::Part};
use serde_json::{Value, json};

use crate::{
    error::{Error, Result},
    request::{self, Request},
    response::{self, JSON, Response, TAR},
};

/// One entry for each image, with the names that it has on any node.
pub(super) async fn all(request: &Request) -> Result<Vec<wire::ImageInfo>> {
    let mut images: BTreeMap<String, wire::ImageInfo> = BTreeMap::new();
    for image in request.api.control().list_images(wire::ListImagesRequest::default()).await?.into_inner().images {
        let known = &mut images.entry(image.id.clone()).or_insert_with(|| image.clone()).names;
        known.extend(image.names);
        known.sort();
        known.dedup();
    }
    Ok(images.into_values().collect())
}

/// The names with a tag, and those with a digest.
fn names(image: &wire::ImageInfo) -> (Vec<&str>, Vec<&str>) {
    image.names.iter().map(|name| familiar(name)).partition(|name| !name.contains('@'))
}

/// As Docker shows names: without the default registry.
pub(super) fn familiar(name: &str) -> &str {
    name.strip_prefix("docker.io/").map_or(name, |name| name.strip_prefix("library/").unwrap_or(name))
}

fn seconds(created: Option<&str>) -> i64 {
    created.and_then(|time| time.parse::<jiff::Timestamp>().ok()).map_or(0, |time| time.as_second())
}

pub(super) fn summary(image: &wire::ImageInfo) -> Value {
    let (tags, digests) = names(image);
    json!({
        "Id": image.id, "ParentId": "", "RepoTags": tags, "RepoDigests": digests, "Created": seconds(image.created.as_deref()),
        "Size": image.size, "SharedSize": -1, "Labels": image.labels, "Containers": -1,
    })
}

pub(crate) async fn list(request: Request) -> Result<Response> {
    let filters = request.query.filters(&["dangling", "label", "reference"])?;
    let is_named = |image: &wire::ImageInfo, pattern: &str| {
        let glob = format!("^{}(:[^/]*)?$", regex_lite::escape(familiar(pattern)).replace("\\*", "[^/]*"));
        regex_lite::Regex::new(&glob).is_ok_and(|glob| image.names.iter().any(|name| glob.is_match(familiar(name))))
    };
    let mut images = all(&request).await?;
    images.retain(|image| {
        filters.flag("dangling", image.names.is_empty())
            && filters.labels(&image.labels)
            && filters.any("reference", |pattern| is_named(image, pattern))
    });
    images.sort_by_key(|image| -seconds(image.created.as_deref()));
    response::json(images.iter().map(summary).collect::<Vec<_>>())
}

pub(crate) async fn inspect(name: &str, request: Request) -> Result<Response> {
    let (details, config) = request.api.images.details(name, String::new()).await?;
    let image = details.image.unwrap_or_default();
    let (tags, digests) = names(&image);
    let text = |key: &str| config[key].as_str().unwrap_or_default();
    let mut inherited = json!({
        "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
        "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": [], "Cmd": null, "Image": "", "Volumes": null,
        "WorkingDir": "", "Entrypoint": null, "OnBuild": null, "Labels": {},
    });
    let own = config["config"].as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    own.for_each(|(key, value)| inherited[key] = value.clone());
    response::json(json!({
        "Id": image.id, "RepoTags": tags, "RepoDigests": digests, "Parent": "", "Comment": text("comment"),
        "Created": text("created"), "DockerVersion": "", "Author": text("author"), "Config": inherited,
        "Architecture": text("architecture"), "Os": text("os"), "Size": image.size,
        "GraphDriver": {"Data": {}, "Name": "overlay2"},
        "RootFS": {"Type": "layers", "Layers": details.layers.iter().map(|layer| &layer.digest).collect::<Vec<_>>()},
        "Metadata": {"LastTagTime": crate::show::NEVER},
    }))
}

pub(crate) async fn history(name: &str, request: Request) -> Result<Response> {
    let (details, config) = request.api.images.details(name, String::new()).await?;
    let mut sizes = details.layers.iter().map(|layer| layer.size);
    let step = |step: &Value| {
        let size = if step["empty_layer"] == true { 0 } else { sizes.next().unwrap_or_default() };
        let text = |key: &str| step[key].as_str().unwrap_or_default().to_owned();
        let created = seconds(step["created"].as_str());
        json!({"Id": "<missing>", "Created": created, "CreatedBy": text("created_by"), "Comment": text("comment"), "Size": size, "Tags": null})
    };
    let mut steps: Vec<Value> = config["history"].as_array().into_iter().flatten().map(step).collect();
    steps.reverse();
    if let Some((newest, image)) = steps.first_mut().zip(details.image) {
        (newest["Tags"], newest["Id"]) = (json!(names(&image).0), json!(image.id));
    }
    response::json(steps)
}

/// Joins a name with the parameter `tag`, which may also be a digest.
fn tagged(name: &str, request: &Request) -> String {
    match request.query.get("tag") {
        Some(digest) if digest.contains(':') => format!("{name}@{digest}"),
        Some(tag) => format!("{name}:{tag}"),
        None => name.to_owned(),
    }
}

fn no_such_image(name: &str) -> impl Fn(tonic::Status) -> Error {
    move |status| Error::from(status).if_not_found(format!("No such image: {name}"))
}

pub(crate) async fn tag(name: &str, request: Request) -> Result<Response> {
    let tag =
        wire::TagImageRequest { reference: name.to_owned(), name: tagged(request.query.require("repo")?, &request) };
    request.api.library().tag(tag).await.map_err(no_such_image(name))?;
    response::empty(StatusCode::CREATED)
}

pub(crate) async fn remove(name: &str, request: Request) -> Result<Response> {
    let id = request.api.images.details(name, String::new()).await?.0.image.unwrap_or_default().id;
    let remove = wire::RemoveImageRequest { reference: name.to_owned(), nodes: Vec::new() };
    request.api.control().remove_image(remove).await.map_err(no_such_image(name))?;
    let is_deleted = !all(&request).await?.iter().any(|image| image.id == id);
    response::json(
        [json!({"Untagged": name})].into_iter().chain(is_deleted.then(|| json!({"Deleted": id}))).collect::<Vec<_>>(),
    )
}

pub(crate) async fn prune(request: Request) -> Result<Response> {
    let all = !request.query.filters(&["dangling"])?.flag("dangling", true);
    let pruned =
        request.api.library().prune(wire::PruneImagesRequest { nodes: Vec::new(), all }).await?.into_inner().nodes;
    let ids = pruned.iter().flat_map(|node| &node.images).map(|image| &image.id).collect_set();
    let deleted: Vec<Value> = ids.iter().map(|id| json!({"Deleted": id})).collect();
    response::json(
        json!({"ImagesDeleted": deleted, "SpaceReclaimed": pruned.iter().map(|node| node.bytes).sum::<u64>()}),
    )
}

/// Pulls an image onto the node for new containers, or imports one.
pub(crate) async fn create(mut request: Request) -> Result<Response> {
    if let Some(source) = request.query.get("fromSrc") {
        if source != "-" || request.query.get("changes").is_some() {
            return Err(Error::unsupported("importing from a URL or with changes here", "use `rctl image import`"));
        }
        let name = request.query.get("repo").map(|name| tagged(name, &request)).unwrap_or_default();
        let (message, created) =
            (request.query.get("message").unwrap_or_default().to_owned(), jiff::Timestamp::now().to_string());
        let images =
            upload(&mut request, Some(wire::ImportImage { name, message, changes: Vec::new(), created })).await?;
        return response::json(json!({"status": images.first().map(|image| &image.id)}));
    }
    let reference = tagged(request.query.require("fromImage")?, &request);
    let nodes = vec![request.node()?.into()];
    let pull = wire::PullImageRequest { reference: reference.clone(), nodes, credentials: request.registry_login() };
    request.api.control().pull_image(pull).await?;
    response::json(json!({"status": format!("Status: Downloaded newer image for {reference}")}))
}

pub(crate) async fn load(mut request: Request) -> Result<Response> {
    let images = upload(&mut request, None).await?;
    let line = |image: &wire::ImageInfo| match &image.names[..] {
        [] => vec![format!("Loaded image ID: {}\n", image.id)],
        names => names.iter().map(|name| format!("Loaded image: {}\n", familiar(name))).collect(),
    };
    let lines: std::collections::BTreeSet<String> = images.iter().flat_map(line).collect_set();
    Ok(response::bytes(
        StatusCode::OK,
        JSON,
        lines.iter().map(|line| format!("{}\n", json!({"stream": line}))).collect::<String>(),
    ))
}

async fn upload(request: &mut Request, import: Option<wire::ImportImage>) -> Result<Vec<wire::ImageInfo>> {
    let is_import = import.is_some();
    let message = |part| wire::LoadImageRequest { part: Some(part) };
    let header = message(Part::Header(wire::LoadImageHeader { nodes: Vec::new(), on_demand: true, import }));
    // If the client disconnects, the nodes refuse the truncated archive.
    let data = request
        .take_body()?
        .into_data_stream()
        .filter_map(move |data| ready(data.ok().map(|data| message(Part::Data(data)))));
    let (parts, mut control) = (stream::iter([header]).chain(data), request.api.control());
    let loaded = if is_import { control.import_image(parts).await } else { control.load_image(parts).await };
    Ok(loaded?.into_inner().images)
}

pub(crate) async fn save(name: Option<&str>, request: Request) -> Result<Response> {
    let [reference] = name.into_iter().chain(request.query.all("names")).collect::<Vec<_>>()[..] else {
        return Err(Error::unsupported("saving several images in one archive", "save one at a time"));
    };
    let save = wire::SaveImageRequest { reference: reference.to_owned(), node: String::new() };
    let archive = request.api.library().save(save).await.map_err(no_such_image(reference))?;
    Ok(response::stream(TAR, archive.into_inner().map_ok(|part| part.data).map_err(Error::from)))
}

pub(crate) async fn push(name: &str, request: Request) -> Result<Response> {
    let reference = tagged(name, &request);
    let push = wire::PushImageRequest {
        reference: reference.clone(),
        node: String::new(),
        credentials: request.registry_login(),
    };
    let mut pushed = request.api.library().push(push).await.map_err(no_such_image(&reference))?.into_inner();
    response::written(JSON, async move |body| {
        while let Some(part) = pushed.next().await {
            match part.map(|part| part.pushed) {
                Ok(Some(Pushed::Layer(layer))) => {
                    let status = if layer.was_there { "Layer already exists" } else { "Pushed" };
                    body.json(&json!({"status": status, "id": layer.digest.get(7..19)})).await;
                }
                Ok(Some(Pushed::Digest(digest))) => {
                    body.json(&json!({"status": format!("{reference}: digest: {digest}")})).await
                }
                Ok(None) => {}
                Err(status) => body.failure(status.message()).await,
            }
        }
        Ok(())
    })
}

pub(crate) async fn search(request: Request) -> Result<Response> {
    request.query.filters(&[])?;
    let (term, limit) =
        (request.query.require("term")?.to_owned(), request.query.number("limit")?.filter(|it| *it > 0));
    let search = wire::SearchImagesRequest { term, limit: limit.unwrap_or(25), credentials: request.registry_login() };
    let found = request.api.library().search(search).await?.into_inner().images;
    let shown = |it: &wire::FoundImage| json!({"name": it.name, "description": it.description, "star_count": it.stars, "is_official": it.official, "is_automated": false});
    response::json(found.iter().map(shown).collect::<Vec<_>>())
}

pub(crate) async fn login(mut request: Request) -> Result<Response> {
    let auth = request.json().await?;
    let registry =
        auth["serveraddress"].as_str().unwrap_or_default().trim_start_matches("https://").trim_start_matches("http://");
    let registry =
        registry.split('/').next().filter(|host| !["", "index.docker.io"].contains(host)).unwrap_or("docker.io");
    request
        .api
        .library()
        .verify(wire::VerifyRequest { registry: registry.to_owned(), credentials: request::login(&auth) })
        .await?;
    response::json(json!({"Status": "Login Succeeded", "IdentityToken": ""}))
}

pub(crate) async fn commit(request: Request) -> Result<Response> {
    let (query, container) = (&request.query, request.snapshot.container(request.query.require("container")?)?);
    let (Some(name), None) = (query.get("repo"), query.get("changes")) else {
        return Err(Error::unsupported(
            "a commit without a name or with changes here",
            "name the image, or use `rctl commit --change`",
        ));
    };
    let text = |name| query.get(name).unwrap_or_default().to_owned();
    let commit = wire::CommitContainer {
        image: tagged(name, &request),
        message: text("comment"),
        author: text("author"),
        running: query.get("pause").is_some() && !query.flag("pause"),
        ..Default::default()
    };
    let commit = wire::CommitRequest { target: container.target(), commit: Some(commit), on_demand: true };
    let images = request.api.containers().commit(commit).await?.into_inner().images;
    response::created(&json!({"Id": images.first().map(|image| &image.id)}))
}
