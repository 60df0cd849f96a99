//! The classic build: the client sends the whole context as a tar archive.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use flate2::bufread::GzDecoder;
use futures::TryStreamExt;
use http_body_util::BodyExt;
use roster_archive::{Root, Target, unpack};
use roster_compose::build_spec::{BuildSpec, Dockerfile};
use roster_model::{
    collect::CollectBTree,
    spec::{NetworkMode, docker_api::Access},
};
use roster_util::task::blocking;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::{
    api::Build,
    error::{Error, Result},
    parse::container::extra_host,
    request::{Query, Request},
    response::{self, JSON, Response},
};

/// The context is unpacked into a temporary directory.
const MAX_CONTEXT_BYTES: u64 = 8 << 30;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(crate) async fn build(mut request: Request) -> Result<Response> {
    request.require(Access::Operate, "build images")?;
    let directory = tempfile::Builder::new().prefix("roster-build-").tempdir().map_err(Error::internal)?;
    let recipe = recipe(&request.query, directory.path())?;
    let body = SyncIoBridge::new(StreamReader::new(request.take_body()?.into_data_stream().map_err(io::Error::other)));
    let context = directory.path().to_owned();
    blocking(move || extract(body, &context)).await?;

    let (lines, mut output) = mpsc::unbounded_channel();
    let (names, quiet) = (recipe.names.clone(), request.query.flag("q"));
    let order = Build { recipe, node: request.node()?, logins: request.registry_logins(), output: lines };
    let built = (request.api.options.builder)(request.api.transport.clone(), order);
    response::written(JSON, async move |body| {
        let show = async {
            while let Some(text) = output.recv().await {
                if quiet {
                    continue;
                }
                // Clients look for a step at the beginning of a message.
                for line in text.split_inclusive('\n') {
                    body.json(&json!({"stream": line})).await;
                }
            }
        };
        match tokio::join!(built, show).0 {
            Err(message) => body.failure(&message).await,
            Ok(id) if quiet => body.json(&json!({"stream": format!("{id}\n")})).await,
            Ok(id) => {
                body.json(&json!({"aux": {"ID": id}})).await;
                body.json(&json!({"stream": format!("Successfully built {}\n", id.get(7..19).unwrap_or(&id))})).await;
                for name in names {
                    body.json(&json!({"stream": format!("Successfully tagged {name}\n")})).await;
                }
            }
        }
        drop(directory);
        Ok(())
    })
}

fn recipe(query: &Query, directory: &Path) -> Result<BuildSpec> {
    if let Some(name) = ["remote", "outputs"].into_iter().find(|name| query.get(name).is_some()) {
        return Err(Error::unsupported(&format!("the build option {name} here"), "use `rctl build`"));
    }
    let variables = |name: &str| {
        let parsed =
            serde_json::from_str::<Option<BTreeMap<String, Option<String>>>>(query.get(name).unwrap_or("null"));
        let parsed = parsed.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
        Ok::<_, Error>(parsed.into_iter().flatten().filter_map(|(name, value)| Some((name, value?))).collect_map())
    };
    let text = |name| query.get(name).unwrap_or_default().to_owned();
    let host = |entry: &str| {
        let (name, address) = entry.split_once('=').or_else(|| entry.split_once(':')).unwrap_or_default();
        extra_host(name, address)
    };
    Ok(BuildSpec {
        hosts: query.all("extrahosts").map(host).collect::<Result<_>>()?,
        directory: Some(directory.to_owned()),
        dockerfile: Dockerfile::File(query.get("dockerfile").map(|name| directory.join(name.trim_start_matches('/')))),
        names: query.all("t").map(str::to_owned).collect(),
        target: text("target"),
        platform: text("platform"),
        args: variables("buildargs")?,
        labels: variables("labels")?,
        no_cache: query.flag("nocache"),
        pull: query.flag("pull"),
        network: match query.get("networkmode") {
            None | Some("default" | "bridge") => None,
            Some("host") => Some(NetworkMode::Host),
            Some("none") => Some(NetworkMode::None),
            Some(_) => return Err(Error::unsupported("builds on a named network", "use default, host or none")),
        },
        ..BuildSpec::default()
    })
}

fn extract(body: impl Read, directory: &Path) -> Result<()> {
    let unreadable = |error: &dyn std::fmt::Display| {
        Error::invalid(format!(
            "cannot read the build context, a tar archive of up to {} GiB: {error}",
            MAX_CONTEXT_BYTES >> 30
        ))
    };
    let mut body = BufReader::new(body);
    let is_compressed = body.fill_buf().map_err(|error| unreadable(&error))?.starts_with(&GZIP_MAGIC);
    let archive: Box<dyn Read> = if is_compressed { Box::new(GzDecoder::new(body)) } else { Box::new(body) };
    let root = Root::strict(File::open(directory).map_err(Error::internal)?);
    unpack(&root, &Target::Within(".".into()), archive.take(MAX_CONTEXT_BYTES)).map_err(|error| unreadable(&error))
}
