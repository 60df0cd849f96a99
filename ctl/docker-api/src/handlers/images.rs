//! Images. A cluster has one set of names, whichever nodes store an image.

use std::collections::BTreeMap;

use futures::{StreamExt, future::ready, stream};
use http::StatusCode;
use http_body_util::BodyExt;
use roster_client::image_changes;
use roster_model::image::ImageName;
use roster_model::{collect::CollectBTree, time::Timestamp};
use roster_proto::wire::{self, load_image_request::Part};
use serde_json::{Value, json};

use crate::{
    error::{Error, Result},
    filters::Filters,
    parse::platform,
    request::{self, Request},
    response::{self, JSON, Response},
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

pub(super) async fn image_id(request: &Request, reference: &str) -> Result<String> {
    Ok(request.image(reference).await?.0.image.unwrap_or_default().id)
}

/// The names with a tag, and those with a digest.
fn names(image: &wire::ImageInfo) -> (Vec<&str>, Vec<&str>) {
    image.names.iter().map(|name| familiar(name)).partition(|name| !name.contains('@'))
}

/// As Docker shows names: without the default registry.
pub(super) fn familiar(name: &str) -> &str {
    let image = ImageName::split(name);
    &name[image.path.len() - image.short_path().len()..]
}

/// The tag `name` if an image has it, or all tags of the repository `name`.
pub(super) fn tags_named(images: &[wire::ImageInfo], name: &str) -> Vec<String> {
    let name = familiar(name);
    let is_named = |tag: &&str| *tag == name || tag.rsplit_once(':').is_some_and(|(repository, _)| repository == name);
    Vec::from_iter(images.iter().flat_map(|image| names(image).0).filter(is_named).map(str::to_owned).collect_set())
}

fn matches_glob(pattern: &str, name: &str) -> bool {
    let glob = regex_lite::escape(familiar(pattern)).replace("\\*", "[^/]*").replace("\\?", "[^/]");
    regex_lite::Regex::new(&format!("^{glob}(:[^/]*)?$")).is_ok_and(|glob| glob.is_match(familiar(name)))
}

fn is_id_of(image: &wire::ImageInfo, reference: &str) -> bool {
    image.id.trim_start_matches("sha256:").starts_with(reference.trim_start_matches("sha256:"))
        && !names(image).0.contains(&format!("{reference}:latest").as_str())
}

/// Applies the filters `label`, `label!` and `until`. The age of an image without a date is unknown.
fn selected(mut images: Vec<wire::ImageInfo>, filters: &Filters) -> Result<Vec<wire::ImageInfo>> {
    let until = request::until(filters)?;
    let is_older = |image: &wire::ImageInfo, until: Timestamp| {
        let created = image.created.as_deref().and_then(|time| time.parse::<jiff::Timestamp>().ok());
        created.is_some_and(|created| i128::from(created.as_microsecond()) < i128::from(until.0))
    };
    images.retain(|image| filters.labels(&image.labels) && until.is_none_or(|until| is_older(image, until)));
    Ok(images)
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
    let filters = request.query.filters(&["dangling", "label", "label!", "reference", "until"])?;
    let mut images = selected(all(&request).await?, &filters)?;
    images.retain_mut(|image| {
        let is_dangling = image.names.is_empty();
        // Scripts pass the listed names to `rmi`, so an image's other names must not appear.
        image.names.retain(|name| filters.any("reference", |pattern| matches_glob(pattern, name)));
        filters.flag("dangling", is_dangling) && !(filters.has("reference") && image.names.is_empty())
    });
    images.sort_by_key(|image| -seconds(image.created.as_deref()));
    response::json(images.iter().map(summary).collect::<Vec<_>>())
}

pub(crate) async fn inspect(name: &str, request: Request) -> Result<Response> {
    // `docker inspect` asks for any name, and stops at other errors than 404.
    let (details, config) = request.image(name).await.map_err(|error| match error.status {
        StatusCode::BAD_REQUEST => Error::not_found(format!("No such image: {name}: {}", error.message)),
        _ => error,
    })?;
    let image = details.image.unwrap_or_default();
    let (tags, digests) = names(&image);
    let digests = digests.into_iter().chain(details.repo_digests.iter().map(|name| familiar(name))).collect_set();
    let text = |key: &str| config[key].as_str().unwrap_or_default();
    let last_step = config["history"].as_array().and_then(|steps| steps.last());
    let comment = config["comment"].as_str().or_else(|| last_step?["comment"].as_str()).unwrap_or_default();
    let mut inherited = json!({
        "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": false, "AttachStderr": false,
        "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": [], "Cmd": null, "Image": "", "Volumes": null,
        "WorkingDir": "", "Entrypoint": null, "OnBuild": null, "Labels": {},
    });
    let own = config["config"].as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    own.for_each(|(key, value)| inherited[key] = value.clone());
    response::json(json!({
        "Id": image.id, "RepoTags": tags, "RepoDigests": digests, "Parent": "", "Comment": comment,
        "Created": text("created"), "DockerVersion": "", "Author": text("author"), "Config": inherited,
        "Architecture": text("architecture"), "Os": text("os"), "Size": image.size,
        "GraphDriver": {"Data": {}, "Name": "overlay2"},
        "RootFS": {"Type": "layers", "Layers": details.layers.iter().map(|layer| &layer.digest).collect::<Vec<_>>()},
        "Metadata": {"LastTagTime": crate::show::NEVER},
    }))
}

pub(crate) async fn history(name: &str, request: Request) -> Result<Response> {
    let (details, config) = request.image(name).await?;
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
pub(super) fn tagged(name: &str, request: &Request) -> String {
    match request.query.get("tag") {
        Some(digest) if digest.contains(':') => format!("{name}@{digest}"),
        Some(tag) => format!("{name}:{tag}"),
        None => name.to_owned(),
    }
}

pub(super) fn no_such_image(name: &str) -> impl Fn(tonic::Status) -> Error {
    move |status| Error::from(status).if_not_found(format!("No such image: {name}"))
}

pub(crate) async fn tag(name: &str, request: Request) -> Result<Response> {
    let tag =
        wire::TagImageRequest { reference: name.to_owned(), name: tagged(request.query.require("repo")?, &request) };
    request.api.library().tag(tag).await.map_err(no_such_image(name))?;
    response::empty(StatusCode::CREATED)
}

pub(crate) async fn remove(name: &str, request: Request) -> Result<Response> {
    let id = image_id(&request, name).await?;
    let find = |images: Vec<wire::ImageInfo>| images.into_iter().find(|image| image.id == id);
    let before = find(all(&request).await?).unwrap_or_default();
    if is_id_of(&before, name) && names(&before).0.len() > 1 && !request.query.flag("force") {
        return Err(Error::conflict(format!(
            "conflict: unable to delete {name} (must be forced) - image is referenced in multiple repositories"
        )));
    }
    let remove = wire::RemoveImageRequest { reference: name.to_owned(), nodes: Vec::new() };
    request.api.control().remove_image(remove).await.map_err(no_such_image(name))?;
    let after = find(all(&request).await?);
    let untagged = before.names.iter().filter(|name| after.as_ref().is_none_or(|image| !image.names.contains(name)));
    let untagged = untagged.map(|name| json!({"Untagged": familiar(name)}));
    response::json(untagged.chain(after.is_none().then(|| json!({"Deleted": id}))).collect::<Vec<_>>())
}

pub(crate) async fn prune(request: Request) -> Result<Response> {
    let filters = request.query.filters(&["dangling", "label", "label!", "until"])?;
    let (tagged_too, mut library) = (!filters.flag("dangling", true), request.api.library());
    let pruned = if ["label", "label!", "until"].iter().any(|name| filters.has(name)) {
        let images = selected(all(&request).await?, &filters)?.into_iter().map(|image| image.id).collect();
        library.prune_selected(wire::PruneSelectedImagesRequest { images, all: tagged_too }).await?
    } else {
        library.prune(wire::PruneImagesRequest { nodes: Vec::new(), all: tagged_too }).await?
    };
    let pruned = pruned.into_inner().nodes;
    let images = || pruned.iter().flat_map(|node| &node.images);
    let untagged = images().flat_map(|image| &image.names).map(|name| familiar(name)).collect_set();
    let ids = images().map(|image| &image.id).collect_set();
    let untagged = untagged.iter().map(|name| json!({"Untagged": name}));
    let deleted: Vec<Value> = untagged.chain(ids.iter().map(|id| json!({"Deleted": id}))).collect();
    response::json(
        json!({"ImagesDeleted": deleted, "SpaceReclaimed": pruned.iter().map(|node| node.bytes).sum::<u64>()}),
    )
}

/// The instructions in the parameters `changes`, each of which may have several lines.
pub(super) fn changes(request: &Request) -> Result<Vec<wire::ImageChange>> {
    let lines = request.query.all("changes").flat_map(str::lines).filter(|line| !line.trim().is_empty());
    image_changes::parse(lines).map_err(|error| Error::invalid(format!("invalid change {error}")))
}

/// Refuses a `platform` other than that of the node for new containers, which pulls and imports only its own.
pub(super) fn require_own_platform(request: &Request) -> Result<()> {
    let node = request.node()?;
    let own = request.snapshot.nodes.get(&node).map_or("", |node| &node.description.architecture);
    request.query.get("platform").filter(|wanted| !platform::matches(wanted, own)).map_or(Ok(()), |wanted| {
        let what = format!("getting an image for {wanted} on node {node}, which is linux/{own}");
        Err(Error::unsupported(&what, "choose another node with `rctl docker-api --node`, or load the image"))
    })
}

pub(crate) async fn import(mut request: Request) -> Result<Response> {
    if request.query.get("fromSrc") != Some("-") {
        return Err(Error::unsupported("importing from a URL", "download the archive, and import the file"));
    }
    require_own_platform(&request)?;
    let import = wire::ImportImage {
        name: request.query.get("repo").map(|name| tagged(name, &request)).unwrap_or_default(),
        message: request.query.get("message").unwrap_or_default().to_owned(),
        changes: changes(&request)?,
        created: jiff::Timestamp::now().to_string(),
    };
    let images = upload(&mut request, Some(import)).await?;
    response::json(json!({"status": images.first().map(|image| &image.id)}))
}

pub(crate) async fn load(mut request: Request) -> Result<Response> {
    let images = upload(&mut request, None).await?;
    let line = |image: &wire::ImageInfo| match &image.names[..] {
        [] => vec![format!("Loaded image ID: {}\n", image.id)],
        names => names.iter().map(|name| format!("Loaded image: {}\n", familiar(name))).collect(),
    };
    let lines: std::collections::BTreeSet<String> = images.iter().flat_map(line).collect_set();
    // docker-py reads several JSON documents only from a chunked response.
    response::written(JSON, async move |body| {
        for line in lines {
            body.json(&json!({"stream": line})).await;
        }
        Ok(())
    })
}

async fn upload(request: &mut Request, import: Option<wire::ImportImage>) -> Result<Vec<wire::ImageInfo>> {
    let is_import = import.is_some();
    let message = |part| wire::LoadImageRequest { part: Some(part) };
    let header = message(Part::Header(wire::LoadImageHeader { on_demand: true, import, ..Default::default() }));
    // If the client disconnects, the nodes refuse the truncated archive.
    let data = request
        .take_body()?
        .into_data_stream()
        .filter_map(move |data| ready(data.ok().map(|data| message(Part::Data(data)))));
    let (parts, mut control) = (stream::iter([header]).chain(data), request.api.control());
    let loaded = if is_import { control.import_image(parts).await } else { control.load_image(parts).await };
    Ok(loaded?.into_inner().images)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(names: &[&str]) -> wire::ImageInfo {
        let names = names.iter().map(ToString::to_string).collect();
        wire::ImageInfo { id: "sha256:cafe01".to_owned(), names, ..Default::default() }
    }

    #[test]
    fn a_name_selects_its_tag_or_all_tags_of_its_repository() {
        let images = [image(&["r:1", "rx:1", "host:5000/r:1"]), image(&["docker.io/library/r:2", "r@sha256:00"])];
        for (name, expected) in [
            ("r", &["r:1", "r:2"][..]),
            ("docker.io/library/r:1", &["r:1"]),
            ("host:5000/r", &["host:5000/r:1"]),
            ("host", &[]),
            ("cafe", &[]),
        ] {
            assert_eq!(tags_named(&images, name), expected, "{name}");
        }
    }

    #[test]
    fn the_filter_reference_is_a_glob_for_a_repository_or_a_whole_name() {
        for (pattern, name) in [("r", "r:1"), ("r:1", "r:1"), ("*/r:?", "team/r:1")] {
            assert!(matches_glob(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in
            [("r:1", "r:10"), ("r", "rx:1"), ("r", "r@sha256:00"), ("*", "team/r:1"), ("host", "host:5000/r:1")]
        {
            assert!(!matches_glob(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn a_name_wins_over_an_id_prefix() {
        assert!(is_id_of(&image(&["a:1"]), "cafe") && is_id_of(&image(&["cafe:1"]), "sha256:cafe01"));
        assert!(!is_id_of(&image(&["cafe:latest"]), "cafe") && !is_id_of(&image(&["a:1"]), "a:1"));
    }
}
