//! Secrets and configs. The content of a secret is never returned.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::StatusCode;
use roster_model::{
    report::FileView,
    spec::{FileKind, docker_api::Access},
};
use roster_proto::wire;
use serde_json::{Value, json};

use super::lifecycle::removed_services;
use crate::{
    error::{Error, Result},
    objects::{self, with_namespace},
    parse::Fields,
    request::Request,
    response::{self, Response},
    show::{self, swarm::file_id},
};

async fn of_kind(kind: FileKind, request: &Request) -> Result<Vec<FileView>> {
    let files = request.api.files().list(wire::ListFilesRequest { kind: wire::FileKind::from(kind).into() }).await?;
    Ok(files.into_inner().files.into_iter().map(FileView::try_from).collect::<std::result::Result<_, _>>()?)
}

/// All secrets and configs, if any service uses one.
pub(super) async fn in_use(request: &Request) -> Result<Vec<FileView>> {
    let uses_files = request.snapshot.services.values().any(|service| {
        let earlier = service.earlier_specs.values().map(|earlier| &earlier.task);
        earlier.chain([&service.view.spec.task]).any(|spec| !spec.files.is_empty())
    });
    if !uses_files {
        return Ok(Vec::new());
    }
    let (secrets, configs) = tokio::try_join!(of_kind(FileKind::Secret, request), of_kind(FileKind::Config, request))?;
    Ok([secrets, configs].concat())
}

async fn find(kind: FileKind, given: &str, request: &Request) -> Result<FileView> {
    objects::find(kind.as_str(), given, of_kind(kind, request).await?.into_iter(), |file| {
        (file_id(file), file.file.name.to_string())
    })
}

fn labels(file: &FileView) -> BTreeMap<String, String> {
    with_namespace(&file.labels, file.stack.as_ref())
}

fn shown(file: &FileView) -> Value {
    json!({
        "ID": file_id(file), "Version": {"Index": 1}, "CreatedAt": show::time(file.created), "UpdatedAt": show::time(file.updated),
        "Spec": {"Name": file.file.name, "Labels": labels(file)},
    })
}

pub(crate) async fn list(kind: FileKind, request: Request) -> Result<Response> {
    let filters = request.query.filters(&["id", "label", "name", "names"])?;
    let is_wanted = |file: &&FileView| {
        let name = file.file.name.as_str();
        filters.prefix("id", &file_id(file))
            && filters.prefix("name", name)
            && filters.equal("names", name)
            && filters.labels(&labels(file))
    };
    response::json(of_kind(kind, &request).await?.iter().filter(is_wanted).map(shown).collect::<Vec<_>>())
}

pub(crate) async fn inspect(kind: FileKind, name: &str, request: Request) -> Result<Response> {
    let file = find(kind, name, &request).await?;
    let mut shown = shown(&file);
    if kind == FileKind::Config && request.caller.access == Access::Operate {
        let read = wire::ReadConfigRequest { name: file.file.name.to_string() };
        let config = request.api.files().read_config(read).await?.into_inner();
        shown["Spec"]["Data"] = STANDARD.encode(config.content).into();
    }
    response::json(shown)
}

async fn creation(kind: FileKind, request: &mut Request) -> Result<wire::CreateFileRequest> {
    Fields::new(request.json().await?)?.read(|fields| {
        let content =
            STANDARD.decode(fields.get::<String>("Data")?).map_err(|_| fields.wrong("Data", "is not base64"))?.into();
        let kind = wire::FileKind::from(kind).into();
        Ok(wire::CreateFileRequest {
            kind,
            name: fields.get("Name")?,
            content,
            replace: false,
            labels: fields.get("Labels")?,
        })
    })
}

pub(crate) async fn create(kind: FileKind, mut request: Request) -> Result<Response> {
    let create = creation(kind, &mut request).await?;
    let name = create.name.clone();
    request.api.files().create(create).await?;
    response::created(&json!({"ID": file_id(&find(kind, &name, &request).await?)}))
}

/// Swarm refuses new content. Here it is stored, and services get it at their next update, which
/// `docker stack deploy` sends next.
pub(crate) async fn update(kind: FileKind, name: &str, mut request: Request) -> Result<Response> {
    let (file, update) = (find(kind, name, &request).await?, creation(kind, &mut request).await?);
    if update.name != file.file.name.as_str() || update.labels != labels(&file) {
        return Err(Error::unsupported("changing the name or labels of a secret or config", "create another"));
    }
    if !update.content.is_empty() {
        request.api.files().create(wire::CreateFileRequest { replace: true, ..update }).await?;
    }
    response::empty(StatusCode::OK)
}

pub(crate) async fn remove(kind: FileKind, name: &str, request: Request) -> Result<Response> {
    let file = find(kind, name, &request).await?;
    removed_services(&request.api, |spec| spec.files.iter().any(|mount| mount.file == file.file)).await;
    let remove =
        wire::RemoveFilesRequest { kind: wire::FileKind::from(kind).into(), names: vec![file.file.name.to_string()] };
    match request.api.files().remove(remove).await {
        // One that a Compose file declares is removed with its last service.
        Err(status) if status.code() != tonic::Code::NotFound => Err(status.into()),
        _ => response::no_content(),
    }
}
