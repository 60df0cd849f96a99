//! Reads a pasted Compose file as `rctl apply -` does, but without builds, sent files and registry logins.

use roster_compose::Options;
use roster_model::{collect::CollectBTree, spec::StackSpec};
use roster_proto::wire;
use roster_util::task::blocking;

use crate::{
    app::App,
    error::{Error, Result},
};

/// Returns the stack, with its tags resolved to digests, and warnings.
pub(super) async fn load(app: &App, text: String, project_name: Option<String>) -> Result<(StackSpec, Vec<String>)> {
    // The file may name others, such as env files.
    let loaded = blocking(move || {
        let options = Options { project_name, environment: Options::process_environment(), ..Options::default() };
        let directory = std::env::current_dir().map_err(Error::internal)?;
        roster_compose::load_input("compose.yaml", text, directory, &options).map_err(Error::invalid)
    });
    let mut loaded = loaded.await?;
    if let Some(service) = loaded.builds.keys().next() {
        return Err(Error::invalid(format!("service {service} has `build`, which needs `rctl apply`")));
    }
    if let Some(mount) = loaded.sent.first() {
        return Err(Error::invalid(format!("service {} has `x-send`, which needs `rctl apply`", mount.service)));
    }
    let services = &mut loaded.stack.services;
    let request = wire::ResolveImagesRequest {
        stack: loaded.stack.name.to_string(),
        images: services.iter().map(|(name, spec)| (name.to_string(), spec.task.image.clone())).collect_map(),
        settled: loaded.settled.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    let mut resolved = app.control().resolve_images(request).await?.into_inner();
    for (name, spec) in services {
        if let Some(image) = resolved.images.remove(name.as_str()) {
            spec.task.image = image;
        }
    }
    let refused =
        resolved.refused.iter().map(|image| format!("{image} may need a login, which only `rctl apply` uses"));
    let warnings = loaded.warnings.iter().map(ToString::to_string).chain(resolved.problems).chain(refused).collect();
    Ok((loaded.stack, warnings))
}
